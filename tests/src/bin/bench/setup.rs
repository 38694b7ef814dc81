//! Runtimes, directories and servers that several benchmarks need.

use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};
use tempfile::TempDir;
use tests::chaos::server::Ganesha;
use tests::cluster::TestCluster;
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

/// Runs a space-separated command line that must succeed, and returns its trimmed output.
pub fn run_in(folder: &Path, line: &str) -> anyhow::Result<String> {
    let mut words = line.split(' ');
    let mut command = Command::new(words.next().unwrap_or_default());
    let output = command.args(words).current_dir(folder).output();
    let output = output.with_context(|| format!("cannot run {line}"))?;
    let complaint = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{line}: {complaint}");
    Ok(String::from_utf8(output.stdout)?.trim().into())
}

/// Keeps a failed cluster's directory, and returns a message that names it.
pub fn keep_logs(cluster: &mut TestCluster) -> String {
    let logs = cluster.keep_logs().unwrap_or_default();
    format!("the cluster's logs are in {}", logs.display())
}
