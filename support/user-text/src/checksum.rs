//! Parses the published checksum of a file.

/// Returns the SHA-256 or SHA-512 in a text, in lowercase hexadecimal. Its length identifies the algorithm.
///
/// Accepts `HEX`, `sha256:HEX`, `SHA-256=HEX`, and a line of `sha256sum` with or without `--tag`.
pub fn parse(text: &str) -> Option<String> {
    let text = crate::pasted::trim(text)
        .to_ascii_lowercase()
        .replace("sha-", "sha");
    let is_digest = |word: &&str| {
        matches!(word.len(), 64 | 128) && word.bytes().all(|it| it.is_ascii_hexdigit())
    };
    let mut words = text.split([':', '=', '-', ' ', '\t', '(']);
    let (first, last) = (words.next().unwrap_or_default(), words.next_back());
    let digest = match first {
        "sha256" => last.filter(|it| it.len() == 64),
        "sha512" => last.filter(|it| it.len() == 128),
        _ => Some(first),
    };
    let digest = digest.filter(is_digest).filter(|_| !text.contains('\n'));
    digest.map(str::to_owned)
}
