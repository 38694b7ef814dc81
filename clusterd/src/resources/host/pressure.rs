//! Samples how contended this host is: how long each VM waits for a CPU, how busy the CPUs are, and memory pressure.

use std::collections::BTreeMap;
use std::fs;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::watch;

use super::monitors::Monitors;

/// A sample reads two files for every thread of every VM.
const INTERVAL: Duration = Duration::from_secs(3);
/// A monitor's descendants: QEMU and swtpm, possibly under the init process of a PID namespace.
const DEPTH_MAX: usize = 3;

/// The host's contention between the last two samples. Whatever the kernel does not report is 0.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pressure {
    /// By monitor nonce: the time that its threads were runnable but not running, in thousandths of one CPU.
    pub wait_milli: BTreeMap<u64, u32>,
    /// The CPU time of all programs, in thousandths of one CPU.
    pub busy_milli: u32,
    /// The host's logical CPUs.
    pub cpus: u32,
    /// The share of the last minute in which some task waited for memory, in thousandths.
    pub memory_permille: u16,
}

/// The scheduler's counters at one moment.
pub(crate) struct Counters {
    at: Instant,
    /// By monitor nonce and thread.
    wait_ns: BTreeMap<(u64, u32), u64>,
    ticks: Ticks,
}

#[derive(Debug, Default, PartialEq, Eq)]
struct Ticks {
    busy: u64,
    all: u64,
    cpus: u32,
}

/// Publishes a sample every few seconds, until the task is dropped.
pub async fn sample(monitors: Monitors, published: watch::Sender<Arc<Pressure>>) {
    let mut before: Option<Counters> = None;
    loop {
        let pids: Vec<(u64, u32)> = monitors
            .table()
            .borrow()
            .iter()
            .map(|(nonce, monitor)| (*nonce, monitor.pid))
            .collect();
        let Ok((now, memory_permille)) = host_util::spawn_blocking(move || {
            (read(&pids), memory_permille(&text("/proc/pressure/memory")))
        })
        .await
        else {
            return;
        };
        if let Some(before) = &before {
            published.send_replace(Arc::new(Pressure {
                memory_permille,
                ..between(before, &now)
            }));
        }
        before = Some(now);
        tokio::time::sleep(INTERVAL).await;
    }
}

fn text(path: &str) -> String {
    fs::read_to_string(path).unwrap_or_default()
}

/// Reads the counters of the host, and of monitors that are given by nonce and process ID.
pub(crate) fn read(monitors: &[(u64, u32)]) -> Counters {
    let mut wait_ns = BTreeMap::new();
    for &(nonce, pid) in monitors {
        let mut pending = vec![(pid, 0)];
        while let Some((pid, depth)) = pending.pop() {
            let threads = fs::read_dir(format!("/proc/{pid}/task"))
                .into_iter()
                .flatten()
                .flatten();
            for thread in
                threads.filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok())
            {
                let read = |file: &str| text(&format!("/proc/{pid}/task/{thread}/{file}"));
                // The fields are run time, wait time and time slices: Documentation/scheduler/sched-stats.rst.
                let wait = read("schedstat")
                    .split(' ')
                    .nth(1)
                    .and_then(|ns| ns.parse().ok());
                wait_ns.extend(wait.map(|ns| ((nonce, thread), ns)));
                if depth < DEPTH_MAX {
                    pending.extend(
                        read("children")
                            .split_whitespace()
                            .filter_map(|child| Some((child.parse().ok()?, depth + 1))),
                    );
                }
            }
        }
    }
    Counters {
        at: Instant::now(),
        wait_ns,
        ticks: ticks(&text("/proc/stat")),
    }
}

pub(crate) fn between(before: &Counters, now: &Counters) -> Pressure {
    let passed_ns = (now.at - before.at).as_nanos().max(1);
    let mut waited: BTreeMap<u64, u128> = BTreeMap::new();
    for (thread, ns) in &now.wait_ns {
        // A thread that is new since the last sample may still be older than its monitor's adoption.
        let ns = before
            .wait_ns
            .get(thread)
            .map_or(0, |earlier| ns.saturating_sub(*earlier));
        *waited.entry(thread.0).or_default() += u128::from(ns);
    }
    let narrow = |milli: u128| u32::try_from(milli).unwrap_or(u32::MAX);
    let busy = u128::from(now.ticks.busy.saturating_sub(before.ticks.busy));
    let all = u128::from(now.ticks.all.saturating_sub(before.ticks.all)).max(1);
    Pressure {
        wait_milli: waited
            .into_iter()
            .map(|(nonce, ns)| (nonce, narrow(ns * 1_000 / passed_ns)))
            .collect(),
        busy_milli: narrow(busy * u128::from(now.ticks.cpus) * 1_000 / all),
        cpus: now.ticks.cpus,
        memory_permille: 0,
    }
}

/// Parses /proc/stat. The first eight columns add up to all time; `user` already includes the later guest columns.
fn ticks(stat: &str) -> Ticks {
    let mut lines = stat.lines().filter(|line| line.starts_with("cpu"));
    let total = lines
        .next()
        .unwrap_or_default()
        .split_whitespace()
        .skip(1)
        .take(8);
    let columns: Vec<u64> = total.map(|number| number.parse().unwrap_or(0)).collect();
    let (all, idle): (u64, u64) = (columns.iter().sum(), columns.iter().skip(3).take(2).sum());
    Ticks {
        busy: all - idle,
        all,
        cpus: u32::try_from(lines.count()).unwrap_or(0),
    }
}

fn memory_permille(pressure: &str) -> u16 {
    let percent = pressure
        .split_whitespace()
        .find_map(|field| field.strip_prefix("avg60=")?.parse::<f64>().ok());
    (percent.unwrap_or(0.0) * 10.0) as u16
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_counters_read_as_zero() {
        let stat = "cpu  10 1 5 70 4 2 3 5 8 0\ncpu0 5 0 2 35 2 1 1 2 4 0\ncpu1 5 1 3 35 2 1 2 3 4 0\nintr 9\n";
        assert_eq!(
            ticks(stat),
            Ticks {
                busy: 26,
                all: 100,
                cpus: 2
            }
        );
        assert_eq!(
            memory_permille(
                "some avg10=40.00 avg60=12.55 avg300=3.00 total=1\nfull avg10=0.00 avg60=1.00"
            ),
            125
        );
        assert_eq!((ticks(""), memory_permille("")), (Ticks::default(), 0));
    }

    #[test]
    fn the_threads_of_a_monitors_children_are_found() {
        if !std::path::Path::new("/proc/thread-self/children").exists()
            || text("/proc/self/schedstat").is_empty()
        {
            host_util::skip!(
                "pressure",
                "this kernel reports no scheduler statistics or child processes"
            );
            return;
        }
        let mut child = std::process::Command::new("cat")
            .stdin(std::process::Stdio::piped())
            .spawn()
            .unwrap();
        let counters = read(&[(7, std::process::id())]);
        assert!(counters.wait_ns.contains_key(&(7, child.id())));
        child.wait().unwrap();
    }
}
