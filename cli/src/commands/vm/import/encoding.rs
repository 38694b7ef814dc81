//! Decodes a definition that declares an encoding other than Unicode.

use std::io::{Seek, Write};
use std::process::Command;

use super::error::ImportError;

/// Windows-1252 from 0x80 to 0x9f. Its other bytes are those of Latin-1.
const WINDOWS_1252: &str = "€\u{81}‚ƒ„…†‡ˆ‰Š‹Œ\u{8d}Ž\u{8f}\u{90}‘’“”•–—˜™š›œ\u{9d}žŸ";
/// The prefixes of the encoding names that are passed to `iconv`.
const FAMILIES: [&str; 7] = ["windows-", "cp", "iso-8859-", "koi8-", "euc-", "gb", "big5"];

/// Returns `None` for ASCII, Unicode, binary data and files without a declaration.
pub(super) fn decode_declared(bytes: &[u8]) -> Option<Result<String, ImportError>> {
    if bytes.is_ascii() || bytes.contains(&0) || bytes.starts_with(b"\xef\xbb\xbf") {
        return None;
    }
    let name =
        declared(bytes).filter(|name| !name.starts_with("utf") && !name.ends_with("ascii"))?;
    let text = match name.as_str() {
        "windows-1252" | "cp1252" | "iso-8859-1" | "latin1" => Some(windows_1252(bytes)),
        // In strict Shift JIS, the backslashes of a path would become yen signs.
        "shift_jis" => iconv("cp932", bytes),
        "windows-949" | "windows-949-2000" | "ks_c_5601-1987" => iconv("cp949", bytes),
        other if FAMILIES.iter().any(|it| other.starts_with(it)) => iconv(other, bytes),
        _ => None,
    };
    Some(text.ok_or(ImportError::Encoding(name)))
}

pub(super) fn windows_1252(bytes: &[u8]) -> String {
    let special = |byte: u8| {
        WINDOWS_1252
            .chars()
            .nth(usize::from(byte.checked_sub(0x80)?))
    };
    bytes
        .iter()
        .map(|&byte| special(byte).unwrap_or(char::from(byte)))
        .collect()
}

/// The lowercase name in an XML declaration, or in the `.encoding` key of a `.vmx` file.
fn declared(bytes: &[u8]) -> Option<String> {
    let text = String::from_utf8_lossy(bytes).to_ascii_lowercase();
    let rest = match text.trim_start().strip_prefix("<?xml") {
        Some(xml) => xml.split_once("?>")?.0.split_once("encoding")?.1,
        None => text
            .lines()
            .find_map(|line| line.trim_start().strip_prefix(".encoding"))?,
    };
    rest.split(|c: char| !c.is_ascii_alphanumeric() && !"-_".contains(c))
        .find(|word| !word.is_empty())
        .map(str::to_owned)
}

fn iconv(name: &str, bytes: &[u8]) -> Option<String> {
    let mut input = tempfile::tempfile().ok()?;
    input.write_all(bytes).ok()?;
    input.rewind().ok()?;
    let output = Command::new("iconv")
        .args(["-f", name, "-t", "UTF-8"])
        .stdin(input)
        .output();
    String::from_utf8(output.ok().filter(|it| it.status.success())?.stdout).ok()
}
