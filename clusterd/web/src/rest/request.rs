//! Builds a gRPC request from an HTTP request's path, query, headers and body.

use std::time::Duration;

use axum::http::request::Parts;
use axum::http::{HeaderMap, Method, StatusCode, header};
use cluster_model::Call;
use prost::Message;
use prost_reflect::{DynamicMessage, FieldDescriptor, Kind, Value};
use proto::admin::Change;
use proto::update::mentioned_fields;
use serde_json::Value as Json;

use super::endpoint::Endpoint;
use super::json::{self, Mask};
use super::route::Reply;
use crate::error::{ApiError, quoted};

/// The default timeout of `wait`.
pub const WAIT_S: u32 = 30;
/// The longest that `wait` blocks.
pub const WAIT_S_MAX: u32 = 300;

/// The values in a body: twice the longest valid list. Converting a value costs far more than parsing its JSON.
const VALUES_MAX: usize = 32_768;

/// A valid request.
#[derive(Debug)]
pub struct Parsed {
    pub message: DynamicMessage,
    pub stale_ok: bool,
    pub mask: Mask,
    pub timeout: Duration,
    /// The error code that means that the request's `If-Match` or `If-None-Match` does not hold.
    pub failed_precondition: Option<&'static str>,
}

/// Parses a request. `path` has the values of the path parameters.
pub fn parse(
    endpoint: &Endpoint,
    parts: &Parts,
    path: &[String],
    body: Option<&Json>,
) -> Result<Parsed, ApiError> {
    let mut parsed = Parsed {
        message: DynamicMessage::new(endpoint.method.input()),
        stale_ok: false,
        mask: Mask::default(),
        timeout: Duration::from_secs(WAIT_S.into()),
        failed_precondition: None,
    };
    let mut clear = Vec::new();
    if let Some(body) = body {
        if count_values(body) > VALUES_MAX {
            let message = format!("the body has more than {VALUES_MAX} values; shorten its lists");
            return Err(ApiError::new(StatusCode::BAD_REQUEST, "E-LARGE", message));
        }
        let hidden = if endpoint.body.is_empty() {
            endpoint.hidden()
        } else {
            Vec::new()
        };
        let mut body = body.clone();
        let updated = match endpoint.route.updated {
            Some(name) if endpoint.body.is_empty() => body.get_mut(name),
            Some(_) => Some(&mut body),
            None => None,
        };
        clear = updated.map(mentioned_fields).unwrap_or_default();
        json::merge(
            descend(&mut parsed.message, &endpoint.body),
            &body,
            &hidden,
            "",
        )?;
    }
    if let Some(name) = endpoint.route.required
        && !parsed.message.has_field_by_name(name)
    {
        return Err(ApiError::invalid(format!(
            "the body: expected `{name}`; to remove it, use DELETE"
        )));
    }
    for ((name, fields), text) in endpoint.bound.iter().zip(path) {
        let (message, field) = leaf(&mut parsed.message, fields);
        let value = json::from_text(&field.kind(), text, name)?;
        if message.has_field(field) && *message.get_field(field) != value {
            let name = field.name();
            return Err(ApiError::invalid(format!(
                "`{name}` in the body differs from the path"
            )));
        }
        message.set_field(field, value);
    }
    for (name, text) in &endpoint.route.fixed {
        let field = endpoint.method.input().get_field_by_name(name);
        let field = field.ok_or_else(|| ApiError::internal(format!("no field {name}")))?;
        let value = json::from_text(&field.kind(), text, name)?;
        parsed.message.set_field(&field, value);
    }
    let mut change = Change {
        clear,
        ..Change::default()
    };
    parsed.read_query(endpoint, parts.uri.query().unwrap_or_default(), &mut change)?;
    parsed.read_headers(endpoint, &parts.headers, change)?;
    Ok(parsed)
}

/// Builds a request that has only the valid path parameters.
pub(super) fn target(endpoint: &Endpoint, path: &[String]) -> DynamicMessage {
    let mut request = DynamicMessage::new(endpoint.method.input());
    for ((name, fields), text) in endpoint.bound.iter().zip(path) {
        let (message, field) = leaf(&mut request, fields);
        if let Ok(value) = json::from_text(&field.kind(), text, name) {
            message.set_field(field, value);
        }
    }
    request
}

fn count_values(json: &Json) -> usize {
    let nested: usize = match json {
        Json::Array(elements) => elements.iter().map(count_values).sum(),
        Json::Object(members) => members.values().map(count_values).sum(),
        _ => 0,
    };
    nested + 1
}

impl Parsed {
    /// Gives the failure of the request's precondition its HTTP status.
    pub fn refusal(&self, mut error: ApiError) -> ApiError {
        if self.failed_precondition == Some(error.code.as_str()) {
            error.status = StatusCode::PRECONDITION_FAILED;
        }
        error
    }

