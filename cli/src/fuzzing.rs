//! Entry points to this crate's parsers, for the fuzzer alone.

use crate::commands::vm::apply::Document;

pub use user_text;

/// Decodes a text file.
pub fn text(bytes: &[u8]) -> Option<String> {
    user_text::file::decode(bytes).ok()
}

/// Reads public SSH keys.
pub fn ssh_keys(text: &str) -> Option<Vec<String>> {
    proto::cloud_init::ssh_keys::parse(text).ok()
}

/// Whether cloud-init could use this user data.
pub fn is_user_data(text: &str) -> bool {
    proto::cloud_init::user_data::check(text).is_ok()
}

/// Reads a file of `vm apply`, and prints it again.
pub fn vm_file(text: &str) -> Option<String> {
    let documents = Document::parse_all(text).ok()?;
    let printed = documents.iter().map(|it| crate::output::yaml(it).ok());
    Some(printed.collect::<Option<Vec<_>>>()?.join("---\n"))
}

/// Returns the report of each importer that accepts a VM definition.
pub fn vm_definition(bytes: &[u8]) -> Vec<String> {
    crate::commands::vm::import::reports(bytes)
}
