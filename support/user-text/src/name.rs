//! Suggests a valid name for an invalid one.

/// The length of a DNS label, which limits every name in a cluster.
const BYTES_MAX: usize = 63;

/// The closest name of a-z, 0-9 and '-', such as `web-01` for `Web_01`, if the text has an ASCII letter or digit.
pub fn suggest(text: &str) -> Option<String> {
    let words = text.split(|character: char| !character.is_ascii_alphanumeric());
    let words: Vec<&str> = words.filter(|word| !word.is_empty()).collect();
    let mut name = words.join("-").to_ascii_lowercase();
    name.truncate(BYTES_MAX);
    (!name.is_empty()).then(|| name.trim_end_matches('-').to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_from_other_systems_get_a_suggestion() {
        for (text, name) in [
            ("WEB01", Some("web01")),
            ("Web_01", Some("web-01")),
            ("db.example.com", Some("db-example-com")),
            (" My VM (2) ", Some("my-vm-2")),
            ("сервер", None),
        ] {
            assert_eq!(suggest(text).as_deref(), name);
        }
    }
}
