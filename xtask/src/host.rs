//! Tests that need a whole host, which QEMU emulates: watchdog resets, and the packages under systemd. The scripts are in
//! `tests/hosts`.

use std::fs::{self, File};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};
use clap::{Args, ValueEnum};

use crate::build::{self, Profile};
use crate::guest;

/// Flags of `cargo xtask host`.
#[derive(Args)]
pub struct HostArgs {
    /// The suite to run.
    suite: Suite,
    /// Test the programs in this directory instead of building them.
    #[arg(long, value_name = "DIR")]
    programs: Option<PathBuf>,
}

#[derive(Clone, Copy, ValueEnum)]
enum Suite {
    /// Hang, kill and crash-loop clusterd, and time the host's reset.
    Watchdog,
    /// Install the packages, upgrade them, reboot, and remove them.
    Systemd,
}

/// A watchdog's kernel modules and QEMU devices.
type Hardware = (&'static str, &'static str);

const I6300ESB: Hardware = ("i6300esb", "i6300esb");
const IPMI: Hardware = (
    "ipmi_si ipmi_watchdog",
    "ipmi-bmc-sim,id=bmc isa-ipmi-kcs,bmc=bmc",
);

/// Each scenario of `watchdog.sh`, and how many seconds after its fault the host must be reset. A takeover waits 65 s.
const SCENARIOS: [(&str, Hardware, Option<RangeInclusive<u32>>); 8] = [
    ("healthy", I6300ESB, None),
    ("hang", I6300ESB, Some(45..=52)),
    ("kill", I6300ESB, Some(45..=52)),
    ("crash-loop", I6300ESB, Some(45..=52)),
    ("kill-holder", I6300ESB, Some(53..=61)),
    ("stop", I6300ESB, Some(53..=61)),
    ("ipmi", IPMI, Some(45..=52)),
    ("softdog", ("softdog", ""), None),
];

/// Runs one suite.
pub fn run(args: &HostArgs) -> anyhow::Result<()> {
    let programs = match &args.programs {
        Some(directory) => std::path::absolute(directory)?,
        None => build::programs(Profile::Dev, &build::PROGRAMS)?,
    };
    match args.suite {
        Suite::Watchdog => watchdog(&programs),
        Suite::Systemd => systemd(&programs),
    }
}

fn watchdog(programs: &Path) -> anyhow::Result<()> {
    let mut resets = Vec::new();
    for (name, (modules, devices), expected) in SCENARIOS {
        let mut command = Command::new(build::root().join(".ci/emulated"));
        command
            .arg(build::root().join("tests/hosts/watchdog.sh"))
            .arg(programs)
            .arg(name)
            .env("EMULATED_MODULES", modules)
            .env("EMULATED_DEVICES", devices);
        let console = console(&mut command, &format!("watchdog-{name}"))?;
        let Some(expected) = expected else {
            ensure!(console.contains("ended with 0."), "{name} failed");
            continue;
        };
        ensure!(
            !console.contains("ended with "),
            "{name}: the host was not reset"
        );
        let last = console
            .lines()
            .filter_map(|line| line.strip_prefix("alive ")?.parse::<u32>().ok())
            .max();
        let seconds = last.with_context(|| format!("{name}: the host stopped before the fault"))?;
        ensure!(
            expected.contains(&seconds),
            "{name}: reset after {seconds} s, expected {expected:?}"
        );
        resets.push(format!("{name} {seconds} s"));
    }
    println!("figure: reset after {}", resets.join(", "));
    Ok(())
}

fn systemd(programs: &Path) -> anyhow::Result<()> {
    let directory = tempfile::tempdir()?;
    for revision in ["1", "2"] {
        build::run(
            Command::new(std::env::current_exe()?)
                .args([
                    "package",
                    "--dev",
                    "--format",
                    "deb",
                    "--revision",
                    revision,
                    "--programs",
                ])
                .arg(programs)
                .arg("--output")
                .arg(directory.path().join("seed")),
        )?;
    }
    let mut command = Command::new(build::root().join("tests/hosts/systemd/boot.sh"));
    command
        .arg(guest::cloud_folder()?.join("cloud.qcow2"))
        .arg(directory.path());
    let console = console(&mut command, "systemd")?;
    let steps = ["install", "upgrade", "reboot", "removal"];
    for step in steps {
        ensure!(
            console.contains(&format!("passed: {step}")),
            "{step} failed"
        );
    }
    println!("figure: {} passed", steps.join(", "));
    Ok(())
}

/// Runs an emulated host until it stops, and returns its console output.
fn console(command: &mut Command, name: &str) -> anyhow::Result<String> {
    let log = build::target_dir().join(format!("host-{name}.log"));
    eprintln!("{name}: console in {}", log.display());
    // The exit status does not distinguish a reset from a failure.
    command.stdout(File::create(&log)?).status()?;
    Ok(String::from_utf8_lossy(&fs::read(&log)?).into_owned())
}
