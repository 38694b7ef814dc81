//! Sends requests to the cluster's REST API, and repeats them on other nodes until one answers.

use std::fs::File;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use http::Method;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use ring::rand::{SystemRandom, generate};
use serde_json::{Value, json};
use ureq::tls::{PemItem, RootCerts, TlsConfig, parse_pem};

use crate::error::{Error, Result};
use crate::schema::{Block, Kind, attribute, elements, text};

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(20 * 60);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// A node answers within ten seconds, unless it is overloaded or hangs.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(90);
/// Outlasts the election of a leader and the restart of a daemon.
const RETRY_PERIOD: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

static IS_INTERRUPTED: AtomicBool = AtomicBool::new(false);

/// Ends all waiting, because the user has interrupted Terraform.
pub fn interrupt() {
    IS_INTERRUPTED.store(true, Ordering::Relaxed);
}

/// The provider's own configuration.
#[rustfmt::skip]
pub fn schema() -> Block {
    Block::new("Manages a Baton cluster.", vec![
        attribute("urls", Kind::List, "The nodes, such as `https://n1.example.net:7440`. Default: `BATON_URLS`, with commas."),
        attribute("token", Kind::Text, "An access token. Default: `BATON_TOKEN`.").sensitive(),
        attribute("ca_path", Kind::Text, "A PEM file with the root certificate. Default: `BATON_CA_PATH`, then the public authorities."),
        attribute("timeout", Kind::Seconds, "The longest wait for one step, such as a start or a download. Default: `20m`."),
    ])
}

/// Escapes a path segment or a query parameter.
pub fn escaped(value: &Value) -> String {
    const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-');
    utf8_percent_encode(text(value), RESERVED).to_string()
}

/// The condition under which a change applies.
#[derive(Clone, Copy)]
pub enum Condition<'a> {
    Always,
    Absent,
    /// The object still has this ETag.
    Unchanged(&'a str),
}

