//! Decodes a definition in the encoding that it declares.

use user_text::file::{self, Encoding};

use super::error::ImportError;

pub(super) fn decode(bytes: &[u8]) -> Result<String, ImportError> {
    let Some(name) = declared(bytes).filter(|_| !bytes.is_ascii()) else {
        return file::decode(bytes).map_err(|error| ImportError::Malformed(error.to_string()));
    };
    // VMware calls the Korean code page `windows-949-2000`.
    let encoding = Encoding::for_label(name.trim_end_matches("-2000").as_bytes());
    // A declaration that can be read as ASCII is not in UTF-16, whatever it says.
    let text = encoding.and_then(|it| file::decode_as(it.output_encoding(), bytes).ok());
    text.ok_or(ImportError::Encoding(name))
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
