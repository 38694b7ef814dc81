//! Entry points for the fuzzers. Other code must not use them.

use std::path::Path;

use tokio::net::TcpStream;

use crate::{JournalError, StartError, journal, serve_one};

/// Serves the directory `root` to the client at the other end of `stream`.
pub async fn serve(stream: TcpStream, root: &Path) -> Result<(), StartError> {
    serve_one(stream, root).await
}

/// Reads an attribute journal, and returns its number of records.
pub fn read_journal(directory: &Path) -> Result<Option<usize>, JournalError> {
    journal::read(directory).map(|contents| contents.written)
}
