//! Selects tests, runs them and sums up their results.

pub mod compiled;
mod runner;
mod space;
pub mod transcript;

use std::ffi::OsString;
use std::num::NonZeroUsize;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{bail, ensure};
use clap::Args;

use self::compiled::Test;
use self::runner::{Outcome, Runner};
use crate::san::{self, Trial};
use crate::suites::{self, QUICK, Suite};
use crate::{build, edges, guest, layers};

/// Appears in the reason of a test that was skipped for lack of KVM.
const KVM: &str = "/dev/kvm";
/// Many quick tests wait for I/O or timers, so two share each CPU.
const JOBS_PER_CPU: usize = 2;
/// Limits the memory and the disk traffic of the clusters on a large machine.
const JOBS_MAX: usize = 12;
/// These limits only end a test that hangs.
const TIMEOUT: Duration = Duration::from_secs(15 * 60);
const LONG_TIMEOUT: Duration = Duration::from_secs(45 * 60);

/// Flags of `cargo xtask test`.
#[derive(Args, Default)]
pub struct TestArgs {
    /// Run the tests whose names contain one of these, in any tier [default: the quick tier].
    filters: Vec<String>,
    /// Run the tests of a suite, such as `cluster`; `.ci/long` lists the long ones. Needs root and `.ci/packages`.
    #[arg(long, value_name = "NAME")]
    suite: Option<String>,
    /// Also run what needs root and installed packages. Without a filter, run every test that is not ignored.
    #[arg(long)]
    all: bool,
    /// Also run the ignored tests that match a filter.
    #[arg(long, requires = "filters")]
    ignored: bool,
    /// Fail if a test is skipped for any reason but a missing /dev/kvm. --all and --suite imply this.
    #[arg(long)]
    no_skips: bool,
    /// Run this many tests at once [default: one for each CPU, or two in the quick tier].
    #[arg(long, short)]
    jobs: Option<NonZeroUsize>,
    /// Has no effect.
    #[arg(long, hide = true)]
    kvm_elsewhere: bool,
}

/// Builds the programs and runs the selected tests.
pub fn run(args: &TestArgs) -> anyhow::Result<()> {
    run_with(args, &[])
}

/// Runs the security tests.
pub fn attack() -> anyhow::Result<()> {
    let filters = [
        "::attack::",
        "trust::",
        "certificates::",
        "uid_range::",
        "tls",
        "confine",
    ];
    run(&filtered(&filters))
}

/// Runs the storage conformance suite on one kind of volume, or on all.
pub fn fence(kind: Option<&str>) -> anyhow::Result<()> {
    let kind = kind.unwrap_or_default();
    let modules = ["", "sessions::", "luns::"];
    run(&filtered(&modules.map(|module| {
        format!("broker::conformance::{module}{kind}")
    })))?;
    match kind {
        "nfs" | "smb" | "rbd" | "dir" => Ok(()),
        _ if !is_root() => {
            println!("SKIPPED: the SCSI targets need root");
            Ok(())
        }
        "dev" => san::run(&[Trial::FenceDev]),
        "lun" => san::run(&[Trial::Sample, Trial::FenceLun]),
        _ => san::run(&[Trial::Sample, Trial::FenceLun, Trial::FenceDev]),
    }
}

/// Runs the operator scenarios that are too slow for CI.
pub fn field() -> anyhow::Result<()> {
    run(&TestArgs {
        suite: Some("field".into()),
        ..TestArgs::default()
    })
}

