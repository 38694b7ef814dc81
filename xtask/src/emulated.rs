//! Runs KVM tests without /dev/kvm, in emulated AMD-V hosts with Debian's kernel.
//!
//! `cargo xtask test --kvm-elsewhere` lists the skipped tests in `target/left-for-kvm.json`, and `cargo xtask emulated
//! left` distributes them over one emulated host per CPU.
//!
//! An emulated host counts time in instructions (see `.ci/emulated`). One of its seconds takes 10 to 30 real ones, but
//! no lease expires because of that, so the tests run unchanged.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, bail, ensure};
use clap::Args;

use crate::{build, guest};

/// Flags of `cargo xtask emulated`.
#[derive(Args)]
pub struct EmulatedArgs {
    /// The tests to run: `left` (default), which the last `cargo xtask test --kvm-elsewhere` skipped; `sample`, a short
    /// run if it skipped any; `kvm`, all suites that need KVM; `machine` (minutes), `lifecycle`, `isolation`, `field`,
    /// `attack` or `kernel-tls`.
    part: Option<String>,
}

/// Tests of one suite.
#[derive(Clone, Debug)]
pub struct Selection {
    /// A test binary, or one of its modules as `binary::module`.
    suite: String,
    /// Substrings of the test names to run. Empty selects all tests.
    only: Vec<String>,
    /// The measured duration in minutes, for load balancing.
    cost: u32,
}

impl Selection {
    fn binary(&self) -> &str {
        self.suite.split("::").next().unwrap_or_default()
    }

    /// Returns the name filters for the test binary.
    fn filters(&self) -> Vec<String> {
        match self.suite.split_once("::") {
            Some((_, module)) if self.only.is_empty() => vec![format!("{module}::")],
            _ => self.only.clone(),
        }
    }
}

fn all(suite: &str, cost: u32) -> Selection {
    some(suite, &[], cost)
}

pub fn some(suite: &str, only: &[&str], cost: u32) -> Selection {
    Selection {
        suite: suite.into(),
        only: only.iter().map(|&name| name.into()).collect(),
        cost,
    }
}

/// The part with the tests that an earlier run skipped.
const LEFT: &str = "left";

/// The part that migrates with kernel TLS, and the Debian suite whose kernel can replace that protocol's keys.
const KERNEL_TLS: &str = "kernel-tls";
const KERNEL_TLS_SUITE: &str = "trixie-backports";

/// Returns the tests of a part. Tests without guests are omitted, because they need no emulated host.
fn part(name: &str) -> anyhow::Result<Vec<Selection>> {
    Ok(match name {
        LEFT => left()?,
        "sample" if left()?.is_empty() => Vec::new(),
        "sample" => vec![
            all("monitor::machine", 1),
            some("monitor", &["working_guest_moves"], 2),
        ],
        "kvm" => COSTS.map(|(suite, cost)| all(suite, cost)).into(),
        // The quickest check that a monitor runs on this kernel.
        "machine" => vec![
            all("monitor::machine", 2),
            all("monitor::channels", 1),
            all("monitor::confinement", 1),
            all("monitor::storage", 1),
            some("monitor::taps", &["vlan"], 1),
        ],
        "lifecycle" => vec![
            some("cluster::lifecycle", &["back_and_forth"], 9),
            some("cluster::lifecycle", &["drain_empties"], 9),
            some("cluster::lifecycle", &["killed_daemon"], 6),
            some("cluster::lifecycle", &["planned_absence"], 6),
            some("cluster::lifecycle", &["short_isolation"], 6),
            some("cluster::lifecycle", &["dead_leader", "dead_follower"], 14),
            some("cluster::absence", &["second_copy"], 8),
            some("node", &["vms::"], 9),
        ],
        "isolation" => vec![
            all("cluster::isolation", 24),
            some("cluster::balance", &["dry_run", "without_failback"], 16),
            some(
                "cluster::balance",
                &["respects_capacity", "automatic_mode"],
                16,
            ),
        ],
        "field" => vec![
            some("field", &["guests::"], 25),
            some(
                "field",
                &[
                    "sole_survivor_runs",
                    "restored_cluster_runs",
                    "scan_recovers",
                    "successor_runs",
                ],
                26,
            ),
            some(
                "field",
                &[
                    "hung_storage",
                    "deletion_outlasts",
                    "power_cut",
                    "full_volume",
                ],
                30,
            ),
        ],
        "attack" => vec![
            some(
                "cluster::attack",
                &["is_tls_13", "no_secret", "stolen_disk"],
                20,
            ),
            some("cluster::bad_input", &["bad_input::invalid_"], 6),
            all("cluster::garbage", 6),
            some("cluster::bad_volumes", &["loses_nothing"], 8),
            some(
                "cluster::observability",
                &["one_trace", "collector", "metrics_reflect"],
                16,
            ),
        ],
        KERNEL_TLS => vec![
            some("migration_core", &["tls::tests::"], 1),
            some("migration", &["lanes::lanes_cross_tls"], 1),
            some("monitor", &["working_guest_moves"], 2),
        ],
        other => bail!(
            "unknown part {other:?}; expected one of left, sample, kvm, machine, lifecycle, isolation, field, attack, kernel-tls"
        ),
    })
}

