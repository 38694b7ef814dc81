//! Reads and checks public SSH keys, in OpenSSH's format or that of RFC 4716, which PuTTY saves.

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD};

const BLOCK_BEGIN: &str = "---- BEGIN SSH2 PUBLIC KEY ----";
const BLOCK_END: &str = "---- END SSH2 PUBLIC KEY ----";
/// The options of an `authorized_keys` line that `no-` can negate.
const SWITCHES: [&str; 7] = [
    "agent-forwarding",
    "port-forwarding",
    "pty",
    "touch-required",
    "user-rc",
    "verify-required",
    "x11-forwarding",
];
/// The options that need a value in quotes.
const SETTINGS: [&str; 8] = [
    "command",
    "environment",
    "expiry-time",
    "from",
    "permitlisten",
    "permitopen",
    "principals",
    "tunnel",
];

/// An invalid list of public keys. No message repeats the text, which may be secret.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    /// The text has a private key.
    #[error(
        "this is a private key; use the file that ends in .pub, or \"Save public key\" in PuTTYgen"
    )]
    Private,
    /// The key is in a format that sshd does not read.
    #[error("this is a PEM key; convert it with: ssh-keygen -i -m PKCS8 -f FILE")]
    Pem,
    /// The text has only comments and blank lines.
    #[error("it contains no public key; use the file that ends in .pub")]
    Empty,
    /// This line has something else.
    #[error("line {0} is not a public key; expected a line such as `ssh-ed25519 AAAA… comment`")]
    NotAKey(usize),
    /// The key in this line cannot be decoded.
    #[error(
        "the key in line {0} is truncated or damaged; copy the whole key again, on a line of its own"
    )]
    Damaged(usize),
}

/// Returns the keys in the text as lines of an `authorized_keys` file.
pub fn parse(text: &str) -> Result<Vec<String>, KeyError> {
    let text = text.replace("\r\n", "\n");
    // Concatenated files have a byte order mark in the middle.
    let lines = text.split(['\n', '\r']);
    let mut lines = (1..).zip(lines.map(user_text::pasted::trim));
    let mut keys = Vec::new();
    while let Some((number, line)) = lines.next() {
        let is_armor = line.starts_with("----");
        match line {
            _ if line.is_empty() || line.starts_with('#') => {}
            _ if line.starts_with("PuTTY-User-Key-File") => return Err(KeyError::Private),
            _ if is_armor && line.contains("PRIVATE KEY") => return Err(KeyError::Private),
            BLOCK_BEGIN => {
                let key = from_block(lines.by_ref().map(|(_, line)| line));
                keys.push(check_line(&key.ok_or(KeyError::Damaged(number))?, number)?);
            }
            _ if is_armor && line.contains("PUBLIC KEY") => return Err(KeyError::Pem),
            _ => keys.push(check_line(line, number)?),
        }
    }
    if keys.is_empty() {
        return Err(KeyError::Empty);
    }
    Ok(keys)
}

/// Checks a line of the form `[OPTIONS] TYPE BASE64 [COMMENT]`.
fn check_line(line: &str, number: usize) -> Result<String, KeyError> {
    // sshd separates fields with these two characters alone.
    let mut words = split_unquoted(line, &[' ', '\t'])
        .filter(|it| !it.is_empty())
        .peekable();
    words.next_if(|word| split_unquoted(word, &[',']).all(is_option));
    let (name, encoded) = (words.next(), words.next());
    let is_key = encoded
        .and_then(encoded_type)
        .is_some_and(|it| Some(it.as_str()) == name);
    // A second key would be part of the comment, as when a file lacks its last line end.
    let is_alone = words.all(|word| encoded_type(word).is_none());
    let is_printable = !line.contains(|it: char| it.is_control() && it != '\t');
    if is_key && is_alone && is_printable {
        Ok(line.to_owned())
    } else if name.is_some_and(is_type_name) {
        Err(KeyError::Damaged(number))
    } else {
        Err(KeyError::NotAKey(number))
    }
}

/// Splits at the separators that are outside double quotes.
fn split_unquoted<'t>(text: &'t str, separators: &'static [char]) -> impl Iterator<Item = &'t str> {
    let (mut is_quoted, mut previous) = (false, ' ');
    text.split(move |character: char| {
        is_quoted ^= character == '"' && previous != '\\';
        previous = character;
        !is_quoted && separators.contains(&character)
    })
}

/// sshd ignores a line that has any other option.
fn is_option(text: &str) -> bool {
    let text = text.to_ascii_lowercase();
    match text.split_once("=\"") {
        Some((name, value)) => SETTINGS.contains(&name) && value.ends_with('"'),
        None if text == "restrict" || text == "cert-authority" => true,
        None => SWITCHES.contains(&text.strip_prefix("no-").unwrap_or(&text)),
    }
}

/// The type of a complete key in base64.
fn encoded_type(word: &str) -> Option<String> {
    let blob = STANDARD.decode(word).ok()?;
    key_type(&blob).map(str::to_owned)
}

/// Converts the lines after [`BLOCK_BEGIN`] to one line in OpenSSH's format.
fn from_block<'t>(mut lines: impl Iterator<Item = &'t str>) -> Option<String> {
    let (mut body, mut comment) = (String::new(), String::new());
    loop {
        let mut line = lines.next()?.to_owned();
        while line.ends_with('\\') {
            line.pop();
            line.push_str(lines.next()?);
        }
        match line.split_once(':') {
            None if line == BLOCK_END => break,
            None => body.push_str(&line),
            Some((tag, value)) if tag.eq_ignore_ascii_case("comment") => {
                value.trim().trim_matches('"').clone_into(&mut comment);
            }
            Some(_) => {}
        }
    }
    let blob = STANDARD_NO_PAD.decode(body.trim_end_matches('=')).ok()?;
    let line = format!("{} {} {comment}", key_type(&blob)?, STANDARD.encode(&blob));
    Some(line.trim_end().to_owned())
}