    /// Applies the query parameters to the request and to its `change`.
    fn read_query(
        &mut self,
        endpoint: &Endpoint,
        query: &str,
        change: &mut Change,
    ) -> Result<(), ApiError> {
        let mut seen = Vec::<String>::new();
        for (name, text) in form_urlencoded::parse(query.as_bytes()).into_owned() {
            let fields = endpoint.query.iter().find(|(known, _)| *known == name);
            match (name.as_str(), fields) {
                (_, Some((_, fields))) => {
                    let (message, field) = leaf(&mut self.message, fields);
                    let value = json::from_text(&field.kind(), &text, &name)?;
                    if let Some(list) = message.get_field_mut(field).as_list_mut() {
                        list.push(value);
                        continue;
                    }
                    message.set_field(field, value);
                }
                ("reason", _) if endpoint.change.is_some() => change.reason = text,
                ("clear", _) if endpoint.route.updated.is_some() => {
                    change
                        .clear
                        .extend(text.split(',').map(|it| it.trim().to_owned()));
                }
                ("stale_ok", _) if endpoint.reads_state() => {
                    self.stale_ok =
                        json::from_text(&Kind::Bool, &text, &name)? == Value::Bool(true);
                }
                ("fields", _) if endpoint.selects_fields() => {
                    self.mask = Mask::parse(&text, &endpoint.response)?;
                }
                ("timeout_s", _) if endpoint.route.reply == Reply::Waited => {
                    let seconds = json::from_text(&Kind::Uint32, &text, &name)?
                        .as_u32()
                        .filter(|seconds| *seconds <= WAIT_S_MAX);
                    let seconds = seconds.ok_or_else(|| {
                        ApiError::invalid(format!("timeout_s: expected 0 to {WAIT_S_MAX}"))
                    })?;
                    self.timeout = Duration::from_secs(seconds.into());
                }
                _ => return Err(unknown_parameter(endpoint, &name)),
            }
            if seen.contains(&name) {
                return Err(ApiError::invalid(format!(
                    "the parameter {name} is repeated"
                )));
            }
            seen.push(name);
        }
        Ok(())
    }

    fn read_headers(
        &mut self,
        endpoint: &Endpoint,
        headers: &HeaderMap,
        mut change: Change,
    ) -> Result<(), ApiError> {
        let text = |name: &str| {
            let value = headers.get(name).map(|value| value.to_str());
            let value = value.transpose().map_err(|_| {
                ApiError::invalid(format!("the header {name} must be printable ASCII"))
            })?;
            Ok::<_, ApiError>(value.map(|value| value.trim().trim_matches('"')))
        };
        if let Some(fields) = &endpoint.change {
            let key = text("idempotency-key")?;
            change.request_id = key.map_or_else(|| uuid::Uuid::new_v4().to_string(), str::to_owned);
            let merged = descend(&mut self.message, fields).merge(&*change.encode_to_vec());
            merged.map_err(ApiError::internal)?;
        }
        if endpoint.call.changes()
            && let Some(tag) = text(header::IF_MATCH.as_str())?
        {
            let field = endpoint
                .revision()
                .ok_or_else(|| ApiError::invalid("only a VM and its disks support If-Match"))?;
            let revision = tag.parse().ok().ok_or_else(|| {
                let message = "If-Match: expected the ETag of the VM";
                ApiError::new(StatusCode::PRECONDITION_FAILED, "E-STALE", message)
            })?;
            self.message.set_field(&field, Value::U64(revision));
            self.failed_precondition = Some("E-STALE");
        }
        if endpoint.route.method == Method::PUT
            && let Some(tag) = headers.get(header::IF_NONE_MATCH)
        {
            self.read_if_none_match(endpoint, tag.as_bytes())?;
        }
        if endpoint.call == Call::Events
            && let Some(id) = text("last-event-id")?
        {
            let position = id.split_once('.');
            let position = position.and_then(|(a, b)| a.parse().ok().zip(b.parse().ok()));
            let (index, sequence) = position.ok_or_else(|| {
                ApiError::invalid("Last-Event-ID: expected the ID of an event, such as 120.0")
            })?;
            let message = &mut self.message;
            message.set_field_by_name("after_index", Value::U64(index));
            message.set_field_by_name("after_sequence", Value::U32(sequence));
        }
        Ok(())
    }

    /// Refuses a condition that it cannot honor, because the request would then replace what the caller protects.
    fn read_if_none_match(&mut self, endpoint: &Endpoint, tag: &[u8]) -> Result<(), ApiError> {
        let field = endpoint.create_only();
        let never_replaces = endpoint.call == Call::VmSnapshot;
        if field.is_none() && !never_replaces {
            return Err(ApiError::invalid(
                "this route does not support If-None-Match; read the object first, and omit the header",
            ));
        }
        let has_if_match = self.failed_precondition.is_some();
        if has_if_match || !matches!(tag.trim_ascii(), b"*" | b"\"*\"") {
            return Err(ApiError::invalid(
                "If-None-Match must be `*`, and cannot be combined with If-Match",
            ));
        }
        if let Some(field) = field {
            self.message.set_field(&field, Value::Bool(true));
        }
        self.failed_precondition = Some("E-EXISTS");
        Ok(())
    }
}

fn unknown_parameter(endpoint: &Endpoint, name: &str) -> ApiError {
    let known: Vec<&str> = endpoint
        .query
        .iter()
        .map(|(name, _)| name.as_str())
        .collect();
    let advice = match endpoint.route.has_json_body() {
        true => "this route takes its arguments as a JSON body".to_owned(),
        false if known.is_empty() => "see /v1/openapi.json".to_owned(),
        false => format!("use {}", known.join(", ")),
    };
    ApiError::invalid(format!(
        "unknown query parameter {}; {advice}",
        quoted(name)
    ))
}

/// The nested message at `fields`, which is created if it is unset.
fn descend<'m>(
    message: &'m mut DynamicMessage,
    fields: &[FieldDescriptor],
) -> &'m mut DynamicMessage {
    fields.iter().fold(message, |message, field| {
        let nested = message.get_field_mut(field).as_message_mut();
        nested.expect("a route's field path leads through messages")
    })
}

/// The last of `fields`, and the message that has it.
fn leaf<'m, 'f>(
    message: &'m mut DynamicMessage,
    fields: &'f [FieldDescriptor],
) -> (&'m mut DynamicMessage, &'f FieldDescriptor) {
    let (last, parents) = fields.split_last().expect("a field path is not empty");
    (descend(message, parents), last)
}
