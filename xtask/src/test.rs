//! Runs the tests and accounts for those that were skipped.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, bail};
use clap::Args;

use crate::retries::{self, Results, StatusLine, TestId};
use crate::san::{self, Trial};
use crate::{build, edges, emulated, guest, layers};

/// Marks the line that `host_util::skip!` prints when a test lacks a prerequisite.
const SKIPPED: &str = "SKIPPED";
/// Marks a measurement, which is shown even if its test passes.
pub const FIGURE: &str = "figure: ";
/// Appears in the reason of a test that was skipped for lack of KVM.
const KVM: &str = "/dev/kvm";
/// The number of test binaries whose time is shown at the end.
const SLOWEST_SHOWN: usize = 12;

/// Flags of `cargo xtask test`.
#[derive(Args)]
pub struct TestArgs {
    /// Also run what needs root and installed packages; then only tests that need a missing /dev/kvm may be skipped.
    #[arg(long)]
    all: bool,
    /// Record the tests that were skipped for lack of /dev/kvm, for `cargo xtask emulated sample` or `left`.
    #[arg(long)]
    kvm_elsewhere: bool,
    /// Given to the test runner, for example a filter.
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    args: Vec<String>,
}

/// The nextest filter for the security tests.
const ATTACKS: &str = "test(/^attack::/) | test(trust::) | test(certificates::) | test(uid_range::) | test(/tls/) | test(/confine/)";

/// Runs the security tests. As root, none may be skipped.
pub fn attack() -> anyhow::Result<()> {
    run_some(&["-E", ATTACKS])
}

/// Runs the storage conformance suite on one kind of volume, or on all.
pub fn fence(kind: Option<&str>) -> anyhow::Result<()> {
    let kind = kind.unwrap_or_default();
    run_some(&[
        "-E",
        &format!("binary(broker) & test(/^conformance::(.*::)?{kind}[a-z_]*$/)"),
    ])?;
    match kind {
        "nfs" | "smb" | "rbd" | "dir" => Ok(()),
        _ if !is_root() => {
            println!("{SKIPPED}: the SCSI targets need root");
            Ok(())
        }
        "dev" => san::run(&[Trial::FenceDev]),
        "lun" => san::run(&[Trial::Sample, Trial::FenceLun]),
        _ => san::run(&[Trial::Sample, Trial::FenceLun, Trial::FenceDev]),
    }
}

/// Runs the operator scenarios, including the slow ones.
pub fn field() -> anyhow::Result<()> {
    // These have suites of their own.
    let tests = "binary(field) & !test(/^(cloud_image|knfsd|compat|network_faults|qemu|readme|sessions)::/)";
    run_some(&["--run-ignored", "all", "-E", tests])
}

/// Runs the ignored tests that match a nextest filter, with these environment variables.
pub fn ignored(filter: &str, variables: &[(&str, &Path)]) -> anyhow::Result<()> {
    run_with(
        &TestArgs {
            all: is_root(),
            kvm_elsewhere: false,
            args: ["--run-ignored", "only", "-E", filter]
                .map(Into::into)
                .into(),
        },
        variables,
    )
}

fn is_root() -> bool {
    std::fs::metadata("/proc/self").is_ok_and(|own| {
        use std::os::unix::fs::MetadataExt;
        own.uid() == 0
    })
}

fn run_some(args: &[&str]) -> anyhow::Result<()> {
    run(&TestArgs {
        all: is_root(),
        kvm_elsewhere: false,
        args: args.iter().map(|&arg| arg.into()).collect(),
    })
}

/// Builds the programs and runs every test.
pub fn run(args: &TestArgs) -> anyhow::Result<()> {
    run_with(args, &[])
}

