//! Installs test tools that Debian lacks from conda-forge, each in its own directory below the target directory.

use std::path::PathBuf;
use std::process::Command;

use crate::build;

const PACKAGES: [&str; 3] = ["grpcurl", "opentofu", "go-nocgo"];

/// Installs the package that has `program`. Without micromamba, the tests use the one in PATH, or are skipped.
pub fn install(package: &str, program: &str) -> anyhow::Result<()> {
    let prefix = build::target_dir().join(package);
    let has_micromamba = Command::new("micromamba").arg("--version").output().is_ok();
    if !has_micromamba || prefix.join("bin").join(program).exists() {
        return Ok(());
    }
    build::run(
        Command::new("micromamba")
            .args(["create", "--quiet", "--yes", "--channel", "conda-forge"])
            .args([package, "--prefix"])
            .arg(prefix),
    )
}

/// The directories to append to PATH.
pub fn directories() -> [PathBuf; PACKAGES.len()] {
    PACKAGES.map(|package| build::target_dir().join(package).join("bin"))
}
