//! Fault injection that records the time of a test's first fault.
//!
//! Only a lease loss before that time counts as unprovoked and can excuse a failure. The record is conservative: any
//! use of the relay and any change to the processes is a fault, for all clusters of the test process.

use std::ops::{Deref, DerefMut};
use std::path::Path;
use std::sync::OnceLock;

use clusterctl::local::LocalCluster;
use clusterctl::local::relay::Relay;
use nix::sys::signal::Signal;
use nix::unistd::Pid;

static FIRST_FAULT_MS: OnceLock<u64> = OnceLock::new();

pub(super) fn now_ms() -> u64 {
    host_util::clock::realtime_ns() / 1_000_000
}

/// Records that a fault is about to be injected. Call this before a fault that this module does not provide.
pub fn record() {
    FIRST_FAULT_MS.get_or_init(now_ms);
}

pub(super) fn first_ms() -> Option<u64> {
    FIRST_FAULT_MS.get().copied()
}

/// Sends a signal to a process of the cluster.
pub fn kill(pid: Pid, signal: impl Into<Option<Signal>>) -> nix::Result<()> {
    record();
    nix::sys::signal::kill(pid, signal)
}

/// Shifts the wall clock of the processes that read `clock_file`.
pub fn shift_wall_clock(clock_file: &Path, shift_ns: i64) -> anyhow::Result<()> {
    record();
    Ok(host_util::clock::write_shifts(clock_file, 0, shift_ns)?)
}

/// A cluster's processes. Mutable access records a fault.
pub struct Processes(pub(super) LocalCluster);

// Unlike calls through `DerefMut`, these accept an argument that borrows the cluster, such as `index_of(..)`.
impl Processes {
    pub fn kill_node(&mut self, at: usize) {
        LocalCluster::kill_node(self, at);
    }

    pub fn kill_clusterd(&mut self, at: usize) {
        LocalCluster::kill_clusterd(self, at);
    }

    pub fn start_node(&mut self, at: usize) -> anyhow::Result<()> {
        Ok(LocalCluster::start_node(self, at)?)
    }
}

impl Deref for Processes {
    type Target = LocalCluster;

    fn deref(&self) -> &LocalCluster {
        &self.0
    }
}

impl DerefMut for Processes {
    fn deref_mut(&mut self) -> &mut LocalCluster {
        record();
        &mut self.0
    }
}

/// A cluster's network links. Any access records a fault.
pub struct Links(pub(super) Relay);

impl Deref for Links {
    type Target = Relay;

    fn deref(&self) -> &Relay {
        record();
        &self.0
    }
}
