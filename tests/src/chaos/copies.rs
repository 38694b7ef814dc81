//! Checks that two copies of a VM never execute at once, and measures how late guests freeze after their lease
//! deadline.
//!
//! Each monitor records when its vCPUs ran (see [`vmm::run_log`]). The checker subtracts the periods in which the
//! harness had suspended or killed that monitor.
//!
//! ```text
//!   interval    ├───────────────────────┤      recorded by the monitor
//!   stopped              ├────────────┤        SIGSTOP to SIGCONT, recorded by the harness
//!   executed    ├────────┤                     the stop made the last KVM_RUN return EINTR
//!   deadline          ↑
//!   late              ├──┤
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use clusterctl::local::{Member, processes_of};
use nix::unistd::Pid;
use vmm::clock;
use vmm::run_log::{self, RunInterval};

/// The faults that the harness injected, keyed by each monitor's run log. Times are CLOCK_MONOTONIC.
#[derive(Debug, Default)]
pub struct FaultLog {
    kills: BTreeMap<PathBuf, u64>,
    stops: BTreeMap<PathBuf, Vec<(u64, u64)>>,
    /// The monitors whose vCPUs get a kick before each SIGCONT.
    kicked: BTreeSet<PathBuf>,
    /// For each node, the time of each boot clock step and the total offset after it.
    steps: BTreeMap<String, Vec<(u64, i64)>>,
}

/// Returns the path of a process's run log, or `None` if the process is not a monitor.
pub fn run_log_of(pid: Pid) -> Option<PathBuf> {
    let line = std::fs::read(format!("/proc/{pid}/cmdline")).ok()?;
    let mut arguments = line.split(|byte| *byte == 0);
    arguments.find(|argument| *argument == b"--control")?;
    let control = std::str::from_utf8(arguments.next()?).ok()?;
    Some(Path::new(control).with_extension(run_log::EXTENSION))
}

impl FaultLog {
    /// Call this just after SIGKILL.
    pub fn killed(&mut self, monitors: impl IntoIterator<Item = PathBuf>) {
        let now_ns = clock::monotonic_ns();
        for monitor in monitors {
            self.kills.entry(monitor).or_insert(now_ns);
        }
    }

    /// Call this just after SIGSTOP.
    pub fn stopped(&mut self, monitor: PathBuf) {
        let stops = self.stops.entry(monitor).or_default();
        stops.push((clock::monotonic_ns(), u64::MAX));
    }

    /// Call this just before SIGCONT.
    pub fn resumed(&mut self, monitor: &Path, kicked: bool) {
        if kicked {
            self.kicked.insert(monitor.to_owned());
        }
        if let Some((_, until_ns)) = self
            .stops
            .get_mut(monitor)
            .and_then(|stops| stops.last_mut())
        {
            *until_ns = clock::monotonic_ns();
        }
    }

    /// Call this just after setting a node's boot clock offset.
    pub fn stepped(&mut self, node: &str, ahead_ns: i64) {
        let steps = self.steps.entry(node.to_owned()).or_default();
        steps.push((clock::monotonic_ns(), ahead_ns));
    }
}

/// The faults that affected one monitor.
#[derive(Clone, Debug, Default)]
struct Monitor {
    /// The node and directory, for messages.
    label: String,
    vm: u64,
    /// Set only if the harness killed the process.
    killed_ns: Option<u64>,
    /// Whether the process has exited.
    gone: bool,
    stops: Vec<(u64, u64)>,
    /// Whether a pending kick ends every entry that began before a SIGCONT.
    kicked: bool,
    /// The node's clock steps; see [`FaultLog`].
    steps: Vec<(u64, i64)>,
}

/// A period in which a guest executed.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Period {
    vm: u64,
    from_ns: u64,
    to_ns: u64,
    label: String,
}

/// Two copies of one VM executed at once.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Overlap {
    pub vm: u64,
    pub length_ns: u64,
    /// The copy that started first.
    pub first: String,
    pub second: String,
}