fn run_with(args: &TestArgs, variables: &[(&str, &Path)]) -> anyhow::Result<()> {
    let kvm = build::kvm();
    if let Err(why) = &kvm {
        println!(
            "{why}\nTest guests run in user mode and QEMU guests under TCG. Tests that need KVM are skipped."
        );
    }
    layers::run()?;
    edges::run()?;
    let programs = build::programs_and_tests()?;
    let nextest = build::cargo()
        .args(["nextest", "--version"])
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .status()
        .is_ok_and(|status| status.success());
    let command = |selection: &[String]| {
        let mut command = runner(nextest, selection);
        command.env("BATON_PROGRAMS", &programs);
        if kvm.is_err() {
            command.env(build::USER_MODE, "1");
        }
        if args.all {
            command.env("BATON_TEST_ALL", "1");
            command.env("BATON_PC_GUEST", guest::pc_folder()?);
            command.env("BATON_SSH_GUEST", guest::ssh_folder()?);
        }
        command.envs(variables.iter().copied());
        anyhow::Ok(command)
    };

    let mut report = execute(command(&args.args)?, nextest, "test.log")?;
    if !report.succeeded {
        let failed = report.results.retryable().context("tests failed")?;
        println!("Every failed test had an unprovoked lease loss. Repeating these tests once.");
        let filter = retries::filter(failed);
        let selection = ["--run-ignored", "all", "-E", &filter].map(String::from);
        let retry = execute(command(&selection)?, nextest, "test-retry.log")?;
        for (binary, test) in failed {
            println!("  RETRIED {binary} {test}");
        }
        if !retry.succeeded || !retry.results.all_passed(failed) {
            bail!("tests failed again");
        }
        report.skipped.extend(retry.skipped);
        report.for_kvm.extend(retry.for_kvm);
    }
    if args.kvm_elsewhere {
        emulated::leave(&report.for_kvm)?;
    }
    if kvm.is_err() {
        report.excuse_kvm();
    }
    report.check_skips(args.all)
}

fn runner(nextest: bool, selection: &[String]) -> Command {
    let mut command = build::cargo();
    if nextest {
        command
            .args(["nextest", "run", "--workspace", "--no-fail-fast"])
            .args(["--retries", "0", "--color", "never"])
            .args(["--success-output", "immediate"])
            .args(["--failure-output", "immediate-final"])
            .args(selection);
    } else {
        // One test at a time, because many of them run whole clusters.
        command
            .args(["test", "--workspace", "--no-fail-fast"])
            .args(selection)
            .args(["--", "--nocapture", "--test-threads", "1"]);
    }
    command
}

/// Runs the tests, prints their results, and saves all output as `log_name` in the target directory.
fn execute(mut command: Command, nextest: bool, log_name: &str) -> anyhow::Result<Report> {
    // Both streams share one pipe, so that a test's output stays under its name.
    let (reader, writer) = std::io::pipe().context("cannot make a pipe")?;
    command
        .stdout(writer.try_clone()?)
        .stderr(writer)
        .stdin(Stdio::null());
    let mut child = command.spawn().context("cannot start the test runner")?;
    drop(command);
    let log_path = build::target_dir().join(log_name);
    let mut log =
        File::create(&log_path).with_context(|| format!("cannot write {}", log_path.display()))?;
    let mut report = Report::default();
    let mut passing = false;
    for line in BufReader::new(reader).split(b'\n') {
        let line = String::from_utf8_lossy(&line?).into_owned();
        writeln!(log, "{line}")?;
        report.read_line(&line);
        // A passed test's own output stays in the log; nextest's lines and failures are shown.
        if nextest {
            let word = line.split_whitespace().next().unwrap_or("");
            match word {
                "PASS" | "LEAK" => {
                    passing = true;
                    println!("{line}");
                    continue;
                }
                "FAIL" | "TIMEOUT" | "SIGABRT" | "SIGSEGV" | "SIGKILL" | "TERMINATING"
                | "ABORT" | "SLOW" => {
                    passing = false;
                }
                _ if word.starts_with("────") && !line.contains("STD") => passing = false,
                _ => {}
            }
        }
        match line.find(SKIPPED) {
            Some(at) => println!("    {}", &line[at..]),
            None if !passing || line.contains(FIGURE) => println!("{line}"),
            None => {}
        }
    }
    report.succeeded = child.wait()?.success();
    println!("all output: {}", log_path.display());
    report.print();
    Ok(report)
}

