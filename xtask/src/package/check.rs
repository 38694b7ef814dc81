//! Checks built packages, and the installation with `cargo install`.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, ensure};

use super::Format;
use crate::build;

/// The programs, and one file of every other kind.
const EXPECTED: [&str; 10] = [
    "usr/bin/clusterctl",
    "usr/bin/clusterd",
    "usr/bin/storage-broker",
    "usr/bin/vmm",
    "usr/lib/systemd/system/clusterd.service",
    "usr/share/bash-completion/completions/clusterctl",
    "usr/share/doc/baton/examples/clusterd.toml",
    "usr/share/doc/baton/docs/how-to/install.md",
    "usr/share/man/man1/clusterctl-vm-create.1.gz",
    "usr/share/man/man8/clusterd.8.gz",
];

/// Reads the packages of one format with that format's own tools.
pub(super) fn packages(format: Format, files: &[PathBuf]) -> anyhow::Result<()> {
    let (program, flag) = match format {
        Format::Deb => ("dpkg-deb", "--contents"),
        Format::Rpm => ("rpm", "-qlp"),
        Format::Tar => ("tar", "-tf"),
    };
    let mut listing = String::new();
    for file in files {
        listing += &build::output(Command::new(program).arg(flag).arg(file))?;
    }
    for path in EXPECTED {
        let found = listing.lines().any(|line| line.ends_with(path));
        ensure!(found, "{path} is missing from {files:?}");
    }
    match format {
        Format::Deb => build::run(
            Command::new("lintian")
                .args(["--allow-root", "--fail-on", "error"])
                .args(files),
        ),
        Format::Rpm => build::run(Command::new("rpm").arg("--checksig").args(files)),
        Format::Tar => Ok(()),
    }
}

/// Runs the guide's `cargo install` command on this repository's last commit, then the installed demo outside the checkout.
pub fn install_from_git() -> anyhow::Result<()> {
    let guide = std::fs::read_to_string(build::root().join("docs/how-to/install.md"))?;
    let arguments = guide
        .lines()
        .find_map(|line| line.strip_prefix("cargo install "))
        .context("the installation guide has no `cargo install` command")?;
    let url = format!("file://{}", build::root().display());
    let home = tempfile::tempdir()?;
    build::run(
        build::cargo()
            .arg("install")
            .args(arguments.split(' ').map(|word| word.replace("URL", &url)))
            .args(["--debug", "--root"])
            .arg(home.path())
            // Installing moves the programs out of the target directory, so the tests' directory is not used.
            .arg("--target-dir")
            .arg(build::target_dir().join("install-from-git")),
    )?;
    build::run(
        Command::new(home.path().join("bin/clusterctl"))
            .arg("demo")
            .current_dir(home.path())
            .env_clear()
            .env("HOME", home.path())
            .env("PATH", "/usr/bin:/bin"),
    )?;
    println!("figure: the demo passed after `cargo install --git`");
    Ok(())
}