/// The durations in minutes of the suites that need KVM. Others are estimated from their number of tests.
const COSTS: [(&str, u32); 5] = [
    ("monitor::guest", 5),
    ("monitor::linux", 10),
    ("cluster::linux_guest", 7),
    ("monitor::machine", 1),
    ("cluster::network", 13),
];

/// Suites that boot Linux.
const BOOT_LINUX: [&str; 3] = ["monitor::linux", "cluster::linux_guest", "cluster::network"];

/// The file that lists the tests skipped for lack of KVM.
fn left_path() -> PathBuf {
    build::target_dir().join("left-for-kvm.json")
}

/// Records the skipped tests, as suite and name, for [`run`].
pub fn leave(tests: &BTreeSet<(String, String)>) -> anyhow::Result<()> {
    let path = left_path();
    fs::write(&path, serde_json::to_vec_pretty(tests)?)
        .with_context(|| format!("cannot write {}", path.display()))
}

/// Returns the skipped tests. If there are any, adds monitor tests, whose guests have run only in user mode.
fn left() -> anyhow::Result<Vec<Selection>> {
    let path = left_path();
    let text = fs::read(&path).with_context(|| {
        format!(
            "cannot read {}: run cargo xtask test --all --kvm-elsewhere first",
            path.display()
        )
    })?;
    let tests: BTreeSet<(String, String)> = serde_json::from_slice(&text)?;
    let mut trials = by_suite(tests);
    if !trials.is_empty() {
        trials.push(some("monitor", &["working_guest_moves", "lapsed_lease"], 2));
    }
    Ok(trials)
}

fn by_suite(tests: BTreeSet<(String, String)>) -> Vec<Selection> {
    let mut suites: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (id, test) in tests {
        let binary = id.rsplit("::").next().unwrap_or(&id);
        let suite = match test.split_once("::") {
            Some((module, _)) => format!("{binary}::{module}"),
            None => binary.to_owned(),
        };
        suites.entry(suite).or_default().push(test);
    }
    let cost = |suite: &str, tests: usize| {
        let known = COSTS.iter().find(|(name, _)| *name == suite);
        known.map_or(3 * tests as u32, |(_, cost)| *cost)
    };
    suites
        .into_iter()
        .map(|(suite, only)| Selection {
            cost: cost(&suite, only.len()),
            suite,
            only,
        })
        .collect()
}

/// Returns the script that runs the tests in an emulated host. It reads the programs into the page cache first, because
/// emulated time jumps during disk waits.
fn script(programs: &Path, trials: &[(&Selection, PathBuf)]) -> String {
    let mut lines = vec![
        "failed=0".to_owned(),
        format!(
            "cat {0}/clusterctl {0}/clusterd {0}/storage-broker {0}/vmm >/dev/null",
            programs.display()
        ),
    ];
    for (trial, program) in trials {
        let program = program.display();
        // Ignored tests run only if they are selected by name.
        let ignored = if trial.only.is_empty() {
            ""
        } else {
            "--include-ignored"
        };
        lines.push(format!("cat {program} >/dev/null"));
        let run = format!(
            "{program} --test-threads=1 --color=never --show-output {ignored} {}",
            trial.filters().join(" ")
        );
        lines.push(format!("{run} || failed=1"));
    }
    lines.push("exit $failed".to_owned());
    lines.join("\n")
}