/// A summary of the test runner's output.
#[derive(Debug, Default)]
struct Report {
    skipped: Vec<String>,
    /// The skipped tests that need KVM.
    for_kvm: BTreeSet<TestId>,
    /// The test whose output follows.
    current: Option<TestId>,
    results: Results,
    succeeded: bool,
    /// Total test time per binary.
    seconds: BTreeMap<String, f64>,
}

impl Report {
    fn read_line(&mut self, line: &str) {
        if let Some(at) = line.find(SKIPPED) {
            self.skipped.push(line[at..].to_owned());
            if line.contains(KVM) {
                self.for_kvm.extend(self.current.clone());
            }
        }
        self.results.read_line(line);
        if let Some(StatusLine { seconds, test, .. }) = StatusLine::parse(line) {
            *self.seconds.entry(test.0.clone()).or_default() += seconds;
            self.current = Some(test);
        }
    }

    fn print(&self) {
        let mut slowest: Vec<(&String, f64)> =
            self.seconds.iter().map(|(suite, s)| (suite, *s)).collect();
        slowest.sort_by(|a, b| b.1.total_cmp(&a.1));
        for (suite, seconds) in slowest.iter().take(SLOWEST_SHOWN) {
            println!("{seconds:8.0} s  {suite}");
        }
        print!("{}", self.skip_report());
    }

    /// Lists the skipped tests and how to run them.
    fn skip_report(&self) -> String {
        let (kvm, others): (Vec<&str>, Vec<&str>) = self
            .skipped
            .iter()
            .map(String::as_str)
            .partition(|why| why.contains(KVM));
        let mut report = String::new();
        for (lines, remedy) in [
            (
                kvm,
                "use a host with /dev/kvm, or as root on Debian: cargo xtask emulated kvm",
            ),
            (
                others,
                "as root on Debian: .ci/packages && cargo xtask test --all",
            ),
        ] {
            if !lines.is_empty() {
                report += &format!(
                    "{} skipped:\n  {}\nTo run these, {remedy}\n",
                    lines.len(),
                    lines.join("\n  ")
                );
            }
        }
        report
    }

    /// On a host without KVM, tests that need it do not fail the run.
    fn excuse_kvm(&mut self) {
        self.skipped.retain(|why| !why.contains(KVM));
    }

    /// With `--all`, fails if any test was skipped.
    fn check_skips(&self, all: bool) -> anyhow::Result<()> {
        if all && !self.skipped.is_empty() {
            bail!("with --all nothing may be skipped: install what the lines above name");
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(lines: &[&str]) -> Report {
        let mut report = Report::default();
        lines.iter().for_each(|line| report.read_line(line));
        report
    }

    #[test]
    fn every_skip_is_counted() {
        for line in ["SKIPPED one: no disk", "    SKIPPED: no disk", "x SKIPPED"] {
            let report = read(&[line]);
            assert_eq!(report.skipped.len(), 1, "{line}");
            assert!(report.check_skips(true).is_err(), "{line}");
            assert!(report.check_skips(false).is_ok(), "{line}");
        }
        let none = read(&["     Summary [  1.0s] 9 tests run: 9 passed, 3 skipped"]);
        assert!(none.check_skips(true).is_ok());
    }

    #[test]
    fn kvm_skips_are_listed_and_excused() {
        let one = [
            "        PASS [   0.010s] (7/9) vmm::guest it_checks",
            "SKIPPED it checks: /dev/kvm cannot be opened (x)",
        ];
        let mut known = read(&one);
        let report = known.skip_report();
        assert!(report.contains("it checks") && report.contains("xtask emulated kvm"));
        known.excuse_kvm();
        let left = known.for_kvm.clone();
        assert_eq!(
            Vec::from_iter(left),
            [("vmm::guest".into(), "it_checks".into())]
        );
        assert!(known.check_skips(true).is_ok());
        let mut both = read(&[one[0], one[1], "SKIPPED b: no root"]);
        both.excuse_kvm();
        assert!(both.check_skips(true).is_err());
    }
}