impl fmt::Display for Overlap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (vm, us) = (self.vm, self.length_ns / 1_000);
        write!(
            f,
            "vm-{vm} executed twice for {us} us: {}, {}",
            self.first, self.second
        )
    }
}

impl Monitor {
    /// Returns the parts of a recorded interval in which the guest executed, up to `now_ns`.
    fn executed(&self, interval: &RunInterval, now_ns: u64) -> Vec<(u64, u64)> {
        let end_ns = if !interval.is_inside() {
            // SIGSTOP is asynchronous, so the entry that it interrupts may begin after it was sent.
            let stopped = |(from_ns, until_ns): &&(u64, u64)| {
                (interval.interrupted || self.kicked)
                    && *until_ns > interval.entered_ns
                    && *from_ns < interval.left_ns
            };
            let stop = self.stops.iter().find(stopped);
            stop.map_or(interval.left_ns, |(from_ns, _)| *from_ns)
        } else {
            match self.killed_ns {
                Some(killed_ns) => killed_ns.max(interval.entered_ns),
                // The exit time is unknown, so use the last time at which the guest certainly ran.
                None if self.gone => interval.entered_ns,
                None => now_ns,
            }
        };
        let mut pieces = Vec::new();
        let mut from_ns = interval.began_ns;
        for (stopped_ns, until_ns) in &self.stops {
            if *until_ns <= from_ns || *stopped_ns >= end_ns {
                continue;
            }
            if *stopped_ns > from_ns {
                pieces.push((from_ns, *stopped_ns));
            }
            from_ns = *until_ns;
        }
        if from_ns < end_ns {
            pieces.push((from_ns, end_ns));
        }
        pieces
    }

    /// Returns the monotonic time at which the node's shifted clock reached `deadline_ns`. `apart_ns` is CLOCK_BOOTTIME
    /// minus CLOCK_MONOTONIC.
    fn passed_at(&self, deadline_ns: u64, apart_ns: u64) -> u64 {
        let mut begins_ns = 0;
        let mut ahead_ns = 0_i64;
        for (at_ns, ahead_later_ns) in &self.steps {
            let passed_ns = unshifted(deadline_ns, ahead_ns, apart_ns);
            if passed_ns < *at_ns {
                return passed_ns.max(begins_ns);
            }
            (begins_ns, ahead_ns) = (*at_ns, *ahead_later_ns);
        }
        unshifted(deadline_ns, ahead_ns, apart_ns).max(begins_ns)
    }

    /// Returns how long the guest executed past its deadline, or `None` if the deadline did not affect this interval.
    fn late_ns(&self, interval: &RunInterval, now_ns: u64, apart_ns: u64) -> Option<u64> {
        if interval.deadline_ns == u64::MAX {
            return None;
        }
        let passed_ns = self.passed_at(interval.deadline_ns, apart_ns);
        let after = |(from_ns, to_ns): (u64, u64)| to_ns.saturating_sub(from_ns.max(passed_ns));
        let late_ns = self.executed(interval, now_ns).into_iter().map(after).sum();
        (late_ns > 0 || interval.at_deadline).then_some(late_ns)
    }
}

fn unshifted(deadline_ns: u64, ahead_ns: i64, apart_ns: u64) -> u64 {
    deadline_ns
        .saturating_add_signed(ahead_ns.saturating_neg())
        .saturating_sub(apart_ns)
}

/// Returns every overlap of two copies, longest first. Periods that only touch do not overlap.
fn overlaps(mut periods: Vec<Period>) -> Vec<Overlap> {
    periods.sort_by_key(|period| (period.vm, period.from_ns));
    let mut found = Vec::new();
    let mut open: Vec<&Period> = Vec::new();
    for next in &periods {
        open.retain(|open| open.vm == next.vm && open.to_ns > next.from_ns);
        for first in open.iter().filter(|open| open.label != next.label) {
            let length_ns = first.to_ns.min(next.to_ns).saturating_sub(next.from_ns);
            if length_ns > 0 {
                found.push(Overlap {
                    vm: next.vm,
                    length_ns,
                    first: first.label.clone(),
                    second: next.label.clone(),
                });
            }
        }
        open.push(next);
    }
    found.sort_by_key(|overlap| std::cmp::Reverse(overlap.length_ns));
    found
}

