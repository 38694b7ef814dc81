//! Reads health and recovery from `ceph status`, which is small for a cluster of any size.

use std::collections::BTreeMap;

use cluster_model::ceph::{CephHealth, CephRecovery};
use serde::Deserialize;

use super::monitors::{CommandError, Monitors, Result};

#[derive(Deserialize)]
pub(super) struct Status {
    quorum_names: Vec<String>,
    election_epoch: u64,
    monmap: Map,
    osdmap: Map,
    mgrmap: Managers,
    health: Health,
    pgmap: Groups,
}

/// Changes whenever the daemons, their states, the flags or the pools do.
#[derive(Clone, Copy, PartialEq)]
pub(super) struct Version([u64; 3], Managers);

#[derive(Deserialize)]
struct Map {
    epoch: u64,
}

#[derive(Clone, Copy, PartialEq, Deserialize)]
struct Managers {
    available: bool,
    #[serde(default)]
    num_standbys: u32,
}

#[derive(Deserialize)]
struct Health {
    status: String,
    checks: BTreeMap<String, Check>,
}

#[derive(Deserialize)]
struct Check {
    summary: Summary,
    #[serde(default)]
    muted: bool,
}

#[derive(Deserialize)]
struct Summary {
    message: String,
}

/// Ceph omits the counters that are zero. They are signed.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Groups {
    pgs_by_state: Vec<GroupState>,
    degraded_objects: i64,
    recovering_bytes_per_sec: i64,
}

#[derive(Deserialize)]
struct GroupState {
    /// For example `active+clean`.
    state_name: String,
    count: u64,
}

impl Status {
    pub(super) fn read(monitors: &Monitors<'_>) -> Result<Status> {
        let status: Status = monitors.read("status")?;
        // A monitor outside the quorum still answers, from its last maps.
        if status.quorum_names.is_empty() {
            return Err(CommandError::NoQuorum);
        }
        Ok(status)
    }

    pub(super) fn version(&self) -> Version {
        let epochs = [self.election_epoch, self.monmap.epoch, self.osdmap.epoch];
        Version(epochs, self.mgrmap)
    }

    pub(super) fn has_manager(&self) -> bool {
        self.mgrmap.available
    }

    pub(super) fn health(&self) -> CephHealth {
        let checks = self.health.checks.iter().filter(|(_, it)| !it.muted);
        CephHealth {
            status: self.health.status.clone(),
            checks: checks
                .map(|(code, it)| (code.clone(), it.summary.message.clone()))
                .collect(),
        }
    }

    /// Returns `None` without a manager, because the monitors then repeat its last statistics.
    pub(super) fn recovery(&self) -> Option<CephRecovery> {
        let unsigned = |count: i64| u64::try_from(count).unwrap_or(0);
        let mut recovery = CephRecovery {
            degraded_objects: unsigned(self.pgmap.degraded_objects),
            bytes_s: unsigned(self.pgmap.recovering_bytes_per_sec),
            ..CephRecovery::default()
        };
        for state in &self.pgmap.pgs_by_state {
            let is = |word: &str| state.state_name.split('+').any(|it| it == word);
            recovery.groups += state.count;
            // In the last two states, a group holds requests back because of its read lease.
            if !is("active") || is("stale") || is("laggy") || is("wait") {
                recovery.inactive_groups += state.count;
            } else if is("clean") {
                recovery.clean_groups += state.count;
            }
            if is("degraded") || is("undersized") {
                recovery.degraded_groups += state.count;
            }
        }
        self.has_manager().then_some(recovery)
    }
}