/// Assigns the tests, longest first, each to the least loaded host.
fn shares(trials: &[Selection], machines: usize) -> Vec<Vec<&Selection>> {
    let mut sorted: Vec<&Selection> = trials.iter().collect();
    sorted.sort_by_key(|trial| std::cmp::Reverse(trial.cost));
    let mut shares = vec![(0, Vec::new()); machines.clamp(1, trials.len().max(1))];
    for trial in sorted {
        if let Some((cost, share)) = shares.iter_mut().min_by_key(|(cost, _)| *cost) {
            *cost += trial.cost;
            share.push(trial);
        }
    }
    shares.into_iter().map(|(_, share)| share).collect()
}

/// The test results of one emulated host.
#[derive(Debug, Default, PartialEq)]
struct TestResults {
    passed: BTreeSet<String>,
    failed: BTreeSet<String>,
    skipped: Vec<String>,
    /// The current test. Its output appears between its name and its result.
    running: Option<String>,
}

impl TestResults {
    /// Parses a line, and returns a summary if it ends a test.
    fn parse_line(&mut self, line: &str) -> Option<String> {
        if let Some(at) = line.find("SKIPPED") {
            self.skipped.push(line[at..].to_owned());
        }
        let mut end = line;
        if let Some((name, rest)) = line
            .strip_prefix("test ")
            .and_then(|rest| rest.split_once(" ... "))
        {
            self.running = Some(name.to_owned());
            end = rest;
        }
        let ended = match end {
            "ok" => &mut self.passed,
            "FAILED" => &mut self.failed,
            _ => return None,
        };
        let name = self.running.take()?;
        ended.insert(name.clone());
        Some(format!("{end:<7} {name}"))
    }

    /// Fails unless every selected test ran and passed.
    fn judge(&self, trials: &[&Selection]) -> anyhow::Result<()> {
        ensure!(self.failed.is_empty(), "failed: {:?}", self.failed);
        ensure!(self.skipped.is_empty(), "skipped: {:?}", self.skipped);
        ensure!(!self.passed.is_empty(), "no test ran");
        for part in trials.iter().flat_map(|trial| trial.filters()) {
            let ran = self.passed.iter().any(|name| name.contains(&part));
            ensure!(ran, "no test matching `{part}` ran");
        }
        Ok(())
    }
}

/// Runs a part's trials.
pub fn run(args: &EmulatedArgs) -> anyhow::Result<()> {
    let name = args.part.as_deref().unwrap_or(LEFT);
    let trials = part(name)?;
    if trials.is_empty() {
        println!("nothing to run: every test ran on this host");
        return Ok(());
    }
    let programs = build::programs_and_tests()?;
    let machines = std::thread::available_parallelism().map_or(1, usize::from);
    let folder = build::target_dir().join("emulated");
    fs::create_dir_all(&folder)?;
    let shares = shares(&trials, machines);
    let ended = std::thread::scope(|scope| {
        let machines: Vec<_> = shares
            .iter()
            .enumerate()
            .map(|(number, share)| {
                let log = folder.join(format!("{name}-{number}.log"));
                let programs = &programs;
                scope.spawn(move || machine(name, programs, share, &log))
            })
            .collect();
        machines
            .into_iter()
            .map(|machine| {
                machine
                    .join()
                    .unwrap_or_else(|_| bail!("a thread panicked"))
            })
            .collect::<Vec<_>>()
    });
    let mut passed = 0;
    for one in ended {
        passed += one?;
    }
    println!("emulated {name}: {passed} tests passed");
    Ok(())
}

/// Runs tests in one emulated host, and returns the number that passed.
fn machine(part: &str, programs: &Path, share: &[&Selection], log: &Path) -> anyhow::Result<usize> {
    let trials = share
        .iter()
        .map(|&trial| {
            let program = newest_of(&programs.join("deps"), &format!("{}-", trial.binary()))?;
            Ok((trial, program))
        })
        .collect::<anyhow::Result<Vec<_>>>()?;
    let mut command = Command::new(build::root().join(".ci/emulated"));
    if share
        .iter()
        .any(|trial| BOOT_LINUX.contains(&&*trial.suite))
    {
        // The emulated host cannot build anything.
        command.env("BATON_LINUX_GUEST", guest::folder()?);
    }
    if part == KERNEL_TLS {
        command.env("EMULATED_SUITE", KERNEL_TLS_SUITE);
        command.env("EMULATED_MODULES", "tls aesni-intel");
    }
    command
        .args(["bash", "-c", &script(programs, &trials)])
        .env("BATON_PROGRAMS", programs)
        .env("BATON_TEST_ALL", "1");
    listen(&mut command, share, log)
}

