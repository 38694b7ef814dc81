//! Locates the guests that `cargo xtask guest` builds.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, ensure};

/// Returns a guest's file from the directory in `variable`. If that is unset, builds the guest as needed.
pub(crate) fn file(guest: &str, variable: &str, name: &str) -> anyhow::Result<PathBuf> {
    let folder = match std::env::var_os(variable) {
        Some(folder) => PathBuf::from(folder),
        None => build(guest)?,
    };
    let path = folder.join(name);
    ensure!(
        path.exists(),
        "there is no {}: cargo xtask guest {guest}",
        path.display()
    );
    Ok(path)
}

fn build(guest: &str) -> anyhow::Result<PathBuf> {
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let output = Command::new(cargo)
        .args(["xtask", "guest", guest])
        .current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join(".."))
        .stderr(Stdio::inherit())
        .output()
        .with_context(|| format!("cannot start cargo xtask guest {guest}"))?;
    ensure!(output.status.success(), "cargo xtask guest {guest} failed");
    let text = String::from_utf8(output.stdout)?;
    let file = text.lines().next_back().map(Path::new);
    file.and_then(Path::parent)
        .map(Path::to_path_buf)
        .with_context(|| format!("cargo xtask guest {guest} names no file"))
}