#[derive(Clone, Copy)]
pub enum Body<'a> {
    None,
    Json(&'a Value),
    /// The contents of the file at this path.
    File(&'a str),
}

pub struct Reply {
    pub json: Value,
    pub etag: String,
    pub warning: Option<String>,
}

pub struct Client {
    agent: ureq::Agent,
    urls: Vec<String>,
    /// Selects the URL that answered last.
    preferred: AtomicUsize,
    token: String,
    timeout: Duration,
}

impl Client {
    pub fn new(config: &Value) -> Result<Client> {
        let setting = |name: &str, variable: &str| {
            let written = config[name].as_str().map(str::to_owned);
            let value = written.or_else(|| std::env::var(variable).ok());
            value.filter(|it| !it.trim().is_empty()).ok_or_else(|| {
                Error::invalid(
                    name,
                    format!("set it in the provider's block, or set {variable}"),
                )
            })
        };
        let urls: Vec<String> = match elements(&config["urls"]) {
            [] => setting("urls", "BATON_URLS")?
                .split(',')
                .map(base_url)
                .collect::<Result<_>>()?,
            urls => urls.iter().map(text).map(base_url).collect::<Result<_>>()?,
        };
        let roots = match setting("ca_path", "BATON_CA_PATH") {
            Ok(path) => roots(&path)?,
            Err(_) => RootCerts::WebPki,
        };
        let timeout = Kind::Seconds.to_api(&config["timeout"]);
        let timeout = timeout.map_err(|problem| Error::invalid("timeout", problem))?;
        let agent = ureq::Agent::config_builder()
            .tls_config(TlsConfig::builder().root_certs(roots).build())
            .http_status_as_error(false)
            .max_redirects(0)
            .timeout_connect(Some(CONNECT_TIMEOUT))
            .user_agent(concat!(
                "terraform-provider-baton/",
                env!("CARGO_PKG_VERSION")
            ));
        let token = setting("token", "BATON_TOKEN")?.trim().to_owned();
        if !token.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(Error::invalid(
                "token",
                "expected one word that starts with BT1.",
            ));
        }
        Ok(Client {
            agent: agent.build().into(),
            urls,
            preferred: AtomicUsize::new(0),
            token,
            timeout: timeout
                .as_u64()
                .map_or(DEFAULT_TIMEOUT, Duration::from_secs),
        })
    }

    pub fn get(&self, path: &str) -> Result<Reply> {
        self.send(Method::GET, path, Body::None, Condition::Always)
    }

    /// Like [`Client::get`], for an object that may not exist.
    pub fn find(&self, path: &str) -> Result<Option<Reply>> {
        match self.get(path) {
            // Terraform forgets a missing object, so a node that lacks the route must not count as one.
            Err(Error::Refused { code, message })
                if code == "E-NOTFOUND" && !message.starts_with("there is no route ") =>
            {
                Ok(None)
            }
            reply => reply.map(Some),
        }
    }

    pub fn post(&self, path: &str, body: &Value) -> Result<Reply> {
        self.send(Method::POST, path, Body::Json(body), Condition::Always)
    }

    /// Deletes an object, unless it is already gone.
    pub fn delete(&self, path: &str, condition: Condition<'_>) -> Result<()> {
        match self.send(Method::DELETE, path, Body::None, condition) {
            Err(error) if error.is("E-NOTFOUND") => Ok(()),
            reply => reply.map(drop),
        }
    }

    /// Sends a request. The cluster applies it at most once, however often it is repeated.
    pub fn send(
        &self,
        method: Method,
        path: &str,
        body: Body<'_>,
        condition: Condition<'_>,
    ) -> Result<Reply> {
        let random =
            generate::<[u8; 16]>(&SystemRandom::new()).expect("the kernel has random numbers");
        let key = format!("{:032x}", u128::from_le_bytes(random.expose()));
        let (started, first) = (Instant::now(), self.preferred.load(Ordering::Relaxed));
        let mut attempts = 0;
        loop {
            let node = (first + attempts) % self.urls.len();
            let request = http::Request::builder()
                .method(method.clone())
                .uri(format!("{}{path}", self.urls[node]))
                .header("Authorization", format!("Bearer {}", self.token))
                .header("Idempotency-Key", &key);
            let request = match condition {
                Condition::Always => request,
                Condition::Absent => request.header("If-None-Match", "*"),
                Condition::Unchanged(etag) => request.header("If-Match", etag),
            };
            attempts += 1;
            let error = match self.attempt(&self.urls[node], request, body) {
                Err(error @ Error::Unreachable { .. }) => error,
                answer => {
                    self.preferred.store(node, Ordering::Relaxed);
                    return answer;
                }
            };
            if attempts % self.urls.len() == 0 {
                // A certificate does not become valid by waiting.
                if started.elapsed() > RETRY_PERIOD || error.to_string().contains("certificate") {
                    return Err(error);
                }
                pause()?;
            }
        }
    }

    fn attempt(&self, url: &str, request: http::request::Builder, body: Body<'_>) -> Result<Reply> {
        let unreachable = |problem: String| Error::Unreachable {
            url: url.to_owned(),
            problem,
        };
        let response = match body {
            Body::None => self.run(request.body(()), REQUEST_TIMEOUT),
            Body::Json(json) => {
                let request = request.header("Content-Type", "application/json");
                self.run(request.body(json.to_string()), REQUEST_TIMEOUT)
            }
            Body::File(path) => self.run(request.body(open(path)?), self.timeout),
        };
        let mut response = response.map_err(|error| unreachable(error.to_string()))?;
        let bytes = response.body_mut().read_to_vec();
        let bytes = bytes.map_err(|error| unreachable(error.to_string()))?;
        let status = response.status();
        let json: Value = serde_json::from_slice(&bytes)
            .map_err(|_| unreachable(format!("the reply ({status}) is not from Baton")))?;
        let header = |name| Some(response.headers().get(name)?.to_str().ok()?.to_owned());
        let (code, message) = (
            text(&json["error"]["code"]),
            text(&json["error"]["message"]),
        );
        match status.as_u16() {
            200..300 => Ok(Reply {
                etag: header("etag").unwrap_or_default(),
                warning: header("baton-warning"),
                json,
            }),
            429 | 503 => Err(unreachable(format!("{message} ({code})"))),
            _ => Err(Error::Refused {
                code: code.to_owned(),
                message: message.to_owned(),
            }),
        }
    }

    fn run(
        &self,
        request: http::Result<http::Request<impl ureq::AsSendBody>>,
        timeout: Duration,
    ) -> std::result::Result<http::Response<ureq::Body>, ureq::Error> {
        let request = self.agent.configure_request(request?);
        self.agent
            .run(request.timeout_global(Some(timeout)).build())
    }

    /// Polls an object while `awaited` names something that has yet to happen to it.
    pub fn wait(
        &self,
        path: &str,
        mut awaited: impl FnMut(&Value) -> Result<Option<String>>,
    ) -> Result<Reply> {
        let started = Instant::now();
        loop {
            let reply = self.get(path)?;
            match awaited(&reply.json)? {
                None => return Ok(reply),
                Some(event) if started.elapsed() > self.timeout => {
                    return Err(Error::Timeout(event));
                }
                Some(_) => pause()?,
            }
        }
    }

    /// Waits until an operation has succeeded. Otherwise cancels it, so that it creates nothing that Terraform lacks.
    pub fn finish(&self, operation: &Value) -> Result<()> {
        let path = format!("/v1/operations/{}", escaped(&operation["id"]));
        let finished = self.wait(&path, |operation| match text(&operation["state"]) {
            "succeeded" => Ok(None),
            "queued" | "running" => Ok(Some(format!(
                "{} ({})",
                text(&operation["id"]),
                text(&operation["description"])
            ))),
            state => Err(Error::Refused {
                code: operation["error_code"]
                    .as_str()
                    .filter(|it| !it.is_empty())
                    .unwrap_or(state)
                    .to_owned(),
                message: text(&operation["error"]).to_owned(),
            }),
        });
        if let Err(Error::Timeout(_) | Error::Interrupted) = finished {
            // The first error says more than a failure to cancel.
            let _ = self.post(&format!("{path}/cancel"), &json!({}));
        }
        finished.map(drop)
    }
}

