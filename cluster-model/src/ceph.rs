//! Defines the questions that Baton asks Ceph, and Ceph's answers. They are observations, and are never replicated.
//!
//! Daemons and brokers of different releases exchange these types as JSON, so a new field needs a default.

pub mod hosts;

use core::net::IpAddr;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// A report that is older has missed several polls.
const REPORT_AGE_MS_MAX: u64 = 20_000;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum CephRequest {
    Report,
    /// Asks whether these daemons may stop together.
    MayStop {
        monitors: BTreeSet<String>,
        osds: BTreeSet<u32>,
    },
    /// Sets or clears `noout` on one CRUSH host. Clearing it on a host that no longer exists succeeds.
    Noout {
        crush_host: String,
        set: bool,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum CephAnswer {
    Report(Box<CephReport>),
    /// The daemons may stop, or the flag is as requested.
    Yes,
    /// Ceph refuses, for this reason.
    No(String),
    /// Ceph did not answer or cannot tell yet, for this reason. A requested change may still take effect.
    Unknown(String),
    /// The volume's key lacks the capability.
    NotPermitted,
}

/// The leader's latest report about a volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CephObservation {
    pub report: Arc<CephReport>,
    /// The time since the leader asked for it.
    pub age_ms: u64,
}

impl CephObservation {
    /// Returns the report, unless Ceph has since stopped answering.
    pub fn current(&self) -> Option<&CephReport> {
        (self.age_ms <= REPORT_AGE_MS_MAX).then_some(&*self.report)
    }
}

/// The state of a volume's Ceph cluster. A part is `None` if it is unknown; a list is complete.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CephReport {
    pub fsid: String,
    pub monitors: Option<BTreeMap<String, CephDaemon>>,
    pub managers: Option<BTreeMap<String, CephDaemon>>,
    pub osds: Option<BTreeMap<u32, CephOsd>>,
    /// The CRUSH buckets that have `noout`. Valid if `osds` is known.
    pub noout_hosts: BTreeSet<String>,
    pub health: Option<CephHealth>,
    pub pool: Option<CephPool>,
    pub recovery: Option<CephRecovery>,
    /// The topics for which the volume's key lacks the capability.
    pub denied: BTreeSet<CephTopic>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CephDaemon {
    /// The host name that the daemon has reported.
    pub host: Option<String>,
    /// Its last addresses on Ceph's public and cluster networks.
    pub addresses: BTreeSet<IpAddr>,
    /// Whether a monitor is in the quorum, a manager is active or on standby, or an OSD is up.
    pub is_up: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CephOsd {
    pub daemon: CephDaemon,
    /// Whether Ceph places data on it.
    pub is_in: bool,
    pub crush_host: Option<String>,
    pub memory_target_mib: Option<u64>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CephHealth {
    /// `HEALTH_OK`, `HEALTH_WARN` or `HEALTH_ERR`.
    pub status: String,
    /// The summary of each failed check that is not muted, by its code, such as `OSD_DOWN`.
    pub checks: BTreeMap<String, String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CephPool {
    /// The number of copies.
    pub size: u32,
    /// The number of copies below which I/O blocks.
    pub min_size: u32,
    /// The type of CRUSH bucket that separates the copies, such as `host` or `osd`.
    pub failure_domain: Option<String>,
    /// The OSDs that the pool's CRUSH rule can choose.
    pub osds: Option<BTreeSet<u32>>,
}

impl CephPool {
    /// Describes a setting that risks an outage or the loss of data.
    pub fn redundancy_warning(&self) -> Option<String> {
        let (size, min_size) = (self.size, self.min_size);
        let risk = match (size, min_size) {
            (_, 0..=1) => "accepts writes with a single copy, which one disk failure destroys",
            (0..=2, _) => "blocks I/O while one copy is unavailable",
            _ => return None,
        };
        Some(format!(
            "the pool has size {size} and min_size {min_size}, so it {risk}; use size 3 and min_size 2"
        ))
    }
}

/// Counts the placement groups and object copies of the whole Ceph cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CephRecovery {
    pub groups: u64,
    /// Groups that are active and clean.
    pub clean_groups: u64,
    /// Groups that lack a copy: degraded or undersized.
    pub degraded_groups: u64,
    /// Groups that serve no I/O, or whose state is stale or unknown.
    pub inactive_groups: u64,
    pub degraded_objects: u64,
    pub bytes_s: u64,
}

/// Something that a key may be unable to read or do. A key that opens a pool may read everything else.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum CephTopic {
    /// The managers' addresses.
    Managers,
    OsdMemory,
    Noout,
}
