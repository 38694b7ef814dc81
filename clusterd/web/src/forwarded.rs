//! Finds the client and the origin of a request that a trusted reverse proxy has forwarded.

use std::net::{IpAddr, SocketAddr};

use axum::http::HeaderMap;
use axum::http::uri::Authority;

use crate::headers::{self, ForwardedOrigin};

/// Returns the client of a request from `peer`: the last address in `X-Forwarded-For` that is not a trusted proxy.
///
/// Each proxy appends the address that it saw, so all entries before that one are the client's own claims.
pub fn client_address(
    peer: SocketAddr,
    headers: &HeaderMap,
    is_trusted: impl Fn(IpAddr) -> bool,
) -> SocketAddr {
    let lines = headers.get_all("x-forwarded-for").iter().rev();
    // A line is split as bytes, so that a client's invalid text cannot hide the address that the proxy appended.
    let entries = lines.flat_map(|line| line.as_bytes().rsplit(|byte| *byte == b','));
    let mut client = peer;
    for entry in entries {
        match parse(entry).filter(|_| is_trusted(client.ip().to_canonical())) {
            Some(address) => client = address,
            None => break,
        }
    }
    client
}

/// Parses one forwarded address. Without a port it gets port 0, which is what the audit log then shows.
fn parse(entry: &[u8]) -> Option<SocketAddr> {
    let text = std::str::from_utf8(entry).ok()?.trim();
    let address = text.parse::<SocketAddr>().ok().or_else(|| {
        let ip = text.trim_matches(['[', ']']).parse().ok()?;
        Some(SocketAddr::new(ip, 0))
    })?;
    Some(SocketAddr::new(address.ip().to_canonical(), address.port()))
}

/// Reads `X-Forwarded-Host` and `X-Forwarded-Proto`. Their first values are those of the proxy that the client reached.
pub fn origin(headers: &HeaderMap) -> Option<ForwardedOrigin> {
    let first = |name: &str| {
        headers::text(headers, name)?
            .split(',')
            .next()
            .map(str::trim)
    };
    let host: Authority = first("x-forwarded-host")?.parse().ok()?;
    let (scheme, default_port) = match first("x-forwarded-proto") {
        Some(scheme) if scheme.eq_ignore_ascii_case("http") => ("http", ":80"),
        _ => ("https", ":443"),
    };
    let host = host.as_str();
    let host = host.strip_suffix(default_port).unwrap_or(host);
    Some(ForwardedOrigin(format!("{scheme}://{host}")))
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderValue;

    use super::*;

    #[test]
    fn the_client_is_the_last_untrusted_address() {
        let (proxy, stranger) = ("10.0.0.1:5", "192.0.2.9:5");
        let cases: [(&str, &[&str], &str); 10] = [
            (proxy, &[], proxy),
            (proxy, &["192.0.2.1"], "192.0.2.1:0"),
            (stranger, &["192.0.2.1"], stranger),
            (proxy, &["192.0.2.7, 192.0.2.1,10.0.0.2"], "192.0.2.1:0"),
            (proxy, &["192.0.2.7", "192.0.2.1:80"], "192.0.2.1:80"),
            (proxy, &["ü, 192.0.2.1"], "192.0.2.1:0"),
            (proxy, &["192.0.2.7, unknown"], proxy),
            (proxy, &["10.0.0.3, 10.0.0.2"], "10.0.0.3:0"),
            (proxy, &["2001:db8::1"], "[2001:db8::1]:0"),
            ("[::ffff:10.0.0.1]:5", &["::ffff:192.0.2.1"], "192.0.2.1:0"),
        ];
        for (peer, lines, expected) in cases {
            let mut headers = HeaderMap::new();
            for line in lines {
                let line = HeaderValue::from_bytes(line.as_bytes()).unwrap();
                headers.append("x-forwarded-for", line);
            }
            let is_trusted = |address: IpAddr| address.to_string().starts_with("10.");
            let client = client_address(peer.parse().unwrap(), &headers, is_trusted);
            assert_eq!(client.to_string(), expected, "{lines:?}");
        }
    }

    #[test]
    fn the_origin_is_written_as_a_browser_writes_it() {
        for (host, scheme, expected) in [
            ("a.example:8443", "https", Some("https://a.example:8443")),
            ("a.example:443, inner", "wss", Some("https://a.example")),
            ("localhost:80", "http", Some("http://localhost")),
            ("a.example/path", "https", None),
            ("", "https", None),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert("x-forwarded-host", HeaderValue::from_static(host));
            headers.insert("x-forwarded-proto", HeaderValue::from_static(scheme));
            assert_eq!(origin(&headers).map(|it| it.0).as_deref(), expected);
        }
    }
}
