//! Checks and tests the Terraform provider, which is a separate workspace in `deploy/terraform`.

use std::path::{Path, PathBuf};
use std::process::Command;

use clap::Subcommand;

use crate::{build, conda, web};

/// Subcommands of `cargo xtask terraform`.
#[derive(Subcommand)]
pub enum Task {
    /// Check the provider's format, run Clippy, and run its unit tests.
    Check,
    /// Test the provider with OpenTofu against a development cluster (the default; needs QEMU).
    Test {
        /// Arguments for pytest.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        args: Vec<String>,
    },
}

/// Runs the task.
pub fn run(task: Option<&Task>) -> anyhow::Result<()> {
    match task {
        Some(Task::Check) => check(),
        Some(Task::Test { args }) => test(build::root(), args),
        None => test(build::root(), &[]),
    }
}

fn check() -> anyhow::Result<()> {
    let root = build::root();
    build::run(cargo(root).args(["fmt", "--check"]))?;
    build::run(cargo(root).args(["clippy", "--locked", "--all-targets", "--", "-Dwarnings"]))?;
    build::run(cargo(root).args(["test", "--locked", "--quiet"]))
}

/// Runs the provider and the tests of the source tree `root` against this checkout's programs. `args` go to pytest.
pub fn test(root: &Path, args: &[String]) -> anyhow::Result<()> {
    let programs = build::for_clusters(&build::PROGRAMS)?;
    conda::install("opentofu", "tofu")?;
    // The path of Cargo's own output depends on the host's architecture.
    build::run(
        cargo(root)
            .args(["install", "--locked", "--debug", "--force", "--quiet"])
            .args(["--path", ".", "--root"])
            .arg(target_dir()),
    )?;
    let provider = target_dir().join("bin/terraform-provider-baton");
    build::run(
        web::python("pytest")?
            .current_dir(root.join("tests/api"))
            .arg("tools/test_terraform.py")
            .args(args)
            .env("BATON_PROGRAMS", programs)
            .env("BATON_PROVIDER", provider),
    )
}

fn target_dir() -> PathBuf {
    build::target_dir().join("terraform")
}

/// Runs in the provider's directory, whose Cargo configuration links it statically.
fn cargo(root: &Path) -> Command {
    let mut command = build::cargo();
    command
        .current_dir(root.join("deploy/terraform"))
        .env("CARGO_TARGET_DIR", target_dir());
    command
}
