//! Paths in a guest's file system, which are bytes, and their form as text.

use std::fmt::{self, Write};

use super::Error;

/// Even if every byte is escaped, a command must fit guestfish's line of 8 KiB.
pub(super) const BYTES_MAX: usize = 2_000;

/// An absolute path without `.`, `..` or empty components.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct GuestPath(Vec<Vec<u8>>);

impl GuestPath {
    /// Parses a path. One that starts with a drive letter or a backslash is read as on Windows.
    pub(crate) fn parse(text: &str) -> Result<GuestPath, Error> {
        let (text, is_windows) = match text.as_bytes() {
            [drive, b':', b'/' | b'\\', ..] if drive.is_ascii_alphabetic() => (&text[2..], true),
            bytes => (text, bytes.starts_with(b"\\")),
        };
        let names = text.split(|it| it == '/' || (is_windows && it == '\\'));
        let mut names = names.filter(|name| !matches!(*name, "" | "."));
        names.try_fold(GuestPath::default(), |path, name| path.join(decode(name)))
    }

    pub(super) fn join(mut self, name: Vec<u8>) -> Result<GuestPath, Error> {
        if name == b".." || name.contains(&0) || name.contains(&b'/') {
            return Err(Error::Escape);
        }
        self.0.push(name);
        if self.0.iter().map(|name| 1 + name.len()).sum::<usize>() > BYTES_MAX {
            Err(Error::LongPath)
        } else {
            Ok(self)
        }
    }

    /// Returns the last component as text.
    pub(crate) fn name(&self) -> String {
        self.0.last().map(|name| encode(name)).unwrap_or_default()
    }

    pub(super) fn bytes(&self) -> Vec<u8> {
        [&b"/"[..], &self.0.join(&b'/')].concat()
    }
}

impl fmt::Display for GuestPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&encode(&self.bytes()))
    }
}

/// Returns the byte of the `%XX` at the start. Printable ASCII has no escape, so names such as `a%20b` stay as they are.
fn escaped(text: &[u8]) -> Option<u8> {
    let [b'%', high, low, ..] = *text else {
        return None;
    };
    let digit = |byte: u8| char::from(byte).to_digit(16);
    let byte = (digit(high)? << 4 | digit(low)?) as u8;
    (byte == b'%' || !(b' '..=b'~').contains(&byte)).then_some(byte)
}

pub(super) fn decode(text: &str) -> Vec<u8> {
    let (mut rest, mut bytes) = (text.as_bytes(), Vec::new());
    while let Some(&first) = rest.first() {
        let (byte, length) = escaped(rest).map_or((first, 1), |byte| (byte, 3));
        bytes.push(byte);
        rest = &rest[length..];
    }
    bytes
}

pub(super) fn encode(bytes: &[u8]) -> String {
    let mut text = String::new();
    let escape = |text: &mut String, bytes: &[u8]| {
        for byte in bytes {
            let _ = write!(text, "%{byte:02X}");
        }
    };
    for chunk in bytes.utf8_chunks() {
        let valid = chunk.valid();
        for (at, character) in valid.char_indices() {
            let rest = &valid.as_bytes()[at..];
            if user_text::escape::is_control(character) || escaped(rest).is_some() {
                escape(&mut text, &rest[..character.len_utf8()]);
            } else {
                text.push(character);
            }
        }
        escape(&mut text, chunk.invalid());
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_read_as_people_type_them() {
        for (typed, path) in [
            ("", "/"),
            ("etc//./hosts/", "/etc/hosts"),
            ("C:\\Users\\Ann\\Bericht ü.txt", "/Users/Ann/Bericht ü.txt"),
            ("/lib/a\\x2db.mount", "/lib/a\\x2db.mount"),
            ("/www/a%20b%2f..", "/www/a%20b%2f.."),
        ] {
            assert_eq!(GuestPath::parse(typed).unwrap().bytes(), path.as_bytes());
        }
    }

    #[test]
    fn paths_that_leave_the_file_system_are_refused() {
        for typed in ["..", "/etc/../../x", "C:\\..\\x", "/a%00b", "/a\0b"] {
            assert_eq!(GuestPath::parse(typed), Err(Error::Escape), "{typed}");
        }
        let long = "/a".repeat(BYTES_MAX);
        assert_eq!(GuestPath::parse(&long), Err(Error::LongPath));
    }

    #[test]
    fn every_name_survives_its_text_form() {
        let parts: [&[u8]; 8] = [b"%", b"0A", b"25", b"20", b"\n", b"\xff", b"\xc3", b"\xbc"];
        for index in 0..parts.len().pow(4) {
            let part = |place: u32| parts[index / parts.len().pow(place) % parts.len()];
            let name = [0, 1, 2, 3].map(part).concat();
            let text = encode(&name);
            assert_eq!(decode(&text), name, "{text}");
            assert!(!text.contains('\n'));
        }
    }
}