/// The progress of the check through the run logs.
#[derive(Debug, Default)]
pub struct Copies {
    /// The first interval that may still be open, by run log and vCPU.
    next: BTreeMap<(PathBuf, usize), u64>,
    /// The first interval whose lateness is not counted yet, by run log and vCPU.
    uncounted: BTreeMap<(PathBuf, usize), u64>,
    /// The previous check's periods, which may overlap new ones.
    before: Vec<Period>,
    late_ns: Vec<u64>,
    monitors: BTreeSet<PathBuf>,
}

impl Copies {
    /// Reads the new intervals of all monitors. Fails on an overlap, on a freeze that was at least `margin_ms` late, or
    /// if unread intervals were overwritten.
    pub fn check(
        &mut self,
        nodes: &[Member],
        fault_log: &FaultLog,
        margin_ms: u32,
    ) -> anyhow::Result<()> {
        let apart_ns = clock::boottime_ns().saturating_sub(clock::monotonic_ns());
        let mut periods = Vec::new();
        for node in nodes {
            let alive: BTreeSet<PathBuf> = processes_of(&node.folder)
                .into_iter()
                .filter_map(|pid| run_log_of(Pid::from_raw(pid)))
                .collect();
            for path in run_logs(&node.folder)? {
                let gone = !alive.contains(&path);
                let folder = path.parent().and_then(Path::file_name).unwrap_or_default();
                let runs =
                    run_log::read(&path).with_context(|| format!("reading {}", path.display()))?;
                let monitor = Monitor {
                    label: format!("{} {}", node.name, folder.display()),
                    vm: runs.vm,
                    killed_ns: fault_log.kills.get(&path).copied(),
                    gone,
                    stops: fault_log.stops.get(&path).cloned().unwrap_or_default(),
                    kicked: fault_log.kicked.contains(&path),
                    steps: fault_log.steps.get(&node.name).cloned().unwrap_or_default(),
                };
                for (vcpu, intervals) in runs.vcpus.iter().enumerate() {
                    let key = (path.clone(), vcpu);
                    self.take(&key, &monitor, intervals, apart_ns, &mut periods)?;
                }
                self.monitors.insert(path);
            }
        }
        let mut both = std::mem::take(&mut self.before);
        both.extend(periods.iter().cloned());
        self.before = periods;
        let found = overlaps(both);
        if let Some(longest) = found.first() {
            bail!("{longest}; overlaps in all: {}", found.len());
        }
        let (_, _, max_ms) = self.lateness_ms();
        ensure!(
            max_ms < f64::from(margin_ms),
            "a guest executed {max_ms:.3} ms past its deadline: the lease's margin is {margin_ms} ms"
        );
        Ok(())
    }

    fn take(
        &mut self,
        key: &(PathBuf, usize),
        monitor: &Monitor,
        intervals: &[RunInterval],
        apart_ns: u64,
        periods: &mut Vec<Period>,
    ) -> anyhow::Result<()> {
        let now_ns = clock::monotonic_ns();
        let next = self.next.entry(key.clone()).or_default();
        if let Some(first) = intervals.first() {
            ensure!(
                first.number <= *next,
                "{}: spells {next} to {} were overwritten before anybody looked",
                key.0.display(),
                first.number
            );
        }
        let uncounted = self.uncounted.entry(key.clone()).or_default();
        for interval in intervals.iter().filter(|interval| interval.number >= *next) {
            for (from_ns, to_ns) in monitor.executed(interval, now_ns) {
                periods.push(Period {
                    vm: monitor.vm,
                    from_ns,
                    to_ns,
                    label: monitor.label.clone(),
                });
            }
            if interval.number >= *uncounted
                && let Some(late_ns) = monitor.late_ns(interval, now_ns, apart_ns)
            {
                self.late_ns.push(late_ns);
                *uncounted = interval.number + 1;
            }
        }
        // The last interval may still be open.
        *next = intervals.last().map_or(0, |interval| interval.number);
        Ok(())
    }

