//! Generates a request for each REST route from the server's OpenAPI document, and sends it.

use anyhow::{Context, ensure};
use host_util::testing::PATIENCE;
use proto::admin::CaShowRequest;
use reqwest::{Method, Url};
use serde_json::{Map, Value, json};
use tests::cluster::TestCluster;
use tests::invariants::Request;

use super::values::Values;
use super::{Caller, Exchange, Sender};

/// The longest value in a URL, in characters.
const PARAMETER_MAX: usize = 2_000;
/// Lists are shortened to this, which is above the server's limit for a body.
const LIST_BYTES_MAX: usize = 2 << 20;
/// A server that refuses a request may close the connection while a larger body is being sent.
const BUFFERED_BYTES_MAX: usize = 8 << 10;

pub struct Client {
    http: reqwest::Client,
    base: Url,
    document: Value,
}

impl Client {
    /// Connects to the last node, so that the two protocols also cover both roles in forwarding.
    pub async fn new(cluster: &TestCluster) -> anyhow::Result<Client> {
        let mut api = cluster.api().await?.api;
        let roots = api.ca_show(CaShowRequest {}).await?.into_inner().roots;
        let root = &roots
            .first()
            .context("the cluster has no root")?
            .certificate_pem;
        let http = reqwest::Client::builder()
            .add_root_certificate(reqwest::Certificate::from_pem(root.as_bytes())?)
            .redirect(reqwest::redirect::Policy::none())
            .timeout(PATIENCE)
            .no_proxy()
            .build()?;
        let node = cluster
            .local
            .nodes
            .last()
            .context("the cluster has no node")?;
        let base = Url::parse(&format!("https://{}", node.address))?;
        let response = http.get(base.join("/v1/openapi.json")?).send().await?;
        let document = serde_json::from_slice(&response.error_for_status()?.bytes().await?)?;
        Ok(Client {
            http,
            base,
            document,
        })
    }

    pub(super) async fn call_everything(
        &self,
        sender: &Sender,
        caller: &Caller,
        values: &mut Values<'_>,
    ) -> anyhow::Result<Vec<Exchange>> {
        let mut exchanges = Vec::new();
        for (path, operations) in members(&self.document["paths"]) {
            // The routes without a role are those that sign in.
            for (method, operation) in
                members(operations).filter(|(_, it)| it["x-role"].is_string())
            {
                let method: Method = method.to_uppercase().parse()?;
                let sent = self
                    .send(
                        sender,
                        caller,
                        (method.clone(), path.as_str(), operation),
                        values,
                    )
                    .await;
                exchanges.push(sent.with_context(|| format!("{method} {path}"))?);
            }
        }
        ensure!(exchanges.len() > 100, "only {} routes", exchanges.len());
        Ok(exchanges)
    }

    async fn send(
        &self,
        sender: &Sender,
        caller: &Caller,
        (method, path, operation): (Method, &str, &Value),
        values: &mut Values<'_>,
    ) -> anyhow::Result<Exchange> {
        let call = operation["operationId"]
            .as_str()
            .context("no operation ID")?;
        values.begin(call);
        let url = self.url(path, operation, values);
        let mut change = Request::call(call);
        for (name, value) in url.query_pairs().filter(|(_, value)| value != "false") {
            change.add(&name);
            change.add(&value);
        }
        url.path()
            .split('/')
            .for_each(|segment| change.add(segment));
        let is_change = method != Method::GET;
        let request = self.http.request(method, url.clone());
        let content = members(&operation["requestBody"]["content"]).next();
        let (request, body) = match content {
            Some((kind, content)) => {
                let body = self.generate("", &content["schema"], values);
                change.add_json(&body);
                let body = body.to_string();
                (
                    request
                        .header("content-type", kind.as_str())
                        .body(body.clone()),
                    body,
                )
            }
            None => (request, String::new()),
        };
        let mut exchange = Exchange {
            call: format!("REST {call}"),
            request: format!("{url} {body}"),
            answer: String::new(),
            is_error: true,
        };
        let sent = async {
            let response = request.bearer_auth(caller.token.line()).send().await;
            let has_succeeded = response.as_ref().is_ok_and(|it| it.status().is_success());
            anyhow::Ok((response, has_succeeded))
        };
        let response = match sender.send(is_change.then_some(change), sent).await? {
            Err(error) if !error.is_timeout() && body.len() > BUFFERED_BYTES_MAX => {
                return Ok(exchange);
            }
            sent => sent.with_context(|| format!("{:.2000}", exchange.request))?,
        };
        exchange.is_error = !response.status().is_success();
        exchange.answer = format!("{} {:?}", response.status(), response.headers());
        // An event stream never ends. `EventList` returns the same events.
        if !exchange.answer.contains("text/event-stream") {
            exchange.answer += &response.text().await?;
        }
        Ok(exchange)
    }

