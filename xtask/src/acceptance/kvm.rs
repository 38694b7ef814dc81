//! Prepares the package, the guest and the host for the KVM acceptance test, and runs its driver, `tests/acceptance/kvm`.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::Context;
use clap::Args;

use super::site;
use crate::guest::{self, pc};
use crate::{build, package};

/// Flags of `cargo xtask acceptance --kvm`.
#[derive(Args)]
pub struct KvmArgs {
    /// With --kvm: package the debug programs instead of a release build.
    #[arg(long, requires = "kvm", conflicts_with = "programs")]
    dev: bool,
    /// With --kvm: use an emulated host even if hardware KVM is available.
    #[arg(long, requires = "kvm")]
    emulated: bool,
    /// With --kvm: run only these steps, in this order. tests/acceptance/README.md lists them.
    #[arg(long, requires = "kvm", value_name = "STEP", value_delimiter = ',')]
    steps: Vec<String>,
}

/// Runs the test.
pub fn run(args: &KvmArgs, programs: Option<&Path>) -> anyhow::Result<()> {
    site::require_root()?;
    build::run(&mut Command::new(build::root().join(".ci/packages")))?;
    let directory = build::target_dir().join("acceptance-kvm");
    // Rejects an unknown step before the build.
    build::run(driver(&directory, &args.steps).arg("--check"))?;
    let _lock = site::claim(&directory)?;

    let tarball = package::tarball(args.dev, programs, &directory)?;
    build::run(
        Command::new("tar")
            .arg("-xf")
            .arg(tarball)
            .current_dir(&directory),
    )?;
    let cache = guest::cache();
    let image = pc::WORKER.folder(&cache)?.join("worker.qcow2");
    fs::copy(image, directory.join("worker.qcow2"))?;

    let mut driver = driver(&directory, &args.steps);
    if args.emulated || !has_hardware_kvm() {
        driver
            .arg("--emulated-host")
            .arg(pc::KVM_HOST.folder(&cache)?);
    }
    build::run(&mut driver)
        .with_context(|| format!("the test failed; its logs are in {}", directory.display()))
}

/// The driver is the first process of a PID namespace, so everything that it starts ends with it or with this process.
fn driver(directory: &Path, steps: &[String]) -> Command {
    let mut command = Command::new("setpriv");
    command
        .args(["--pdeathsig", "KILL"])
        .args(["unshare", "--net", "--pid", "--mount-proc", "--kill-child"])
        .args(["python3", "-uB"])
        .arg(build::root().join("tests/acceptance/kvm/main.py"))
        .arg(directory)
        .args(steps.iter().map(|step| format!("--step={step}")));
    command
}

/// Whether this host can run the test. A software KVM has /dev/kvm too, but cannot boot a stock kernel.
fn has_hardware_kvm() -> bool {
    let exists = |path: &str| Path::new(path).exists();
    let is_hardware = exists("/sys/module/kvm_intel") || exists("/sys/module/kvm_amd");
    let devices = ["/dev/kvm", "/dev/vhost-net", "/dev/userfaultfd"];
    is_hardware && !exists("/sys/module/kvm_pvm") && devices.into_iter().all(exists)
}