    /// Returns the number of monitors checked.
    pub fn monitors(&self) -> u64 {
        self.monitors.len() as u64
    }

    /// Returns the number of deadline freezes, and the p99 and maximum of their lateness.
    pub fn lateness_ms(&self) -> (u64, f64, f64) {
        let mut late_ns = self.late_ns.clone();
        late_ns.sort_unstable();
        let ms = |ns: Option<&u64>| ns.map_or(0.0, |ns| *ns as f64 / 1e6);
        let p99 = (late_ns.len() * 99).div_ceil(100).saturating_sub(1);
        (
            late_ns.len() as u64,
            ms(late_ns.get(p99)),
            ms(late_ns.last()),
        )
    }
}

/// Lists the run logs of a node's monitors, including exited ones.
fn run_logs(node: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let folder = node.join("vms");
    let mut found = Vec::new();
    if folder.exists() {
        for entry in std::fs::read_dir(&folder)? {
            let path = entry?.path().join("ctl").with_extension(run_log::EXTENSION);
            if path.exists() {
                found.push(path);
            }
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000_000;

    fn interval(began_ms: u64, entered_ms: u64, left_ms: u64, deadline_ms: u64) -> RunInterval {
        RunInterval {
            number: 0,
            began_ns: began_ms * MS,
            entered_ns: entered_ms * MS,
            left_ns: left_ms * MS,
            deadline_ns: deadline_ms * MS,
            interrupted: false,
            at_deadline: false,
        }
    }

    fn period(label: &str, from_ms: u64, to_ms: u64) -> Period {
        Period {
            vm: 1,
            from_ns: from_ms * MS,
            to_ns: to_ms * MS,
            label: label.into(),
        }
    }

    fn stopped(stops_ms: &[(u64, u64)]) -> Monitor {
        let ns = |(from, to): &(u64, u64)| (from * MS, to.saturating_mul(MS));
        Monitor {
            stops: stops_ms.iter().map(ns).collect(),
            ..Monitor::default()
        }
    }

    #[test]
    fn overlap_names_both_copies() {
        let found = overlaps(vec![
            period("n2 b", 15, 40),
            period("n1 a", 10, 20),
            period("n3 c", 39, 39),
            Period {
                vm: 2,
                ..period("n1 x", 0, 100)
            },
            period("n1 a", 5, 12),
        ]);
        assert_eq!(
            found,
            [Overlap {
                vm: 1,
                length_ns: 5 * MS,
                first: "n1 a".into(),
                second: "n2 b".into(),
            }]
        );
        assert_eq!(
            found[0].to_string(),
            "vm-1 executed twice for 5000 us: n1 a, n2 b"
        );
    }

    #[test]
    fn long_period_overlaps_all_later_ones() {
        let found = overlaps(vec![
            period("n1 a", 0, 100),
            period("n2 b", 10, 20),
            period("n2 b", 50, 80),
        ]);
        let lengths: Vec<u64> = found.iter().map(|found| found.length_ns / MS).collect();
        assert_eq!(lengths, [30, 10]);
    }

    #[test]
    fn adjacent_periods_and_own_vcpus_do_not_overlap() {
        let found = overlaps(vec![
            period("n1 a", 0, 10),
            period("n1 a", 5, 20),
            period("n2 b", 20, 30),
        ]);
        assert_eq!(found, []);
    }

    #[test]
    fn suspended_time_is_not_execution() {
        // The monitor resumed within the same interval.
        let monitor = stopped(&[(20, 60)]);
        let on = interval(10, 80, 90, 100);
        assert_eq!(
            monitor.executed(&on, 0),
            [(10 * MS, 20 * MS), (60 * MS, 90 * MS)]
        );
        // The stop interrupted the last KVM_RUN, which returned only after the resumption.
        let over = RunInterval {
            interrupted: true,
            ..interval(10, 15, 65, 30)
        };
        assert_eq!(monitor.executed(&over, 0), [(10 * MS, 20 * MS)]);
        // The monitor is still suspended.
        let still = stopped(&[(20, u64::MAX)]);
        assert_eq!(
            still.executed(&interval(10, 15, 0, 30), 500 * MS),
            [(10 * MS, 20 * MS)]
        );
    }

    #[test]
    fn stop_ends_only_entries_that_began_before_the_resumption() {
        let mut monitor = stopped(&[(20, 60)]);
        let resumes = |monitor: &Monitor, entered_ms, interrupted| {
            let last = RunInterval {
                interrupted,
                ..interval(10, entered_ms, 65, 30)
            };
            monitor.executed(&last, 0).contains(&(60 * MS, 65 * MS))
        };
        assert!(!resumes(&monitor, 25, true));
        assert!(resumes(&monitor, 25, false));
        assert!(resumes(&monitor, 61, true));
        monitor.kicked = true;
        assert!(!resumes(&monitor, 25, false));
        assert!(resumes(&monitor, 61, false));
    }

    #[test]
    fn open_interval_ends_with_its_monitor() {
        let inside = interval(10, 30, 20, 100);
        let killed = Monitor {
            killed_ns: Some(50 * MS),
            gone: true,
            ..Monitor::default()
        };
        assert_eq!(killed.executed(&inside, 90 * MS), [(10 * MS, 50 * MS)]);
        let gone = Monitor {
            gone: true,
            ..Monitor::default()
        };
        assert_eq!(gone.executed(&inside, 90 * MS), [(10 * MS, 30 * MS)]);
        let alive = Monitor::default();
        assert_eq!(alive.executed(&inside, 90 * MS), [(10 * MS, 90 * MS)]);
    }

    #[test]
    fn lateness_is_execution_past_the_deadline() {
        let late = |monitor: &Monitor, interval: &RunInterval| monitor.late_ns(interval, 0, 0);
        let monitor = Monitor::default();
        assert_eq!(late(&monitor, &interval(10, 20, 30, 40)), None);
        assert_eq!(late(&monitor, &interval(10, 20, 47, 40)), Some(7 * MS));
        let stood = RunInterval {
            at_deadline: true,
            ..interval(10, 20, 30, 40)
        };
        assert_eq!(late(&monitor, &stood), Some(0), "a freeze in time");
        // A stop that interrupts the last KVM_RUN before the deadline causes no lateness.
        let interrupted = RunInterval {
            interrupted: true,
            ..interval(10, 20, 95, 40)
        };
        assert_eq!(late(&stopped(&[(30, 90)]), &interrupted), None);
        // Entering the guest again after the stop is late.
        assert_eq!(
            late(&stopped(&[(30, 90)]), &interval(10, 92, 95, 40)),
            Some(5 * MS)
        );
        // No lease, no deadline.
        let unleased = RunInterval {
            deadline_ns: u64::MAX,
            ..interval(10, 20, 47, 0)
        };
        assert_eq!(late(&monitor, &unleased), None);
    }

    #[test]
    fn deadline_follows_clock_steps() {
        let monitor = Monitor {
            steps: vec![(100 * MS, 50 * MS as i64), (300 * MS, 400 * MS as i64)],
            ..Monitor::default()
        };
        // Before the first step, between them, stepped over, after the last; the boot clock is 10 ms ahead.
        for (deadline_ms, passed_ms) in [(90, 80), (200, 140), (130, 100), (500, 300), (900, 490)] {
            let passed_ns = monitor.passed_at(deadline_ms * MS, 10 * MS);
            assert_eq!(passed_ns, passed_ms * MS, "{deadline_ms}");
        }
    }
}
