//! The webhook's configuration, and one signed HTTP request to it.

use std::fmt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use reqwest::{StatusCode, Url, header};
use ring::hmac;
use serde::Deserialize;
use web::http_client;

const SIGNATURE_HEADER: &str = "Baton-Signature";

/// The table `[alert-webhook]` of the configuration file.
#[derive(Clone, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct WebhookConfig {
    /// Chat services put a secret in it, so it is never logged.
    url: Option<String>,
    url_file: Option<PathBuf>,
    secret_file: Option<PathBuf>,
    ca_file: Option<PathBuf>,
}

impl fmt::Debug for WebhookConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WebhookConfig").finish_non_exhaustive()
    }
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum PostError {
    #[error("url must be an http:// or https:// URL")]
    Url,
    #[error("set either url or url-file")]
    UrlChoice,
    #[error(transparent)]
    Client(Box<dyn std::error::Error + Send + Sync>),
    #[error("cannot read the secret file {}: {error}", path.display())]
    ReadSecret {
        path: PathBuf,
        error: std::io::Error,
    },
    #[error("the secret file {} is empty", .0.display())]
    EmptySecret(PathBuf),
    #[error(transparent)]
    Task(#[from] tokio::task::JoinError),
    #[error("{0}")]
    Unreachable(String),
    /// With the pause that the receiver asks for.
    #[error("the receiver answered {0}")]
    Status(StatusCode, Option<Duration>),
}

impl PostError {
    /// Whether another attempt could succeed.
    pub(crate) fn is_temporary(&self) -> bool {
        match self {
            PostError::Status(status, _) => {
                status.is_server_error() || matches!(status.as_u16(), 408 | 429)
            }
            _ => true,
        }
    }

    /// The pause that the receiver asks for.
    pub(crate) fn retry_after(&self) -> Option<Duration> {
        match self {
            PostError::Status(_, pause) => *pause,
            _ => None,
        }
    }
}

impl WebhookConfig {
    /// Checks the URL and the files.
    pub fn check(&self) -> Result<(), String> {
        self.request(String::new())
            .map(drop)
            .map_err(|error| error.to_string())
    }

    /// Whether the configuration file itself has the URL.
    pub(crate) fn has_secret(&self) -> bool {
        self.url.is_some()
    }

    /// Reads the CA file, if there is a readable one.
    pub(crate) fn ca_pem(&self) -> Option<String> {
        user_text::file::read(self.ca_file.as_ref()?, user_text::file::CONFIG_BYTES_MAX).ok()
    }

    pub(crate) async fn post(&self, body: String) -> Result<(), PostError> {
        let config = self.clone();
        let request = host_util::spawn_blocking(move || config.request(body)).await;
        match request??.send().await {
            Ok(response) if response.status().is_success() => Ok(()),
            Ok(response) => {
                let pause = (response.headers().get(header::RETRY_AFTER))
                    .and_then(|value| retry_after(value.to_str().ok()?, SystemTime::now()));
                Err(PostError::Status(response.status(), pause))
            }
            Err(error) => Err(PostError::Unreachable(http_client::describe(
                &error.without_url(),
            ))),
        }
    }

    /// Reads the files each time. Notifications are rare, and a new secret or CA then needs no restart.
    fn request(&self, body: String) -> Result<reqwest::RequestBuilder, PostError> {
        let url = match (&self.url, &self.url_file) {
            (Some(url), None) => Url::parse(url).ok(),
            (None, Some(path)) => Url::parse(&String::from_utf8_lossy(&read_secret(path)?)).ok(),
            _ => return Err(PostError::UrlChoice),
        };
        let url = url.filter(|url| matches!(url.scheme(), "http" | "https"));
        let url = url.ok_or(PostError::Url)?;
        let client = http_client::build(self.ca_file.as_deref())
            .map_err(|error| PostError::Client(error.into()))?;
        let mut request = client.post(url);
        if let Some(path) = &self.secret_file {
            request = request.header(SIGNATURE_HEADER, signature(&read_secret(path)?, &body));
        }
        let request = request.header(header::CONTENT_TYPE, "application/json");
        Ok(request.body(body))
    }
}

/// Reads a file without its surrounding white space.
fn read_secret(path: &Path) -> Result<Vec<u8>, PostError> {
    let secret = user_text::file::read_secret(path).map_err(|error| PostError::ReadSecret {
        path: path.to_owned(),
        error,
    })?;
    match secret.trim_ascii() {
        [] => Err(PostError::EmptySecret(path.to_owned())),
        secret => Ok(secret.to_vec()),
    }
}

/// Parses `Retry-After`, which is a number of seconds or a date (RFC 9110, section 10.2.3).
fn retry_after(value: &str, now: SystemTime) -> Option<Duration> {
    match value.parse() {
        Ok(seconds) => Some(Duration::from_secs(seconds)),
        Err(_) => httpdate::parse_http_date(value)
            .ok()?
            .duration_since(now)
            .ok(),
    }
}

fn signature(secret: &[u8], body: &str) -> String {
    let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, secret), body.as_bytes());
    format!("sha256={}", hex::encode(tag))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unusable_webhook_is_refused_with_its_cause() {
        for (table, cause) in [
            ("url = 'localhost:9'", "http://"),
            ("", "either url or url-file"),
            ("url-file = '/no/url'", "/no/url"),
            ("url = 'http://a'\nsecret-file = '/dev/null'", "is empty"),
            ("url = 'http://a'\nsecret-file = '/no/file'", "/no/file"),
            ("url = 'https://a'\nca-file = '/dev/null'", "no PEM"),
        ] {
            let config: WebhookConfig = toml::from_str(table).unwrap();
            let error = config.check().unwrap_err();
            assert!(error.contains(cause), "{error}");
        }
    }

    #[test]
    fn only_overload_and_server_errors_are_retried() {
        for (code, expected) in [(302, false), (401, false), (429, true), (503, true)] {
            let error = PostError::Status(StatusCode::from_u16(code).unwrap(), None);
            assert_eq!(error.is_temporary(), expected, "{code}");
        }
    }

    #[tokio::test]
    async fn a_receiver_in_a_url_file_can_ask_for_a_pause() {
        use tokio::io::{AsyncReadExt, AsyncWriteExt};
        let server = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, format!("http://{}/\n", server.local_addr().unwrap())).unwrap();
        let config: WebhookConfig =
            toml::from_str(&format!("url-file = {:?}", file.path())).unwrap();
        tokio::spawn(async move {
            let (mut stream, _) = server.accept().await.unwrap();
            stream.read_u8().await.unwrap();
            let response = "HTTP/1.1 429 Wait\r\nRetry-After: 20\r\nContent-Length: 0\r\n\r\n";
            stream.write_all(response.as_bytes()).await.unwrap();
            let _ = stream.read_to_end(&mut Vec::new()).await;
        });
        let error = config.post(String::new()).await.unwrap_err();
        assert_eq!(
            error.retry_after(),
            Some(Duration::from_secs(20)),
            "{error}"
        );
    }

    #[test]
    fn a_pause_may_be_given_as_a_date() {
        let pause = |value| retry_after(value, SystemTime::UNIX_EPOCH).map(|it| it.as_secs());
        assert_eq!(pause("Thu, 01 Jan 1970 00:01:30 GMT"), Some(90));
        assert_eq!(pause("soon"), None);
    }
}