/// Runs an ignored test with these environment variables.
pub fn ignored(filter: &str, variables: &[(&'static str, &Path)]) -> anyhow::Result<()> {
    let args = TestArgs {
        ignored: true,
        ..filtered(&[filter])
    };
    run_with(&args, variables)
}

/// Selects tests by name. As root, none may be skipped.
fn filtered(filters: &[impl ToString]) -> TestArgs {
    TestArgs {
        filters: filters.iter().map(ToString::to_string).collect(),
        all: is_root(),
        ..TestArgs::default()
    }
}

fn is_root() -> bool {
    use std::os::unix::fs::MetadataExt;
    std::fs::metadata("/proc/self").is_ok_and(|own| own.uid() == 0)
}

fn run_with(args: &TestArgs, variables: &[(&'static str, &Path)]) -> anyhow::Result<()> {
    let suite = args.suite.as_deref().map(suites::named).transpose()?;
    layers::run()?;
    edges::run()?;
    let tests = compiled::all()?;
    // A filter must work on a new test that has no suite yet.
    if args.filters.is_empty() {
        suites::check(&tests)?;
    }
    let mut selected: Vec<&Test> = tests.iter().filter(|it| args.selects(suite, it)).collect();
    ensure!(
        !selected.is_empty(),
        "no test matches; an ignored test also needs --ignored"
    );
    // Whole clusters take longest, so they start first.
    selected.sort_by_key(|test| !test.is_end_to_end());

    let mut runner = args.runner(suite)?;
    let variables = variables.iter().map(|(name, path)| (*name, path.into()));
    runner.variables.extend(variables);
    build::write_back();
    let began = Instant::now();
    let outcomes = runner.run(&selected)?;
    print_summary(&outcomes, began.elapsed());
    let skips = match suite {
        Some(suite) if suite.is_long() => Skips::None,
        _ if args.no_skips || args.needs_root() => Skips::ForKvm,
        _ => Skips::Any,
    };
    judge(outcomes.iter().map(|(_, outcome)| outcome), skips).inspect_err(|_| {
        if let Some(shortage) = space::shortage() {
            println!("{shortage}");
        }
    })
}

impl TestArgs {
    fn selects(&self, suite: Option<&Suite>, test: &Test) -> bool {
        let is_named = self.filters.iter().any(|part| test.name.contains(part));
        match suite {
            Some(suite) => suite.selects(test) && (is_named || self.filters.is_empty()),
            None if !self.filters.is_empty() => is_named && (self.ignored || !test.is_ignored),
            None if self.all => !test.is_ignored,
            None => QUICK.selects(test),
        }
    }

    fn needs_root(&self) -> bool {
        self.all || self.suite.is_some()
    }

    fn runner(&self, suite: Option<&Suite>) -> anyhow::Result<Runner> {
        let mut variables: Vec<(&str, OsString)> = vec![
            ("BATON_PROGRAMS", build::tested_programs()?.into()),
            ("BATON_TEST_RUNNER", "1".into()),
            (
                compiled::LIBRARY_PATH,
                compiled::standard_libraries()?.into(),
            ),
        ];
        // `.ci/long` passes a new seed.
        if std::env::var_os(PROPERTY_SEED).is_none() {
            variables.push((PROPERTY_SEED, "1".into()));
        }
        if let Err(why) = build::kvm() {
            println!("{why}\nTest guests run in user mode, and QEMU guests under TCG.");
            variables.push((build::USER_MODE, "1".into()));
        }
        if self.needs_root() {
            variables.push(("BATON_TEST_ALL", "1".into()));
            variables.push(("BATON_PC_GUEST", guest::pc_folder()?.into()));
            variables.push(("BATON_SSH_GUEST", guest::ssh_folder()?.into()));
        }
        let is_long = suite.is_some_and(Suite::is_long);
        if is_long {
            variables.push(("BATON_TIER", "long".into()));
        }
        let cpus = std::thread::available_parallelism().map_or(1, usize::from);
        // The quick tier must also pass on a busy host, and has enough unit tests to run beside its few clusters.
        let is_quick = !self.needs_root() && self.filters.is_empty();
        // Most other tests run a cluster. All guests share one control group, which under cgroup v1 may weigh no more
        // than one thread of a daemon, so more clusters than CPUs starve them.
        let jobs = if is_quick { cpus * JOBS_PER_CPU } else { cpus };
        let jobs = self.jobs.map_or(jobs.min(JOBS_MAX), usize::from);
        Ok(Runner {
            jobs,
            clusters: if is_quick { cpus.div_ceil(2) } else { jobs },
            timeout: if is_long || self.ignored {
                LONG_TIMEOUT
            } else {
                TIMEOUT
            },
            variables,
            logs: build::target_dir().join("test-logs"),
            print: |line| println!("{line}"),
        })
    }
}

/// The variable from which proptest takes its seed.
pub const PROPERTY_SEED: &str = "PROPTEST_RNG_SEED";

fn print_summary(outcomes: &[(&Test, Outcome)], took: Duration) {
    let (mut skipped, mut failed) = (Vec::new(), Vec::new());
    for (test, outcome) in outcomes {
        match outcome {
            Outcome::Passed => {}
            Outcome::Skipped { reason } => skipped.push(format!("{}: {reason}", test.name)),
            Outcome::Failed { log } => failed.push(format!("{}: {}", test.name, log.display())),
        }
    }
    let passed = outcomes.len() - skipped.len() - failed.len();
    let seconds = took.as_secs();
    println!(
        "\n{passed} passed, {} skipped, {} failed ({seconds} s)",
        skipped.len(),
        failed.len()
    );
    let (for_kvm, others) = skipped.into_iter().partition(|line| line.contains(KVM));
    for (title, lines) in [
        (
            "Skipped; without /dev/kvm, run these as root on Debian with: .ci/long kvm",
            for_kvm,
        ),
        (
            "Skipped; run these as root on Debian with: .ci/packages --long && cargo xtask test --all NAME",
            others,
        ),
        ("Failed:", failed),
    ] {
        if !lines.is_empty() {
            println!("{title}\n  {}", lines.join("\n  "));
        }
    }
}

/// The skips that do not fail a run. They never count as passes.
#[derive(Clone, Copy)]
enum Skips {
    Any,
    ForKvm,
    None,
}

fn judge<'a>(outcomes: impl Iterator<Item = &'a Outcome>, allowed: Skips) -> anyhow::Result<()> {
    let mut is_complete = true;
    for outcome in outcomes {
        match (outcome, allowed) {
            (Outcome::Failed { .. }, _) => bail!("tests failed"),
            (Outcome::Passed, _) | (Outcome::Skipped { .. }, Skips::Any) => {}
            (Outcome::Skipped { reason }, Skips::ForKvm) => is_complete &= reason.contains(KVM),
            (Outcome::Skipped { .. }, Skips::None) => is_complete = false,
        }
    }
    ensure!(
        is_complete,
        "this run allows no skips; provide what the skipped tests need"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_tier_accepts_only_its_skips() {
        let skipped = |reason: &str| Outcome::Skipped {
            reason: reason.into(),
        };
        for (outcome, accepted) in [
            (Outcome::Passed, [true, true, true]),
            (skipped("/dev/kvm cannot be opened"), [true, true, false]),
            (skipped("needs root"), [true, false, false]),
            (Outcome::Failed { log: "log".into() }, [false, false, false]),
        ] {
            let accepts = |skips| judge([&outcome, &Outcome::Passed].into_iter(), skips).is_ok();
            let found = [Skips::Any, Skips::ForKvm, Skips::None].map(accepts);
            assert_eq!(found, accepted, "{outcome:?}");
        }
    }
}
