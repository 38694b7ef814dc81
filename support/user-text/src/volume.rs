//! Converts a location as `mount`, `/etc/fstab` and Windows write it to a volume URL.

/// Rewrites `server:/export` and `nfs://server:/export` as `nfs://server/export`, and `\\server\share` and
/// `//server/share` as `smb://server/share`. Other text stays as it is, for the URL parser to judge.
pub fn url(text: &str) -> String {
    if let Some(share) = smb_share(text) {
        return format!("smb://{share}");
    }
    let rest = text.strip_prefix("nfs://");
    let Some((host, export)) = rest.unwrap_or(text).split_once(":/") else {
        return text.to_owned();
    };
    let is_scheme = rest.is_none()
        && ["dir", "dev", "lun", "nfs", "rbd", "smb"].contains(&host.to_lowercase().as_str());
    if is_scheme || export.starts_with('/') || !is_host(host) {
        return text.to_owned();
    }
    format!("nfs://{host}/{export}")
}

fn smb_share(text: &str) -> Option<String> {
    let text = text.trim_matches(|it: char| it == '"' || it.is_whitespace());
    // A shell turns the two leading backslashes into one.
    if text.starts_with('\\') {
        return Some(
            text.trim_start_matches('\\')
                .replace('\\', "/")
                .replace('%', "%25"),
        );
    }
    let (scheme, rest) = text.split_once("//")?;
    let is_smb = ["", "smb:", "cifs:"].contains(&scheme.to_lowercase().as_str());
    is_smb.then(|| rest.to_owned())
}

fn is_host(text: &str) -> bool {
    match text.strip_prefix('[').and_then(|it| it.strip_suffix(']')) {
        Some(address) => address.parse::<std::net::Ipv6Addr>().is_ok(),
        None => {
            let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
            !text.is_empty() && text.bytes().all(is_allowed)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_spelling_of_mount_becomes_a_url() {
        for (text, expected) in [
            ("nas.example:/srv/vm", "nfs://nas.example/srv/vm"),
            ("10.0.0.5:/", "nfs://10.0.0.5/"),
            ("[fd00::5]:/vm?tls=off", "nfs://[fd00::5]/vm?tls=off"),
            ("nfs://nas:/srv", "nfs://nas/srv"),
            (r"\\nas\vms\100%", "smb://nas/vms/100%25"),
            (r"\nas\vms", "smb://nas/vms"),
            (r#""\\nas\My VMs" "#, "smb://nas/My VMs"),
            (r#""\\nas\vms ""#, "smb://nas/vms"),
            ("//nas/vms", "smb://nas/vms"),
            ("CIFS://nas/vms", "smb://nas/vms"),
        ] {
            assert_eq!(url(text), expected);
        }
    }

    #[test]
    fn urls_and_ambiguous_text_are_unchanged() {
        for text in [
            "dir:/srv",
            "Dir:/srv",
            "dev:/dev/sdb",
            "lun:/dev/sdb",
            "nfs:/nas/srv",
            "nfs://nas:2049/srv",
            "nfs://nas/a:/b",
            "ftp://host/x",
            "/srv/a:/b",
            "vol-a",
        ] {
            assert_eq!(url(text), text);
        }
    }
}
