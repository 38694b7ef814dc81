//! Tasks that run the programs of a release: the rolling upgrade test, and recording compatibility fixtures.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};

use crate::{build, git, sizes, terraform, test};

const RELEASES: &str = "tests/releases";
const PROGRAMS: [&str; 4] = ["clusterctl", "clusterd", "storage-broker", "vmm"];
/// The tests of release 0.3.0's clients that break by intention. They clear a value by omitting it, detach a disk
/// without `detach_disks`, drain without `allow_quorum_loss`, or turn the trash off.
const BROKEN_CLIENT_TESTS: [&str; 8] = [
    "test_a_node_that_the_quorum_needs_is_not_drained",
    "test_drift_is_detected_and_reverted",
    "test_every_setting_can_be_set_imported_and_removed",
    "test_a_running_vm_restarts_only_when_allowed",
    "test_no_update_loses_a_disk_unannounced",
    "test_a_forced_replacement_keeps_an_attached_file",
    "test_disks_are_detached_only_on_request",
    "test_only_a_purge_deletes_disks_without_a_trash",
];

/// Selects a release and its programs.
#[derive(Debug, clap::Args)]
pub struct ReleaseArgs {
    /// The commit or tag of the release [default: the last line of tests/releases/index.txt]
    release: Option<String>,
    /// Use the release's four programs from this directory instead of building them.
    #[arg(long, value_name = "DIR")]
    old_programs: Option<PathBuf>,
}

/// Upgrades a cluster with running guests from the release to this checkout. For the latest release, it also upgrades a
/// site that uses all its features, and tests its clients against this checkout.
pub fn run(args: &ReleaseArgs) -> anyhow::Result<()> {
    let (release, programs) = (args.release()?, args.programs()?);
    let variables = [("BATON_OLD_PROGRAMS", programs.as_path())];
    test::ignored("compat::upgrade::", &variables)?;
    if release != latest()? {
        return Ok(());
    }
    test::ignored("compat::site_upgrade::", &variables)?;
    let modules = ["drain", "inventory", "vm"].map(|it| format!("test_ansible_{it}.py"));
    let mut arguments = Vec::from(modules);
    arguments.push(format!("-k=not ({})", BROKEN_CLIENT_TESTS.join(" or ")));
    terraform::test(&source(&release)?, &arguments)
}

/// Records the compatibility fixtures of the release.
pub fn record(args: &ReleaseArgs) -> anyhow::Result<()> {
    let release = args.release()?;
    let descriptors = fixture(&release)?.join("api.binpb");
    ensure!(
        !descriptors.exists(),
        "{release} is already recorded; to record it again, delete {}",
        descriptors.display()
    );
    let contracts = source(&release)?.join("proto/proto");
    let mut files = Vec::new();
    for entry in fs::read_dir(&contracts)? {
        files.push(entry?.file_name());
    }
    files.retain(|name| name.to_string_lossy().ends_with(".proto"));
    files.sort();
    let compiled = Command::new("protoc")
        .arg("-o")
        .arg(descriptors)
        .args(files)
        .current_dir(contracts)
        .status()
        .context("cannot run protoc; install protobuf-compiler")?;
    ensure!(compiled.success(), "protoc failed");
    let sizes = sizes::measure(&source(&release)?, &args.programs()?)?;
    fs::write(fixture(&release)?.join(sizes::FILE), sizes)?;
    test::ignored(
        "compat::record::",
        &[
            ("BATON_RELEASE", Path::new(&release)),
            ("BATON_OLD_PROGRAMS", &args.programs()?),
        ],
    )
}

impl ReleaseArgs {
    fn release(&self) -> anyhow::Result<String> {
        self.release.clone().map_or_else(latest, Ok)
    }

    fn programs(&self) -> anyhow::Result<PathBuf> {
        let Some(folder) = &self.old_programs else {
            return build_release(&self.release()?);
        };
        for program in PROGRAMS.map(|name| folder.join(name)) {
            ensure!(program.is_file(), "{} does not exist", program.display());
        }
        Ok(folder.canonicalize()?)
    }
}

/// The recorded releases, oldest first.
pub fn releases() -> anyhow::Result<Vec<String>> {
    let index = fs::read_to_string(build::root().join(RELEASES).join("index.txt"))?;
    let names = index
        .lines()
        .filter(|line| !line.is_empty() && !line.starts_with('#'));
    Ok(names.map(str::to_owned).collect())
}

/// The latest recorded release.
pub fn latest() -> anyhow::Result<String> {
    releases()?.pop().context("no release is listed")
}

/// The directory with a release's fixtures.
pub fn fixture(release: &str) -> anyhow::Result<PathBuf> {
    let fixture = build::root().join(RELEASES).join(release);
    ensure!(
        fixture.is_dir(),
        "{RELEASES}/{release} does not exist; see {RELEASES}/README.md"
    );
    Ok(fixture)
}

/// Checks out the release's source code, and returns its directory.
pub fn source(release: &str) -> anyhow::Result<PathBuf> {
    let folder = build::target_dir().join(format!("release-{release}"));
    if !folder.exists() {
        git::here()
            .checkout(release, &folder.display().to_string())
            .context("the release must be in this clone's history; run `git fetch --unshallow`")?;
    }
    Ok(folder)
}

/// Builds the release's .deb packages with its own xtask.
pub fn debs(release: &str, output: &Path) -> anyhow::Result<()> {
    let programs = build_release(release)?;
    build::run(
        cargo(release, "run")?
            .args("--package xtask -- package --dev --format deb --programs".split(' '))
            .arg(programs)
            .arg("--output")
            .arg(output),
    )
}

fn build_release(release: &str) -> anyhow::Result<PathBuf> {
    println!("building the programs of {release}");
    let programs = PROGRAMS.map(|name| format!("--bin={name}"));
    let built = build::run(cargo(release, "build")?.arg("--workspace").args(programs));
    built.with_context(|| format!("{release} does not build"))?;
    Ok(source(release)?.join("target/debug"))
}

fn cargo(release: &str, subcommand: &str) -> anyhow::Result<Command> {
    let (folder, mut command) = (source(release)?, build::cargo());
    command
        .args([subcommand, "--quiet", "--locked"])
        .env("CARGO_TARGET_DIR", folder.join("target"))
        .env("CARGO_PROFILE_DEV_DEBUG", "false")
        .env("CARGO_INCREMENTAL", "0")
        .env("RUSTC", build::root().join(RELEASES).join("lenient-rustc"))
        .current_dir(folder);
    Ok(command)
}
