//! Reads a text file that the user names, or standard input.

use std::io;
use std::path::Path;

use crate::client::CliError;

/// Reads a file of at most `bytes_max` bytes. `-` is standard input.
pub(crate) fn read(path: &Path, bytes_max: u64) -> Result<String, CliError> {
    try_read(path, bytes_max)
        .map_err(|error| CliError::local(format!("cannot read {}: {error}", path.display())))
}

/// [`read`], for callers that word the error themselves.
pub(crate) fn try_read(path: &Path, bytes_max: u64) -> io::Result<String> {
    match path.to_str() {
        Some("-") => user_text::file::read_from(io::stdin(), bytes_max),
        _ => user_text::file::read(path, bytes_max),
    }
}
