//! Defines events, their explanations and alerts, as shown by `clusterctl events` and `clusterctl why`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::ids::{LogIndex, MigrationId, Name, NodeId, VmId, VolumeId};
use crate::text::text;

/// Alerts in the state at a time; of more an operator would read none.
pub const ALERTS_MAX: usize = 256;

/// What an event is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Object {
    /// The cluster as a whole.
    Cluster,
    /// A node.
    Node(NodeId),
    /// A machine.
    Vm(VmId),
    /// A volume.
    Volume(VolumeId),
    /// A migration.
    Migration(MigrationId),
}

/// How much an event matters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Severity {
    /// In the ordinary course of things.
    Info,
    /// Somebody should look.
    Warn,
    /// Something was lost or is down.
    Error,
}

/// `1 machine`, `3 machines`.
pub fn counted(count: usize, noun: &str) -> String {
    match count {
        1 => text!(CountOne, count, noun),
        _ => text!(CountMany, count, noun),
    }
}

/// Why an automatic act was taken: the rule, and what the rule was fed with.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Why {
    /// The rule's name and meaning in a sentence.
    /// Show it with [`crate::worded`].
    pub rule: String,
    /// What it saw.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub inputs: BTreeMap<String, String>,
}

impl Why {
    /// A reason with no inputs.
    pub fn rule(rule: impl Into<String>) -> Why {
        Why {
            rule: rule.into(),
            inputs: BTreeMap::new(),
        }
    }

    /// Adds one thing that the rule saw.
    #[must_use]
    pub fn with(mut self, name: &str, value: impl ToString) -> Why {
        self.inputs.insert(name.to_owned(), value.to_string());
        self
    }
}

/// One thing that happened.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// The entry that did it.
    pub index: LogIndex,
    /// Several events of one entry are told apart by this.
    pub sequence: u32,
    /// When the proposer proposed it.
    pub at_ms: u64,
    /// Who: a person, or `node/n1`, or a controller.
    pub actor: String,
    /// How much it matters.
    pub severity: Severity,
    /// What it is about, most specific first.
    pub objects: Vec<Object>,
    /// A stable kind, e.g. `migration.cut-over`.
    pub kind: String,
    /// In words.
    /// Show it with [`crate::worded`].
    pub detail: String,
    /// The rule and its inputs, for automatic acts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub why: Option<Why>,
}

/// What an alert is about. There is one of each at a time.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum AlertKind {
    /// No node reaches a volume.
    VolumeSilent(VolumeId),
    /// A node does not reach a volume that others reach.
    PathLost(NodeId, VolumeId),
    /// The disk that a node's log lies on is nearly full.
    DiskFull(NodeId),
    /// A node has no address on the networks that memory moves over.
    OffNetworks(NodeId),
    /// The root CA ends soon.
    RootEnds,
    /// A person's access token ends soon.
    TokenEnds(String),
    /// Backups do not reach the volume that is set for them.
    BackupsFail,
    /// The last backup of some VM of this schedule failed.
    VmBackupFailed(Name),
    /// Some VM of this schedule has lacked a backup for too long.
    VmBackupOverdue(Name),
    /// The cluster lacks the capacity to survive the failures that its admission settings name.
    FailoverCapacity,
    /// Running VMs violate this hard rule.
    RuleViolated(Name),
}

impl AlertKind {
    /// The kind's name, whatever it is about.
    pub fn as_str(&self) -> &'static str {
        match self {
            AlertKind::VolumeSilent(_) => "volume-silent",
            AlertKind::PathLost(..) => "path-lost",
            AlertKind::DiskFull(_) => "disk-full",
            AlertKind::OffNetworks(_) => "off-migration-networks",
            AlertKind::RootEnds => "root-ends",
            AlertKind::TokenEnds(_) => "token-ends",
            AlertKind::BackupsFail => "backups-fail",
            AlertKind::VmBackupFailed(_) => "vm-backup-failed",
            AlertKind::VmBackupOverdue(_) => "vm-backup-overdue",
            AlertKind::FailoverCapacity => "failover-capacity",
            AlertKind::RuleViolated(_) => "rule-violated",
        }
    }

    /// What its events are about.
    pub fn objects(&self) -> Vec<Object> {
        match self {
            AlertKind::VolumeSilent(volume) => vec![Object::Volume(*volume)],
            AlertKind::PathLost(node, volume) => {
                vec![Object::Node(*node), Object::Volume(*volume)]
            }
            AlertKind::DiskFull(node) | AlertKind::OffNetworks(node) => {
                vec![Object::Node(*node)]
            }
            AlertKind::RootEnds
            | AlertKind::TokenEnds(_)
            | AlertKind::BackupsFail
            | AlertKind::FailoverCapacity
            | AlertKind::RuleViolated(_)
            | AlertKind::VmBackupFailed(_)
            | AlertKind::VmBackupOverdue(_) => {
                vec![Object::Cluster]
            }
        }
    }
}

/// One that stands.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Alert {
    /// What it is about.
    pub kind: AlertKind,
    /// Since when, ms since the Unix epoch.
    pub since_ms: u64,
    /// In words, with what to do.
    pub says: String,
}
