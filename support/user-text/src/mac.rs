//! Parses MAC addresses as Linux, Windows, Hyper-V and switches write them.

/// Converts `00:15:5D:AB:CD:EF`, `00-15-5D-AB-CD-EF`, `00155DABCDEF`, `0015.5dab.cdef` and similar forms to
/// `00:15:5d:ab:cd:ef`. Multicast addresses are not refused here.
pub fn parse(text: &str) -> Option<String> {
    let text = crate::pasted::trim(text);
    let separator = text.chars().find(|it| [':', '-', '.'].contains(it));
    let groups: Vec<&str> = text.split(separator.unwrap_or(':')).collect();
    let is_group = |group: &&str| {
        group.len() * groups.len() == 12 && group.bytes().all(|it| it.is_ascii_hexdigit())
    };
    if ![1, 2, 3, 6].contains(&groups.len()) || !groups.iter().all(is_group) {
        return None;
    }
    let digits = groups.concat().to_ascii_lowercase();
    let octets: Vec<&str> = (0..12).step_by(2).map(|at| &digits[at..at + 2]).collect();
    Some(octets.join(":"))
}

/// Rewrites an address with colons, as the cluster stores it. An address that has them keeps its case, because it may
/// have to match a stored one. Other text stays as it is, for the cluster to refuse.
pub fn with_colons(text: &str) -> String {
    let parsed = parse(text).filter(|mac| !mac.eq_ignore_ascii_case(text));
    parsed.unwrap_or_else(|| text.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn malformed_addresses_are_refused() {
        for text in [
            "",
            "00:15:5d:ab:cd",
            "00:15:5d:ab:cd:ef:01",
            "00:15-5d:ab:cd:ef",
            "0:015:5d:ab:cd:ef",
            "001.55d.abc.def",
            "00155dabcdeg",
            "00155dabcdé",
        ] {
            assert_eq!(parse(text), None, "{text}");
            assert_eq!(with_colons(text), text);
        }
    }

    #[test]
    fn the_stored_spelling_is_kept() {
        assert_eq!(with_colons("00:15:5D:AB:CD:EF"), "00:15:5D:AB:CD:EF");
        assert_eq!(with_colons("00-15-5D-AB-CD-EF"), "00:15:5d:ab:cd:ef");
    }
}
