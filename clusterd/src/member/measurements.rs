//! This node's measurements of its current and recent migrations, kept for their summaries.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use cluster_model::MigrationId;
use host_util::lock::MutexExt;
use proto::monitor::MigrationProgress;

/// Ended migrations whose measurements are kept for their summary.
const MEASURED_MAX: usize = 128;

/// What one node measured of a migration.
#[derive(Clone, Debug, Default)]
pub struct Measured {
    /// The source monitor's last word.
    pub source: Option<MigrationProgress>,
    /// This node's own steps of the handover.
    pub handover: Handover,
}

/// The destination's steps, CLOCK_MONOTONIC ns, 0 when not reached in this life.
#[derive(Clone, Copy, Debug, Default)]
pub struct Handover {
    /// The claim was sent.
    pub claim_begun_ns: u64,
    /// Every file had acknowledged it.
    pub claimed_ns: u64,
    /// The cutover was proposed.
    pub proposed_ns: u64,
    /// It was applied here.
    pub applied_ns: u64,
    /// The permit was sent.
    pub permit_ns: u64,
}

/// A node's measurements. Clones are the same ones.
#[derive(Clone, Debug, Default)]
pub struct Measurements {
    by_migration: Arc<Mutex<BTreeMap<MigrationId, Measured>>>,
}

impl Measurements {
    /// Notes a measurement of a migration.
    pub fn note(&self, migration: MigrationId, note: impl FnOnce(&mut Measured)) {
        let mut known = self.by_migration.locked();
        note(known.entry(migration).or_default());
        while known.len() > MEASURED_MAX {
            known.pop_first();
        }
    }

    /// What was measured of a migration.
    pub fn of(&self, migration: MigrationId) -> Measured {
        let known = self.by_migration.locked();
        known.get(&migration).cloned().unwrap_or_default()
    }
}
