//! Reads a text file as editors and shells save it: UTF-8 with or without a byte order mark, or UTF-16 from PowerShell.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use crate::client::CliError;
use crate::output;

/// Reads a file of at most `bytes_max` bytes. `-` is standard input.
pub(crate) fn read(path: &Path, bytes_max: u64) -> Result<String, CliError> {
    let failed = |cause: &dyn std::fmt::Display| {
        CliError::local(format!("cannot read {}: {cause}", path.display()))
    };
    let source: Box<dyn Read> = match path.to_str() {
        Some("-") => Box::new(io::stdin()),
        _ => Box::new(File::open(path).map_err(|error| failed(&error))?),
    };
    let mut bytes = Vec::new();
    source
        .take(bytes_max + 1)
        .read_to_end(&mut bytes)
        .map_err(|error| failed(&error))?;
    if bytes.len() as u64 > bytes_max {
        return Err(failed(&format!(
            "it is larger than {}",
            output::bytes(bytes_max)
        )));
    }
    decode(bytes).ok_or_else(|| failed(&"it is neither UTF-8 nor UTF-16 text"))
}

fn decode(mut bytes: Vec<u8>) -> Option<String> {
    let unit = match bytes[..] {
        [0xff, 0xfe, ..] => u16::from_le_bytes,
        [0xfe, 0xff, ..] => u16::from_be_bytes,
        [0xef, 0xbb, 0xbf, ..] => return String::from_utf8(bytes.split_off(3)).ok(),
        _ => return String::from_utf8(bytes).ok(),
    };
    let units = bytes[2..]
        .chunks(2)
        .map(|pair| pair.try_into().ok().map(unit));
    String::from_utf16(&units.collect::<Option<Vec<u16>>>()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_usual_encoding_gives_the_same_text() {
        let marked = "\u{feff}{é}";
        let utf16 = |bytes: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(bytes).collect();
        for saved in [
            "{é}".into(),
            marked.into(),
            utf16(u16::to_le_bytes),
            utf16(u16::to_be_bytes),
        ] {
            assert_eq!(decode(saved).as_deref(), Some("{é}"));
        }
        assert_eq!(decode(vec![0xff, 0xfe, b'{']), None);
        assert_eq!(decode(vec![0xe9]), None);
    }

    #[test]
    fn an_endless_file_is_refused() {
        let error = read(Path::new("/dev/zero"), 1024).unwrap_err().to_string();
        assert!(error.contains("larger than 1 KiB"), "{error}");
    }
}
