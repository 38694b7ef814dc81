//! Measures copies for the benchmarks: repeated samples, a cold page cache, and peak memory.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::Path;
use std::time::Duration;

use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use serde_json::Value;

use crate::figures::median;
use crate::lifecycle::cluster::Cluster;

/// Measurements by name, one for each round.
#[derive(Default)]
pub struct Samples(BTreeMap<String, Vec<f64>>);

impl Samples {
    /// Records one measurement.
    pub fn add(&mut self, name: &str, value: f64) {
        self.0.entry(name.into()).or_default().push(value);
    }

    /// The measurements with that name, which must exist, in the order of their rounds.
    pub fn all(&self, name: &str) -> &[f64] {
        &self.0[name]
    }

    /// The median of the measurements with that name, which must exist.
    pub fn median(&self, name: &str) -> f64 {
        median(&self.0[name])
    }
}

/// Runs a command, and raises `peaks` to those of the client and the node's processes.
pub fn run_watched(
    cluster: &Cluster,
    line: &str,
    peaks: &mut BTreeMap<String, f64>,
) -> anyhow::Result<Value> {
    eprintln!("{line}");
    for (_, pid) in cluster.processes(0) {
        // Resets the peak, so that it excludes the daemon's start. An error means that the process has exited.
        let _ = fs::write(format!("/proc/{pid}/clear_refs"), "5");
    }
    let mut invocation = cluster.client.spawn(line)?;
    let client = ("clusterctl".to_owned(), invocation.child.id() as i32);
    loop {
        let is_running = invocation.is_running()?;
        let client = is_running.then(|| client.clone());
        for (program, pid) in cluster.processes(0).into_iter().chain(client) {
            let peak = peaks.entry(program).or_insert(0.0);
            *peak = peak.max(peak_mib(pid).unwrap_or(0.0));
        }
        if !is_running {
            return invocation.finish();
        }
        // The kernel keeps each peak, so sampling needs only to catch the client before it exits.
        std::thread::sleep(Duration::from_millis(10));
    }
}

/// The peak resident memory of a process, unless it has exited.
pub fn peak_mib(pid: i32) -> Option<f64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let kib = status
        .lines()
        .find_map(|line| line.strip_prefix("VmHWM:"))?;
    Some(kib.trim().trim_end_matches(" kB").parse::<f64>().ok()? / 1024.0)
}

/// The CPU time of all threads of a process, including those that have exited.
pub fn cpu_s(pid: u32) -> anyhow::Result<f64> {
    let clock = nix::time::clock_getcpuclockid(nix::unistd::Pid::from_raw(pid.try_into()?))?;
    Ok(Duration::from(clock.now()?).as_secs_f64())
}

/// Drops the files below `path` from the page cache. Files that vanish meanwhile are ignored.
pub fn evict(path: &Path) -> anyhow::Result<()> {
    if let Ok(entries) = fs::read_dir(path) {
        return entries.flatten().try_for_each(|entry| evict(&entry.path()));
    }
    if let Ok(file) = File::open(path) {
        file.sync_all()?;
        posix_fadvise(&file, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED)?;
    }
    Ok(())
}