fn is_type_name(word: &str) -> bool {
    let prefixes = ["ssh-", "ecdsa-", "sk-"];
    prefixes.iter().any(|prefix| word.starts_with(prefix))
}

/// The type of a complete key or certificate, which is the first string of its wire format (RFC 4253, section 6.6).
fn key_type(blob: &[u8]) -> Option<&str> {
    ssh_key::PublicKey::from_bytes(blob).ok()?;
    let (length, rest) = blob.split_first_chunk()?;
    let name = str::from_utf8(rest.get(..u32::from_be_bytes(*length) as usize)?).ok()?;
    is_type_name(name).then_some(name)
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    const KEY: &str =
        "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8g";

    #[test]
    fn a_file_may_mix_formats() {
        let (start, end) = KEY["ssh-ed25519 ".len()..].split_at(64);
        let restricted = format!("command=\"ssh-add -l\",no-pty {KEY} ann's laptop");
        let text = format!(
            "# ours\r\n {restricted}\r\n\r\n\u{feff}{BLOCK_BEGIN}\r\nSubject: bo\r\nComment: \"bo\\\r\n@desk\"\r\n{start}\r\n{end}\r\n{BLOCK_END}\r\n{KEY}"
        );
        let expected = [restricted, format!("{KEY} bo@desk"), KEY.to_owned()];
        assert_eq!(parse(&text).unwrap(), expected);
    }

    #[test]
    fn unusable_keys_are_refused_with_the_cause() {
        for (text, error) in [
            ("-----BEGIN OPENSSH PRIVATE KEY-----", KeyError::Private),
            ("PuTTY-User-Key-File-3: ssh-ed25519", KeyError::Private),
            ("-----BEGIN PUBLIC KEY-----", KeyError::Pem),
            ("# nothing\n", KeyError::Empty),
            (&format!("{KEY}\r\nhello"), KeyError::NotAKey(2)),
            ("ssh-key (1).pub", KeyError::Damaged(1)),
            (&format!("{KEY} ann{KEY} bo"), KeyError::Damaged(1)),
            (&format!("- {KEY}"), KeyError::NotAKey(1)),
            (&format!("from {KEY}"), KeyError::NotAKey(1)),
            (&format!("no-restrict {KEY}"), KeyError::NotAKey(1)),
            (&format!("pty=\"no\" {KEY}"), KeyError::NotAKey(1)),
            (&format!("no-pty, restrict {KEY}"), KeyError::NotAKey(1)),
            (&KEY[..40], KeyError::Damaged(1)),
            (&KEY.replace("ssh-ed25519", "ssh-rsa"), KeyError::Damaged(1)),
            (&format!("{KEY} \x1b[2J"), KeyError::Damaged(1)),
            (&format!("\n{BLOCK_BEGIN}\nAAAA"), KeyError::Damaged(2)),
        ] {
            assert_eq!(parse(text), Err(error), "{text}");
        }
    }

    #[test]
    fn no_truncated_certificate_passes() {
        // From `ssh-keygen -s`.
        let line = "ssh-ed25519-cert-v01@openssh.com \
            AAAAIHNzaC1lZDI1NTE5LWNlcnQtdjAxQG9wZW5zc2guY29tAAAAID4ElFgcNDi2spNW7ym3VbCWx7hmbSjDq6B5Elqbb+3sAAAA\
            IFmYkUlvjKNw0KVmLAEWYAJrKiyDK2+gPp5yBQvpYKP9AAAAAAAAAAAAAAABAAAAAWEAAAAAAAAAAAAAAAD//////////wAAAAAA\
            AAAAAAAAAAAAADMAAAALc3NoLWVkMjU1MTkAAAAgWZiRSW+Mo3DQpWYsARZgAmsqLIMrb6A+nnIFC+lgo/0AAABTAAAAC3NzaC1l\
            ZDI1NTE5AAAAQBMU8jxmBXji24fmCT6j0str2sUmOks7rK29Xz7wV7S8zrVTfbKhFjnbO0fPtavtyLttqYMLcevygcBA6nrYrgA=";
        assert!(parse(line).is_ok());
        assert!((0..line.len()).all(|end| parse(&line[..end]).is_err()));
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: RngSeed::Fixed(1),
            failure_persistence: None,
            ..ProptestConfig::default()
        })]

        #[test]
        fn both_formats_agree_and_no_truncated_key_passes(
            modulus in vec(any::<u8>(), 128..520),
            cut: prop::sample::Index,
        ) {
            let modulus = [&[1], &modulus[..]].concat();
            let fields: [&[u8]; 3] = [b"ssh-rsa", &[1, 0, 1], &modulus];
            let fields = fields.map(|field| [&(field.len() as u32).to_be_bytes(), field].concat());
            let encoded = STANDARD.encode(fields.concat());
            let line = format!("ssh-rsa {encoded}");
            let (start, end) = encoded.split_at(70);
            let block = format!("{BLOCK_BEGIN}\n{start}\n{end}\n{BLOCK_END}\n{line}");
            prop_assert_eq!(parse(&block), Ok(vec![line.clone(); 2]));
            prop_assert!(parse(&line[..cut.index(line.len())]).is_err());
        }
    }
}
