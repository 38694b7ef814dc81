//! Parses `host:port` addresses.

use std::net::Ipv6Addr;

/// Splits `host:port`. An IPv6 address needs brackets (RFC 3986, section 3.2.2), because its port would be ambiguous
/// otherwise.
pub fn host_port(text: &str) -> Option<(&str, u16)> {
    let (host, port) = text.rsplit_once(':')?;
    let port = port.parse().ok().filter(|port| *port != 0)?;
    let clear = match host
        .strip_prefix('[')
        .and_then(|host| host.strip_suffix(']'))
    {
        Some(bare) => bare.parse::<Ipv6Addr>().is_ok(),
        None => !host.is_empty() && !host.contains([':', '[', ']', '/', '@', ' ']),
    };
    clear.then_some((host, port))
}

#[cfg(test)]
mod tests {
    use super::host_port;

    #[test]
    fn ambiguous_addresses_are_refused() {
        assert_eq!(host_port("n1:7440"), Some(("n1", 7440)));
        assert_eq!(host_port("[::1]:7440"), Some(("[::1]", 7440)));
        for unclear in [
            "::1:7440", "::1", "n1", "n1:", ":7440", "n1:0", "n1:70000", "[n1]:1", "[::1:7",
            "a/b:1",
        ] {
            assert_eq!(host_port(unclear), None, "{unclear}");
        }
    }
}
