//! Builds the .deb and .rpm packages and the tarball from the definitions in `deploy/package`.

mod check;
mod stage;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::Context;
use clap::{Args, ValueEnum};

pub use self::check::install_from_git;
use crate::build::{self, Profile};
use crate::guest;

const VERSION: &str = env!("CARGO_PKG_VERSION");
const CLIENT: &str = "baton-client";
const NODE: &str = "baton-node";

/// Flags of `cargo xtask package`.
#[derive(Args)]
pub struct PackageArgs {
    /// Package the debug programs that the tests use instead of a release build.
    #[arg(long)]
    dev: bool,
    /// Package the programs in this directory instead of building them.
    #[arg(long, value_name = "DIR")]
    programs: Option<PathBuf>,
    /// Build only these formats.
    #[arg(long, value_delimiter = ',', default_value = "deb,rpm,tar")]
    format: Vec<Format>,
    /// Set the package revision, the number after the version.
    #[arg(long, default_value_t = 1)]
    revision: u32,
    /// Write the packages to this directory [default: target/package].
    #[arg(long, value_name = "DIR")]
    output: Option<PathBuf>,
    /// Check each package's contents, and fail if lintian reports an error.
    #[arg(long)]
    check: bool,
}

#[derive(Clone, Copy, ValueEnum)]
enum Format {
    Deb,
    Rpm,
    Tar,
}

/// Builds the packages and prints their paths.
pub fn run(args: &PackageArgs) -> anyhow::Result<()> {
    for file in build_all(args)? {
        println!("{}", file.display());
    }
    Ok(())
}

/// Builds the two .deb packages for a test, from the debug programs unless `programs` names others.
pub fn dev_debs(programs: Option<&Path>, output: &Path) -> anyhow::Result<Vec<PathBuf>> {
    build_all(&PackageArgs {
        dev: true,
        programs: programs.map(Path::to_owned),
        format: vec![Format::Deb],
        revision: 1,
        output: Some(output.to_owned()),
        check: false,
    })
}

/// Builds the tarball for a test, from the release or debug programs unless `programs` names others.
pub fn tarball(dev: bool, programs: Option<&Path>, output: &Path) -> anyhow::Result<PathBuf> {
    let mut files = build_all(&PackageArgs {
        dev,
        programs: programs.map(Path::to_owned),
        format: vec![Format::Tar],
        revision: 1,
        output: Some(output.to_owned()),
        check: false,
    })?;
    files.pop().context("no tarball was built")
}

fn build_all(args: &PackageArgs) -> anyhow::Result<Vec<PathBuf>> {
    let programs = match &args.programs {
        Some(directory) => directory.clone(),
        None if args.dev => build::programs(Profile::Dev, &build::PROGRAMS)?,
        None => build::programs(Profile::Release, &build::PROGRAMS)?,
    };
    let output = match &args.output {
        Some(directory) => std::path::absolute(directory)?,
        None => build::target_dir().join("package"),
    };
    fs::create_dir_all(&output).with_context(|| format!("cannot create {}", output.display()))?;
    let stage = tempfile::tempdir()?;
    stage::fill(stage.path(), &programs, args.revision)?;

    let packer = Packer {
        stage: stage.path(),
        output: &output,
        version: format!("{VERSION}-{}", args.revision),
        fast: args.dev,
    };
    let mut all = Vec::new();
    for &format in &args.format {
        let files = match format {
            Format::Deb => vec![packer.deb(CLIENT)?, packer.deb(NODE)?],
            Format::Rpm => vec![packer.rpm(CLIENT)?, packer.rpm(NODE)?],
            Format::Tar => vec![packer.tarball()?],
        };
        if args.check {
            check::packages(format, &files)?;
        }
        all.extend(files);
    }
    Ok(all)
}

/// Turns the staged file trees into packages.
struct Packer<'a> {
    stage: &'a Path,
    output: &'a Path,
    /// The version with its revision.
    version: String,
    /// Prefer speed to compression.
    fast: bool,
}

impl Packer<'_> {
    fn deb(&self, name: &str) -> anyhow::Result<PathBuf> {
        let file = self
            .output
            .join(format!("{name}_{}_amd64.deb", self.version));
        let mut command = self.tool("cargo-deb", "3.8.0")?;
        command.args(["--no-build", "--no-strip", "--compress-system"]);
        if self.fast {
            command.args(["--fast", "--compress-type", "gzip"]);
        }
        build::run(command.args(["--variant", name, "--output"]).arg(&file))?;
        Ok(file)
    }

    fn rpm(&self, name: &str) -> anyhow::Result<PathBuf> {
        let file = self
            .output
            .join(format!("{name}-{}.x86_64.rpm", self.version));
        let compression = if self.fast { "none" } else { "gzip" };
        let mut command = self.tool("cargo-generate-rpm", "0.21.1")?;
        command.args(["--auto-req", "builtin", "--payload-compress", compression]);
        build::run(command.args(["--variant", name, "--output"]).arg(&file))?;
        Ok(file)
    }

    /// Packs both trees for unpacking in `/`. The configuration file is left out, so that an upgrade cannot overwrite it.
    fn tarball(&self) -> anyhow::Result<PathBuf> {
        let file = self
            .output
            .join(format!("baton-{}-x86_64-linux.tar.gz", self.version));
        let mut command = Command::new("tar");
        command.args([
            "--owner=0",
            "--group=0",
            "--mode=u=rwX,go=rX",
            "--sort=name",
        ]);
        command.args(["--exclude=usr/libexec", "-czf"]).arg(&file);
        for name in [CLIENT, NODE] {
            command.arg("-C").arg(self.stage.join(name)).arg("usr");
        }
        build::run(&mut command)?;
        Ok(file)
    }

    /// Returns the command for a packaging tool, which is built into the cache on first use.
    fn tool(&self, name: &str, version: &str) -> anyhow::Result<Command> {
        let root = guest::cache().join(format!("{name}-{version}"));
        let program = root.join("bin").join(name);
        if !program.exists() {
            eprintln!("installing {name} in {} (once)", root.display());
            build::run(
                build::cargo()
                    .env_remove("CARGO_TARGET_DIR")
                    .env("CARGO_PROFILE_DEV_DEBUG", "0")
                    .args(["install", "--quiet", "--debug", "--locked"])
                    // Unoptimized, the SHA-3 digests of the RPMs take minutes.
                    .args(["--config", "profile.dev.package.keccak.opt-level=3"])
                    .args([
                        "--no-default-features",
                        name,
                        "--version",
                        version,
                        "--root",
                    ])
                    .arg(&root),
            )?;
        }
        let mut command = Command::new(program);
        command
            .current_dir(self.stage)
            .env_remove("CARGO_TARGET_DIR")
            .stdout(Stdio::null());
        Ok(command)
    }
}
