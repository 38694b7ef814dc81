//! Checks and tests the web console, the REST API, monitoring and the Ansible collection, with their own tools.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};
use clap::Subcommand;

use crate::{build, conda};

/// Subcommands of `cargo xtask web`.
#[derive(Subcommand)]
pub enum Task {
    /// Regenerate the console's API types and its bundle, which `clusterd` embeds (needs Node.js).
    Bundle,
    /// Lint and type-check the TypeScript and Python code, and verify that the bundle is current.
    Check,
    /// Test the console in headless Chromium.
    Browser {
        /// Arguments for Playwright.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        args: Vec<String>,
    },
    /// Test REST, gRPC, monitoring and Ansible with stock clients.
    Api {
        /// Arguments for pytest.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        args: Vec<String>,
    },
    /// Generate a Go client from the OpenAPI document, and test it (needs Java).
    GoClient,
}

/// Not in `requirements.txt`, because it is large and only one long test uses it.
const OPENAPI_GENERATOR: &str = "openapi-generator-cli==7.26.0";
const PROGRAMS: [&str; 4] = ["clusterctl", "clusterd", "vmm", "storage-broker"];

/// Runs the task.
pub fn run(task: &Task) -> anyhow::Result<()> {
    match task {
        Task::Bundle => {
            build::run(npm()?.args(["run", "generate"]))?;
            build::run(npm()?.args(["run", "build"]))
        }
        Task::Check => check_console().and_then(|()| check_python()),
        Task::Browser { args } => {
            let names = [&PROGRAMS[..], &["test-domain"]].concat();
            let programs = build::for_clusters(&names)?;
            build::run(
                npm()?
                    .args(["test", "--"])
                    .args(args)
                    .env("BATON_PROGRAMS", programs),
            )
        }
        Task::GoClient => {
            let programs = build::for_clusters(&PROGRAMS)?;
            conda::install("go-nocgo", "go")?;
            build::run(python("pip")?.args(["install", "--quiet", OPENAPI_GENERATOR]))?;
            build::run(
                python("pytest")?
                    .arg("tools/test_go_client.py")
                    .env("BATON_PROGRAMS", programs),
            )
        }
        Task::Api { args } => {
            let programs = build::for_clusters(&PROGRAMS)?;
            conda::install("grpcurl", "grpcurl")?;
            build::run(python("pytest")?.args(args).env("BATON_PROGRAMS", programs))
        }
    }
}

fn console() -> PathBuf {
    build::root().join("clusterd/console")
}

fn check_console() -> anyhow::Result<()> {
    for script in ["lint", "typecheck"] {
        build::run(npm()?.args(["run", script]))?;
    }
    let types = || {
        let files =
            ["schema.gen.ts", "routes.gen.ts"].map(|name| console().join("src/api").join(name));
        files
            .iter()
            .map(std::fs::read)
            .collect::<Result<Vec<_>, _>>()
    };
    let committed = types()?;
    build::run(npm()?.args(["run", "generate"]))?;
    ensure!(
        types()? == committed,
        "the console's API types were outdated; commit them after: cargo xtask web bundle"
    );
    // Writing to dist would make Cargo rebuild clusterd.
    let fresh = build::target_dir().join("console");
    let arguments = [
        "run",
        "build",
        "--",
        "--logLevel",
        "warn",
        "--emptyOutDir",
        "--outDir",
    ];
    build::run(npm()?.args(arguments).arg(&fresh))?;
    build::run(
        Command::new("diff")
            .arg("-qr")
            .arg(fresh)
            .arg(console().join("dist")),
    )
    .context("the console's bundle is outdated; run: cargo xtask web bundle")
}

fn check_python() -> anyhow::Result<()> {
    let collection = build::root().join("deploy/ansible");
    let [api, imports, kvm] =
        ["tests/api", "tests/imports", "tests/acceptance/kvm"].map(|path| build::root().join(path));
    for directory in [&api, &imports, &kvm, &collection] {
        for arguments in [&["check"][..], &["format", "--check"]] {
            build::run(python("ruff")?.args(arguments).current_dir(directory))?;
        }
    }
    build::run(python("mypy")?.current_dir(kvm))?;
    build::run(python("mypy")?.current_dir(collection))
}

/// An `npm` command in the console's directory, with the locked packages installed.
pub fn npm() -> anyhow::Result<Command> {
    let command = || {
        let mut command = Command::new("npm");
        command.arg("--silent").current_dir(console());
        command
    };
    let stamp = console().join("node_modules/.installed");
    install_if_changed(&console().join("package-lock.json"), &stamp, || {
        build::run(command().args(["ci", "--no-audit", "--no-fund"]))
            .context("the console needs Node.js 26 or later")
    })?;
    Ok(command())
}

/// A command of the Python environment, in the directory of the API tests.
pub fn python(tool: &str) -> anyhow::Result<Command> {
    let (tests, environment) = (
        build::root().join("tests/api"),
        build::target_dir().join("python"),
    );
    let (requirements, programs) = (tests.join("requirements.txt"), environment.join("bin"));
    install_if_changed(&requirements, &environment.join(".installed"), || {
        build::run(
            Command::new("python3")
                .args(["-m", "venv"])
                .arg(&environment),
        )?;
        build::run(
            Command::new(programs.join("pip"))
                .args(["install", "--quiet", "-r"])
                .arg(&requirements),
        )
    })?;
    let inherited = std::env::var_os("PATH").unwrap_or_default();
    let path = std::env::split_paths(&inherited).chain(conda::directories());
    let mut command = Command::new(programs.join(tool));
    command
        .env("PATH", std::env::join_paths(path)?)
        .current_dir(tests);
    Ok(command)
}

/// Runs `install` unless `stamp` is a copy of the current `lock` file.
fn install_if_changed(
    lock: &Path,
    stamp: &Path,
    install: impl FnOnce() -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let locked = std::fs::read(lock).with_context(|| format!("cannot read {}", lock.display()))?;
    if std::fs::read(stamp).is_ok_and(|installed| installed == locked) {
        return Ok(());
    }
    install()?;
    Ok(std::fs::write(stamp, locked)?)
}
