//! Reads a text file of limited size, as editors and shells save it: UTF-8 with or without a byte order mark, or UTF-16
//! from PowerShell.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

pub use encoding_rs::Encoding;

/// The limit for configuration files, PEM files and secrets. A bundle of all public CAs takes a quarter of it.
pub const CONFIG_BYTES_MAX: u64 = 1 << 20;

/// The bytes are not text in a supported encoding.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line} is neither UTF-8 nor UTF-16 text; check the file, and save it as UTF-8")]
pub struct DecodeError {
    /// The line of the first invalid byte, starting at 1.
    pub line: usize,
}

/// Reads a file of at most `bytes_max` bytes.
pub fn read(path: &Path, bytes_max: u64) -> io::Result<String> {
    read_from(File::open(path)?, bytes_max)
}

/// Reads at most `bytes_max` bytes to their end.
///
/// # Errors
/// `FileTooLarge` above the limit, `InvalidData` if the bytes are not text, and the errors of the source.
pub fn read_from(source: impl Read, bytes_max: u64) -> io::Result<String> {
    decode(&read_bytes(source, bytes_max)?)
        .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}

/// Reads a secret that may be binary. If it is text, it is converted to UTF-8 without a byte order mark.
///
/// # Errors
/// If the file cannot be read, or is larger than [`CONFIG_BYTES_MAX`].
pub fn read_secret(path: &Path) -> io::Result<Vec<u8>> {
    let bytes = read_bytes(File::open(path)?, CONFIG_BYTES_MAX)?;
    Ok(decode(&bytes).map_or(bytes, String::into_bytes))
}

fn read_bytes(source: impl Read, bytes_max: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    source.take(bytes_max + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > bytes_max {
        let limit = match bytes_max.trailing_zeros() {
            20.. => format!("{} MiB", bytes_max >> 20),
            10.. => format!("{} KiB", bytes_max >> 10),
            _ => format!("{bytes_max} bytes"),
        };
        return Err(io::Error::new(
            io::ErrorKind::FileTooLarge,
            format!("it is larger than {limit}; check that this is the right file"),
        ));
    }
    Ok(bytes)
}

/// Decodes text, and removes its byte order mark. Line ends stay as they are.
///
/// # Errors
/// If the encoding is invalid or the text contains NUL, as binary files and UTF-16 without a mark do.
pub fn decode(bytes: &[u8]) -> Result<String, DecodeError> {
    decode_as(encoding_rs::UTF_8, bytes)
}

/// Like [`decode`], for a file that declares its encoding. A byte order mark takes precedence.
pub fn decode_as(encoding: &'static Encoding, bytes: &[u8]) -> Result<String, DecodeError> {
    let (text, _, is_malformed) = encoding.decode(bytes);
    match text.find(|it: char| it == '\0' || (is_malformed && it == char::REPLACEMENT_CHARACTER)) {
        None => Ok(text.into_owned()),
        Some(at) => Err(DecodeError {
            line: text[..at].split('\n').count(),
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_text_is_refused_with_its_line() {
        for (bytes, line) in [
            (&b"a\ncaf\xe9\n"[..], 2),
            (b"\xff\xfe{", 1),
            (b"\xff\xfe\n\0\0\xd8", 2),
            (b"a\0b\0", 1),
        ] {
            assert_eq!(decode(bytes), Err(DecodeError { line }), "{bytes:?}");
        }
    }

    #[test]
    fn endless_and_huge_files_are_refused() {
        let sparse = tempfile::NamedTempFile::new().unwrap();
        sparse.as_file().set_len(3 << 30).unwrap();
        for path in [Path::new("/dev/zero"), sparse.path()] {
            let error = read(path, 1024).unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::FileTooLarge);
            assert!(error.to_string().contains("larger than 1 KiB"), "{error}");
        }
        assert_eq!(read_from(&b"abc"[..], 3).unwrap(), "abc");
    }
}
