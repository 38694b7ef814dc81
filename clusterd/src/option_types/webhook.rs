//! The webhook's configuration, and one signed HTTP request to it.

use std::fmt;
use std::path::PathBuf;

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
    url: String,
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
    #[error("the receiver answered {0}")]
    Status(StatusCode),
}

impl PostError {
    /// Whether another attempt could succeed.
    pub(crate) fn is_temporary(&self) -> bool {
        match self {
            PostError::Status(status) => {
                status.is_server_error() || matches!(status.as_u16(), 408 | 429)
            }
            _ => true,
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

    pub(crate) async fn post(&self, body: String) -> Result<(), PostError> {
        let config = self.clone();
        let request = tokio::task::spawn_blocking(move || config.request(body)).await;
        match request??.send().await {
            Ok(response) if response.status().is_success() => Ok(()),
            Ok(response) => Err(PostError::Status(response.status())),
            Err(error) => Err(PostError::Unreachable(http_client::describe(
                &error.without_url(),
            ))),
        }
    }

    /// Reads the files each time. Notifications are rare, and a new secret or CA then needs no restart.
    fn request(&self, body: String) -> Result<reqwest::RequestBuilder, PostError> {
        let url = Url::parse(&self.url).ok();
        let url = url.filter(|url| matches!(url.scheme(), "http" | "https"));
        let url = url.ok_or(PostError::Url)?;
        let client = http_client::build(self.ca_file.as_deref())
            .map_err(|error| PostError::Client(error.into()))?;
        let mut request = client.post(url);
        if let Some(path) = &self.secret_file {
            let secret =
                user_text::file::read_secret(path).map_err(|error| PostError::ReadSecret {
                    path: path.clone(),
                    error,
                })?;
            if secret.trim_ascii().is_empty() {
                return Err(PostError::EmptySecret(path.clone()));
            }
            request = request.header(SIGNATURE_HEADER, signature(secret.trim_ascii(), &body));
        }
        let request = request.header(header::CONTENT_TYPE, "application/json");
        Ok(request.body(body))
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
            let error = PostError::Status(StatusCode::from_u16(code).unwrap());
            assert_eq!(error.is_temporary(), expected, "{code}");
        }
    }
}
