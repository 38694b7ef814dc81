//! Runs the tests and accounts for those that were skipped.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::Stdio;

use anyhow::{Context, bail};
use clap::Args;

use crate::{build, edges, emulated, guest, layers, retries};

/// What a test prints when it needs something that is not there (`host_util::skip!`), with whatever behind it.
const SKIPPED: &str = "SKIPPED";
/// What a test measured, for whoever runs it: shown although it passed.
pub const FIGURE: &str = "figure: ";
/// What such a line names where KVM is missing.
const KVM: &str = "/dev/kvm";
/// Suites whose time is shown at the end.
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

/// The suites that attack: named so.
const ATTACKS: &str = "binary(attack) | test(trust::) | test(/tls/) | test(/confine/)";

/// Runs the suites that attack; as root nothing of them may be skipped.
pub fn attack() -> anyhow::Result<()> {
    run_some(&["-E", ATTACKS])
}

/// Runs what went wrong for operators of other clusters.
pub fn field() -> anyhow::Result<()> {
    // These have suites of their own, which build what they need first.
    let tests = "binary(field) & !test(cloud_image::) & !test(knfsd::) & !test(compat::)";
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
    let retried = retries::allowed()?;
    let programs = build::programs_and_tests()?;
    let nextest = build::cargo()
        .args(["nextest", "--version"])
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .status()
        .is_ok_and(|status| status.success());
    let mut command = build::cargo();
    if nextest {
        command.args(["nextest", "run", "--workspace", "--no-fail-fast"]);
        command.args([
            "--success-output",
            "immediate",
            "--failure-output",
            "immediate-final",
            "--color",
            "never",
        ]);
        if args.all {
            command.args(["--profile", "ci"]);
        }
        command.args(&args.args);
    } else {
        // One test at a time: the suites run whole clusters.
        command.args(["test", "--workspace", "--no-fail-fast"]);
        command
            .args(&args.args)
            .args(["--", "--nocapture", "--test-threads", "1"]);
    }
    command.env("BATON_PROGRAMS", &programs);
    if kvm.is_err() {
        command.env(build::USER_MODE, "1");
    }
    if args.all {
        command.env("BATON_TEST_ALL", "1");
        command.env("BATON_PC_GUEST", guest::pc_folder()?);
    }
    command.envs(variables.iter().copied());

    // Both streams into one pipe, so that a test's words stay under its name.
    let (reader, writer) = std::io::pipe().context("cannot make a pipe")?;
    command
        .stdout(writer.try_clone()?)
        .stderr(writer)
        .stdin(Stdio::null());
    let mut child = command.spawn().context("cannot start the test runner")?;
    drop(command);
    let log_path = build::target_dir().join("test.log");
    let mut log =
        File::create(&log_path).with_context(|| format!("cannot write {}", log_path.display()))?;
    let mut told = Told::default();
    let mut passing = false;
    for line in BufReader::new(reader).split(b'\n') {
        let line = String::from_utf8_lossy(&line?).into_owned();
        writeln!(log, "{line}")?;
        told.hear(&line);
        // A passed test's own output stays in the log; nextest's lines and failures are shown.
        if nextest {
            let word = line.split_whitespace().next().unwrap_or("");
            match word {
                "PASS" | "LEAK" => {
                    passing = true;
                    println!("{line}");
                    continue;
                }
                "FAIL" | "TRY" | "FLAKY" | "TIMEOUT" | "SIGABRT" | "SIGSEGV" | "SIGKILL"
                | "TERMINATING" | "ABORT" | "SLOW" => {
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
    let status = child.wait()?;
    println!("all output: {}", log_path.display());
    told.print();
    if !status.success() {
        bail!("tests failed");
    }
    if args.kvm_elsewhere {
        emulated::leave(&told.for_kvm)?;
    }
    if kvm.is_err() {
        told.excuse_kvm();
    }
    told.judge(args.all, &retried)
}

/// What is kept of the runner's output.
#[derive(Debug, Default)]
struct Told {
    /// What could not run.
    skipped: Vec<String>,
    /// Of that what needs KVM: the suite and the test.
    for_kvm: BTreeSet<(String, String)>,
    /// Whose words the next lines are.
    speaker: Option<(String, String)>,
    /// What passed at another try: the suite and the test.
    flaky: BTreeSet<(String, String)>,
    /// Seconds of each suite's tests together.
    seconds: BTreeMap<String, f64>,
}

impl Told {
    fn hear(&mut self, line: &str) {
        if let Some(at) = line.find(SKIPPED) {
            self.skipped.push(line[at..].to_owned());
            if line.contains(KVM) {
                self.for_kvm.extend(self.speaker.clone());
            }
        }
        self.flaky.extend(retries::flaky(line));
        if let Some((suite, test, seconds)) = retries::ended(line) {
            *self.seconds.entry(suite.clone()).or_default() += seconds;
            self.speaker = Some((suite, test));
        }
    }

    fn print(&self) {
        let mut slowest: Vec<(&String, f64)> =
            self.seconds.iter().map(|(suite, s)| (suite, *s)).collect();
        slowest.sort_by(|a, b| b.1.total_cmp(&a.1));
        for (suite, seconds) in slowest.iter().take(SLOWEST_SHOWN) {
            println!("{seconds:8.0} s  {suite}");
        }
        for (suite, test) in &self.flaky {
            println!("  FLAKY {suite} {test}");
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

    /// Fails where nothing may be skipped and something was, and where a test passed at another try that has none.
    fn judge(&self, all: bool, retried: &BTreeMap<String, String>) -> anyhow::Result<()> {
        if all && !self.skipped.is_empty() {
            bail!("with --all nothing may be skipped: install what the lines above name");
        }
        let wrong = self
            .flaky
            .iter()
            .find(|(suite, _)| !retried.contains_key(suite));
        if let Some((suite, test)) = wrong {
            bail!("{suite} {test} passed at another try only, and {suite} has none: it failed");
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn told(lines: &[&str]) -> Told {
        let mut told = Told::default();
        lines.iter().for_each(|line| told.hear(line));
        told
    }

    #[test]
    fn whatever_says_that_it_was_skipped_is_accounted_for() {
        for line in ["SKIPPED one: no disk", "    SKIPPED: no disk", "x SKIPPED"] {
            let told = told(&[line]);
            assert_eq!(told.skipped.len(), 1, "{line}");
            assert!(told.judge(true, &BTreeMap::new()).is_err(), "{line}");
            assert!(told.judge(false, &BTreeMap::new()).is_ok(), "{line}");
        }
        let none = told(&["     Summary [  1.0s] 9 tests run: 9 passed, 3 skipped"]);
        assert!(none.judge(true, &BTreeMap::new()).is_ok());
    }

    #[test]
    fn tests_that_need_kvm_are_listed_with_a_remedy_and_do_not_fail_the_run() {
        let one = [
            "        PASS [   0.010s] (7/9) vmm::guest it_checks",
            "SKIPPED it checks: /dev/kvm cannot be opened (x)",
        ];
        let mut known = told(&one);
        let report = known.skip_report();
        assert!(report.contains("it checks") && report.contains("xtask emulated kvm"));
        known.excuse_kvm();
        let left = known.for_kvm.clone();
        assert_eq!(
            Vec::from_iter(left),
            [("vmm::guest".into(), "it_checks".into())]
        );
        assert!(known.judge(true, &BTreeMap::new()).is_ok());
        let mut both = told(&[one[0], one[1], "SKIPPED b: no root"]);
        both.excuse_kvm();
        assert!(both.judge(true, &BTreeMap::new()).is_err());
    }

    #[test]
    fn a_flaky_test_fails_unless_its_suite_is_named() {
        let told = told(&[
            "  TRY 1 FAIL [   3.000s] (─────) tests::balance it_moves",
            "  TRY 2 PASS [   2.000s] (7/9) tests::balance it_moves",
            "   FLAKY 2/2 [   2.000s] (7/9) tests::balance it_moves",
        ]);
        assert_eq!(told.seconds["tests::balance"], 5.0);
        assert!(told.judge(true, &BTreeMap::new()).is_err());
        let named = BTreeMap::from([("tests::balance".to_owned(), "why".to_owned())]);
        assert!(told.judge(true, &named).is_ok());
    }
}
