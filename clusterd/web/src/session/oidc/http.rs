//! Sends requests to the provider, and evens out the differences between providers' token responses.

use axum::http::StatusCode;
use openidconnect::url::{Host, Url};
use openidconnect::{HttpRequest, HttpResponse};
use serde_json::{Map, Value};

use super::error::OidcError;
use crate::error::quoted;
use crate::http_client::describe;

/// The largest response from the provider.
const RESPONSE_BYTES_MAX: usize = 1 << 20;

/// Whether `issuer` is a URL to which secrets may be sent. Plain HTTP is allowed only within this host.
pub fn is_secure_issuer(issuer: &str) -> bool {
    Url::parse(issuer).is_ok_and(|url| is_secure(&url))
}

fn is_secure(url: &Url) -> bool {
    let is_loopback = match url.host() {
        Some(Host::Domain(name)) => name == "localhost",
        Some(Host::Ipv4(address)) => address.is_loopback(),
        Some(Host::Ipv6(address)) => address.is_loopback(),
        None => false,
    };
    url.scheme() == "https" || (url.scheme() == "http" && is_loopback)
}

pub async fn fetch(http: reqwest::Client, request: HttpRequest) -> Result<HttpResponse, OidcError> {
    let broken = |error: reqwest::Error| OidcError::Unusable(describe(&error));
    let request = reqwest::Request::try_from(request).map_err(broken)?;
    if !is_secure(request.url()) {
        let cause = format!("{} does not use HTTPS", request.url());
        return Err(OidcError::Unusable(cause));
    }
    let mut received = http.execute(request).await.map_err(broken)?;
    let mut response = HttpResponse::default();
    *response.status_mut() = received.status();
    *response.headers_mut() = received.headers().clone();
    while let Some(chunk) = received.chunk().await.map_err(broken)? {
        response.body_mut().extend(chunk);
        if response.body().len() > RESPONSE_BYTES_MAX {
            let cause = "the response is larger than 1 MiB";
            return Err(OidcError::Unusable(cause.into()));
        }
    }
    Ok(response)
}

/// Sends a token request. Keeps only the members of the response that a sign-in uses, because providers give others,
/// such as `expires_in`, types that the library rejects.
pub(crate) async fn fetch_tokens(
    http: reqwest::Client,
    request: HttpRequest,
) -> Result<HttpResponse, OidcError> {
    let mut response = fetch(http, request).await?;
    let mut body: Map<String, Value> = serde_json::from_slice(response.body()).unwrap_or_default();
    if response.status() != StatusCode::OK {
        return Err(refusal(response.status(), &body));
    }
    body.retain(|key, _| ["access_token", "token_type", "id_token"].contains(&key.as_str()));
    *response.body_mut() = Value::Object(body).to_string().into_bytes();
    Ok(response)
}

/// Tells a wrong code, which must not raise an alert, from wrong client credentials and a failing provider.
fn refusal(status: StatusCode, body: &Map<String, Value>) -> OidcError {
    let text = |key: &str| body.get(key).and_then(Value::as_str).unwrap_or_default();
    let (error, description) = (text("error"), text("error_description"));
    let cause = format!(
        "the token endpoint answered {status}: {} {}",
        quoted(error),
        quoted(description)
    );
    if status == StatusCode::UNAUTHORIZED || error == "invalid_client" {
        return OidcError::Unusable(format!("{cause}; check the client's ID and secret"));
    }
    if status.is_client_error() {
        OidcError::Refused(cause)
    } else {
        OidcError::Unusable(cause)
    }
}