/// Runs a `.ci/emulated` command, saves its output in `log`, and returns the number of passed tests.
pub fn listen(command: &mut Command, share: &[&Selection], log: &Path) -> anyhow::Result<usize> {
    let mut child = command
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .spawn()
        .context("cannot start .ci/emulated")?;
    let mut file = File::create(log).with_context(|| format!("cannot write {}", log.display()))?;
    let mut results = TestResults::default();
    if let Some(output) = child.stdout.take() {
        for line in BufReader::new(output).split(b'\n') {
            let line = String::from_utf8_lossy(&line?).into_owned();
            writeln!(file, "{line}")?;
            if let Some(ended) = results.parse_line(&line) {
                println!("{ended}");
            }
        }
    }
    let status = child.wait()?;
    let judged = results.judge(share).and_then(|()| {
        ensure!(status.success(), "the emulated host exited with {status}");
        Ok(results.passed.len())
    });
    if judged.is_err() {
        println!("\n{}:\n{}", log.display(), fs::read_to_string(log)?);
    }
    judged
}

/// Returns the newest executable whose name has this prefix.
fn newest_of(folder: &Path, begin: &str) -> anyhow::Result<PathBuf> {
    let mut newest = None;
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        let name = entry.file_name();
        // Skip the dependency files, which have an extension.
        if name.to_string_lossy().starts_with(begin) && entry.path().extension().is_none() {
            newest = newest.max(Some((entry.metadata()?.modified()?, entry.path())));
        }
    }
    let (_, path) = newest.with_context(|| format!("{begin}… is not in {}", folder.display()))?;
    Ok(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn longest_tests_are_assigned_first() {
        let trials = [all("a", 1), all("b", 9), all("c", 4), all("d", 4)];
        let shared = |machines| {
            let names =
                |share: Vec<&Selection>| share.iter().map(|one| &*one.suite).collect::<String>();
            shares(&trials, machines)
                .into_iter()
                .map(names)
                .collect::<Vec<_>>()
        };
        assert_eq!(shared(2), ["b", "cda"]);
        assert_eq!(shared(1), ["bcda"]);
        assert_eq!(shared(9).len(), 4);
    }

    #[test]
    fn module_runs_once_without_its_ignored_tests() {
        let trial = all("cluster::network", 1);
        assert_eq!(trial.binary(), "cluster");
        let script = script(Path::new("/p"), &[(&trial, PathBuf::from("/c"))]);
        assert_eq!(script.matches("/c --test-threads").count(), 1, "{script}");
        assert!(script.contains(" network:: || failed=1"), "{script}");
        assert!(!script.contains("ignored"), "{script}");
    }

    #[test]
    fn skipped_tests_are_grouped_by_suite() {
        let test = |suite: &str, name: &str| (suite.to_owned(), name.to_owned());
        let tests = [
            test("vmm::monitor", "guest::it_checks"),
            test("tests::cluster", "network::it_lives"),
            test("vmm::monitor", "guest::it_finds"),
        ];
        let trials = by_suite(tests.into());
        assert_eq!(trials.len(), 2);
        assert_eq!((&*trials[1].suite, trials[1].cost), ("monitor::guest", 5));
        assert_eq!(trials[1].only, ["guest::it_checks", "guest::it_finds"]);
        assert_eq!(trials[0].only, ["network::it_lives"]);
        assert!(BOOT_LINUX.contains(&&*trials[0].suite));
        assert!(by_suite(BTreeSet::new()).is_empty());
    }

    #[test]
    fn failed_skipped_or_missing_tests_fail_the_run() {
        let results = |lines: &[&str]| {
            let mut results = TestResults::default();
            for line in lines {
                results.parse_line(line);
            }
            results
        };
        let trial = some("s", &["goes"], 1);
        let judge = |lines: &[&str]| results(lines).judge(&[&trial]).is_ok();
        assert!(judge(&["test it::goes_on ... ok", "test other ... ok"]));
        assert!(judge(&["test it::goes_on ... its own words", "more", "ok"]));
        assert!(!judge(&[
            "test it::goes_on ... ok",
            "test other ... FAILED"
        ]));
        assert!(!judge(&[
            "test it::goes_on ... FAILED",
            "test it::goes_on ... ok"
        ]));
        assert!(!judge(&["test it::goes_on ... ok", "SKIPPED: no disk"]));
        assert!(!judge(&["test other ... ok"]));
        assert!(!judge(&[]));
    }
}
