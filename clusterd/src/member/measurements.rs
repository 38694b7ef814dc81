//! This node's measurements of its current and recent migrations.
//!
//! The agent records them in memory, and the destination combines both sides' into a summary. They are only statistics.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use cluster_model::MigrationId;
use host_util::lock::MutexExt;
use proto::monitor::MigrationProgress;

/// Only the newest migrations are kept.
const MEASURED_MAX: usize = 128;

/// One node's measurements of a migration.
#[derive(Clone, Debug, Default)]
pub struct Measured {
    /// The source monitor's final report.
    pub source: Option<MigrationProgress>,
    pub handover: Handover,
}

/// The times of the destination's steps on CLOCK_MONOTONIC; 0 if this daemon has not performed the step.
#[derive(Clone, Copy, Debug, Default)]
pub struct Handover {
    /// The claim, which fences the source off the disks, was sent.
    pub claim_begun_ns: u64,
    /// Every file acknowledged the claim.
    pub claimed_ns: u64,
    /// The cutover, which transfers the ownership, was proposed.
    pub proposed_ns: u64,
    /// This replica applied the cutover.
    pub applied_ns: u64,
    /// The run permit was sent to the monitor.
    pub permit_ns: u64,
}

/// A node's measurements. Clones share the state.
#[derive(Clone, Debug, Default)]
pub struct Measurements {
    by_migration: Arc<Mutex<BTreeMap<MigrationId, Measured>>>,
}

impl Measurements {
    pub fn note(&self, migration: MigrationId, note: impl FnOnce(&mut Measured)) {
        let mut known = self.by_migration.locked();
        note(known.entry(migration).or_default());
        while known.len() > MEASURED_MAX {
            known.pop_first();
        }
    }

    pub fn of(&self, migration: MigrationId) -> Measured {
        let known = self.by_migration.locked();
        known.get(&migration).cloned().unwrap_or_default()
    }
}
