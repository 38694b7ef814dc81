//! Runtimes, directories and servers that several benchmarks need.

use std::io;
use std::path::{Path, PathBuf};

use tempfile::TempDir;
use tests::chaos::server::Ganesha;
use tokio::runtime::{Builder, Runtime};

/// Starts two worker threads, which inherit the caller's namespaces.
pub fn runtime() -> io::Result<Runtime> {
    let mut builder = Builder::new_multi_thread();
    builder.worker_threads(2).enable_all().build()
}

/// Creates a temporary directory in `parent`, or else in the system's.
pub fn directory(parent: Option<&Path>) -> io::Result<TempDir> {
    tempfile::tempdir_in(parent.unwrap_or(&std::env::temp_dir()).canonicalize()?)
}

/// Prepares nfs-ganesha on the standard ports, and returns its exported directory too.
pub fn ganesha(folder: &Path) -> anyhow::Result<(Ganesha, PathBuf)> {
    // The server makes its directory and two ancestors world-writable.
    let home = folder.join("storage/ganesha");
    let server = Ganesha::prepare(&home, vec!["env".into()], ([127, 0, 0, 1], 2049).into())?;
    Ok((server, home.join("export")))
}
