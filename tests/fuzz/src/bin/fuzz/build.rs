//! Building the programs with coverage counters, on a stable compiler.
//!
//! The flags make LLVM count edges and report comparisons to libFuzzer. AddressSanitizer would need a nightly compiler,
//! and could find bugs only in the modules with `unsafe`.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, ensure};
use fuzz::target::Target;

/// Counters on every edge of every crate, and a table of where they are.
const RUSTFLAGS: [&str; 7] = [
    "--cfg",
    "fuzzing",
    "-Cpasses=sancov-module",
    "-Cllvm-args=-sanitizer-coverage-level=4",
    "-Cllvm-args=-sanitizer-coverage-inline-8bit-counters",
    "-Cllvm-args=-sanitizer-coverage-pc-table",
    "-Cllvm-args=-sanitizer-coverage-trace-compares",
];

/// Named, so that build scripts and macros, which run on this host, are built without counters.
const TRIPLE: &str = "x86_64-unknown-linux-gnu";

/// The built libFuzzer executables.
#[derive(Debug)]
pub struct Programs {
    directory: PathBuf,
}

impl Programs {
    pub fn of(&self, target: &Target) -> PathBuf {
        self.directory.join(target.name)
    }
}

pub fn crate_dir() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// Returns the output directory, `target/fuzz`.
pub fn output_dir() -> PathBuf {
    crate_dir().join("../../target/fuzz")
}

/// Builds the targets' programs.
pub fn programs(targets: &[&Target]) -> anyhow::Result<Programs> {
    let made = output_dir();
    let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    cargo
        .current_dir(crate_dir().join("bins"))
        .args(["build", "--release", "--locked", "--target", TRIPLE])
        .arg("--target-dir")
        .arg(&made)
        .env("CARGO_ENCODED_RUSTFLAGS", RUSTFLAGS.join("\x1f"))
        .stdout(Stdio::from(std::io::stderr()));
    for target in targets {
        cargo.args(["--bin", target.name]);
    }
    let status = cargo.status().context("starting cargo")?;
    ensure!(
        status.success(),
        "the fuzz programs do not build; libFuzzer needs a C++ compiler (Debian: g++)"
    );
    Ok(Programs {
        directory: made.join(TRIPLE).join("release"),
    })
}