fn pause() -> Result<()> {
    std::thread::sleep(POLL_INTERVAL);
    if IS_INTERRUPTED.load(Ordering::Relaxed) {
        Err(Error::Interrupted)
    } else {
        Ok(())
    }
}

fn base_url(written: &str) -> Result<String> {
    let url = written.trim().trim_end_matches('/');
    match url.parse::<http::Uri>() {
        Ok(parsed) if parsed.scheme_str() == Some("https") => Ok(url.to_owned()),
        _ => Err(Error::invalid(
            "urls",
            "expected URLs such as https://n1.example.net:7440",
        )),
    }
}

fn unreadable(path: &str) -> impl FnOnce(std::io::Error) -> Error {
    move |source| Error::File {
        path: path.to_owned(),
        source,
    }
}

fn open(path: &str) -> Result<File> {
    // An upload needs a length.
    if std::fs::metadata(path).map_err(unreadable(path))?.is_file() {
        File::open(path).map_err(unreadable(path))
    } else {
        Err(unreadable(path)(std::io::Error::other(
            "not a regular file",
        )))
    }
}

fn roots(path: &str) -> Result<RootCerts> {
    let pem = std::fs::read(path).map_err(unreadable(path))?;
    let certificates = parse_pem(&pem).filter_map(|item| match item {
        Ok(PemItem::Certificate(certificate)) => Some(certificate),
        _ => None,
    });
    match certificates.collect::<Vec<_>>().as_slice() {
        [] => Err(Error::invalid(
            "ca_path",
            format!("{path} has no PEM certificate"),
        )),
        certificates => Ok(RootCerts::new_with_certs(certificates)),
    }
}