    fn url(&self, path: &str, operation: &Value, values: &mut Values<'_>) -> Url {
        let mut query = Vec::new();
        let mut segments: Vec<String> = path.split('/').skip(1).map(String::from).collect();
        for parameter in operation["parameters"].as_array().into_iter().flatten() {
            let parameter = self.resolve(parameter);
            let name = parameter["name"].as_str().unwrap_or_default();
            let text = match self.generate(name, &parameter["schema"], values) {
                Value::String(text) => text.chars().take(PARAMETER_MAX).collect(),
                other => other
                    .to_string()
                    .chars()
                    .take(PARAMETER_MAX)
                    .collect::<String>(),
            };
            let placeholder = format!("{{{name}}}");
            match segments.iter_mut().find(|it| **it == placeholder) {
                Some(segment) => *segment = text,
                // An operation may never end.
                None if name == "timeout_s" => query.push((name, "0".to_owned())),
                None if parameter["in"] == "query" && values.wants(name) => {
                    query.push((name, text))
                }
                None => {}
            }
        }
        let mut url = self.base.clone();
        url.path_segments_mut()
            .expect("an HTTPS URL has a path")
            .clear()
            .extend(segments);
        url.query_pairs_mut().extend_pairs(query);
        url
    }

    fn resolve<'d>(&'d self, value: &'d Value) -> &'d Value {
        let pointer = value["$ref"].as_str().and_then(|it| it.strip_prefix('#'));
        pointer
            .and_then(|it| self.document.pointer(it))
            .unwrap_or(value)
    }

    /// Generates a value of a JSON schema.
    fn generate(&self, field: &str, schema: &Value, values: &mut Values<'_>) -> Value {
        if schema["$ref"] == "#/components/schemas/VmSpecInput"
            && let Some(spec) = values.spec()
        {
            return spec;
        }
        let schema = self.resolve(schema);
        if let Some(variants) = schema["anyOf"].as_array().or(schema["oneOf"].as_array()) {
            let variants: Vec<&Value> = variants.iter().filter(|it| it["type"] != "null").collect();
            let variant = values.pick(&variants);
            return self.generate(field, variant, values);
        }
        if let Some(words) = schema["enum"].as_array() {
            return values.pick(words);
        }
        match schema["type"].as_str().unwrap_or("object") {
            "boolean" => json!(values.chance(0.5)),
            "integer" | "number" => {
                json!(values.number(field, schema["maximum"].as_u64().unwrap_or(u64::MAX)))
            }
            "array" => {
                let element = self.generate(field, &schema["items"], values);
                let length = values
                    .length()
                    .min(LIST_BYTES_MAX / element.to_string().len());
                Value::Array(vec![element; length])
            }
            "object" => {
                let mut object = Map::new();
                for (name, member) in members(&schema["properties"]) {
                    if values.wants(name) || schema["required"].is_array() {
                        object.insert(name.clone(), self.generate(name, member, values));
                    }
                }
                Value::Object(object)
            }
            _ => json!(values.text(field)),
        }
    }
}

fn members(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten()
}
