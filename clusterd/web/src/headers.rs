//! Reads request headers, and adds the security headers to every response.

use axum::http::header::{self, AsHeaderName};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode};

use crate::error::ApiError;

/// Headers that a response gets unless it has its own.
const DEFAULTS: [(&str, &str); 7] = [
    ("cache-control", "no-store"),
    (
        "content-security-policy",
        "default-src 'none'; frame-ancestors 'none'",
    ),
    ("cross-origin-opener-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
    // With `no-referrer`, browsers would send `Origin: null` even to this server.
    ("referrer-policy", "same-origin"),
    ("x-content-type-options", "nosniff"),
    ("x-frame-options", "DENY"),
];

/// The origin under which the client reaches a trusted proxy. A request from one can have it as an extension.
#[derive(Clone, Debug)]
pub struct ForwardedOrigin(pub String);

pub fn add_defaults(headers: &mut HeaderMap) {
    for (name, value) in DEFAULTS {
        let entry = headers.entry(HeaderName::from_static(name));
        entry.or_insert(HeaderValue::from_static(value));
    }
}

/// A header's value, if it is ASCII text.
pub fn text(headers: &HeaderMap, name: impl AsHeaderName) -> Option<&str> {
    headers.get(name)?.to_str().ok()
}

/// The value of a cookie. HTTP/2 may split the cookies over several headers.
pub fn cookie<'h>(headers: &'h HeaderMap, name: &str) -> Option<&'h str> {
    let lines = headers.get_all(header::COOKIE).iter();
    let mut pairs = lines.flat_map(|line| line.to_str().unwrap_or_default().split(';'));
    pairs.find_map(|pair| pair.trim().strip_prefix(name)?.strip_prefix('='))
}

/// The origin under which the client reaches this server, such as `https://n1.example.com:7440`.
pub fn own_origin(request: &Parts) -> Option<String> {
    if let Some(ForwardedOrigin(origin)) = request.extensions.get::<ForwardedOrigin>() {
        return Some(origin.clone());
    }
    let authority = request.uri.authority().map(|authority| authority.as_str());
    let host = authority.or_else(|| text(&request.headers, header::HOST))?;
    Some(format!(
        "https://{}",
        host.strip_suffix(":443").unwrap_or(host)
    ))
}

/// Refuses a request that a page of another origin may have caused. `SameSite` alone is not enough, because it does
/// not distinguish ports or subdomains.
pub fn check_origin(request: &Parts) -> Result<(), ApiError> {
    let origins = text(&request.headers, header::ORIGIN).zip(own_origin(request));
    if origins.is_some_and(|(sent, own)| sent.eq_ignore_ascii_case(&own)) {
        Ok(())
    } else {
        Err(ApiError::new(
            StatusCode::FORBIDDEN,
            "E-DENIED",
            "the request's Origin header does not match its Host; scripts should send `Authorization: Bearer TOKEN` instead of a cookie, and a proxy must keep the Host header with its port, or be in trusted_proxies and send X-Forwarded-Host",
        ))
    }
}

#[cfg(test)]
mod tests {
    use axum::http::Request;

    use super::*;

    #[test]
    fn only_the_servers_own_origin_is_accepted() {
        for (host, origin, accepted) in [
            ("n1:7440", Some("https://n1:7440"), true),
            ("n1:443", Some("https://n1"), true),
            ("n1:7440", Some("https://n1:8080"), false),
            ("n1:7440", Some("http://n1:7440"), false),
            ("n1:7440", Some("null"), false),
            ("n1:7440", None, false),
        ] {
            let mut request = Request::post("/v1/vms").header("host", host);
            if let Some(origin) = origin {
                request = request.header("origin", origin);
            }
            let (parts, ()) = request.body(()).unwrap().into_parts();
            assert_eq!(check_origin(&parts).is_ok(), accepted, "{host} {origin:?}");
        }
    }
}
