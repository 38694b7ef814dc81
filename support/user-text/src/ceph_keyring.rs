//! Reads a Ceph keyring, which has the syntax of `ceph.conf`. librados cannot list a keyring's clients, and the node
//! that receives one may lack that library.

use std::collections::BTreeMap;

/// Rewrites a keyring with only each section's last key, in the plain form that every release's storage broker reads.
/// Other text, such as a bare key, stays as it is, for the broker to judge.
pub fn normalize(text: &str) -> String {
    let statements = statements(text);
    let (mut keys, mut section) = (BTreeMap::new(), None);
    for line in statements.lines().map(str::trim) {
        if line.starts_with('[') {
            section = Some(line);
        } else if let (Some(section), Some((name, value))) = (section, line.split_once('='))
            && name.trim() == "key"
        {
            keys.insert(section, value.trim().trim_matches(['"', '\'']).trim());
        }
    }
    if keys.is_empty() {
        return text.to_owned();
    }
    let entries = keys
        .iter()
        .map(|(section, key)| format!("{section}\nkey = {key}\n"));
    entries.collect()
}

/// Removes comments and escapes, and joins continued lines. Quotes do not protect a `#` or `;`, and a comment does not
/// continue.
fn statements(text: &str) -> String {
    let text = text.trim_start_matches('\u{feff}').replace("\r\n", "\n");
    let mut plain = String::new();
    for line in text.split(['\r', '\n']) {
        let mut characters = line.chars();
        let is_continued = loop {
            match characters.next() {
                None | Some('#' | ';') => break false,
                Some('\\') if characters.as_str().is_empty() => break true,
                Some('\\') => plain.extend(characters.next()),
                Some(other) => plain.push(other),
            }
        };
        if !is_continued {
            plain.push('\n');
        }
    }
    plain
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_keyring_has_the_syntax_of_ceph_conf() {
        for text in [
            "[client.a] # ours\r\n\tkey = AQ== ; new\r\n",
            "[client.a]\nkey='AQ=='",
            "[client.a]\nkey = \\\r\n  A\\\nQ=\\=\n",
            "[client.a]\nkey = old\n[client.a]\nkey = \"AQ==\"\n",
            "[client.a]\n# key = old \\\nkey = AQ==\ncaps mon = a \\\nkey = b\n",
        ] {
            assert_eq!(normalize(text), "[client.a]\nkey = AQ==\n", "{text}");
        }
        for text in ["AQ==\n", "[client.a]\nkey = a\n[client.b]\nkey = b\n"] {
            assert_eq!(normalize(text), text);
        }
    }
}
