//! Defines events, their explanations and alerts, as shown by `clusterctl events` and `clusterctl why`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::ids::{LogIndex, Name, NodeId, VolumeId};
pub use crate::replicated::object::Object;
use crate::replicated::trust::Role;
use crate::text::text;

/// The limit on active alerts. An operator could not read more.
pub const ALERTS_MAX: usize = 256;

/// The optional parts whose errors name servers that only an admin may look up.
const ADMIN_PARTS: [&str; 5] = [
    "OIDC sign-in",
    "directory sign-in",
    "alert webhook",
    "alert mail",
    "trace export",
];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Severity {
    /// Normal operation.
    Info,
    /// Needs attention.
    Warn,
    /// Something was lost or is down.
    Error,
}

/// Formats a count with its noun, such as `1 VM` or `3 VMs`.
pub fn counted(count: usize, noun: &str) -> String {
    match count {
        1 => text!(CountOne, count, noun),
        _ => text!(CountMany, count, noun),
    }
}

/// The explanation of an automatic action: a rule and its inputs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Why {
    /// The rule's name and meaning in a sentence.
    /// Show it with [`crate::worded`].
    pub rule: String,
    /// The values that the rule evaluated.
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

    /// Adds an input.
    #[must_use]
    pub fn with(mut self, name: &str, value: impl ToString) -> Why {
        self.inputs.insert(name.to_owned(), value.to_string());
        self
    }
}

/// A record in the cluster's history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// The entry that caused the event.
    pub index: LogIndex,
    /// Distinguishes the events of one entry.
    pub sequence: u32,
    /// The time of the proposal.
    pub at_ms: u64,
    /// A user, a node such as `node/n1`, or a controller.
    pub actor: String,
    pub severity: Severity,
    /// The subjects, most specific first.
    pub objects: Vec<Object>,
    /// A stable kind, e.g. `migration.cut-over`.
    pub kind: String,
    /// The message. Show it with [`crate::worded`].
    pub detail: String,
    /// Set for automatic actions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub why: Option<Why>,
    /// Set if a viewer may not read the event.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub least_role: Option<Role>,
}

/// Identifies an alert. At most one alert per value is active.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum AlertKind {
    /// No node reaches a volume.
    VolumeSilent(VolumeId),
    /// A node does not reach a volume that others reach.
    PathLost(NodeId, VolumeId),
    /// The disk with a node's Raft log is nearly full.
    DiskFull(NodeId),
    /// A node has no address on the migration networks.
    OffNetworks(NodeId),
    /// The root CA expires soon.
    RootEnds,
    /// An access token expires soon.
    TokenEnds(String),
    /// Backups do not reach the volume that is set for them.
    BackupsFail,
    /// The last backup of some VM of this schedule failed.
    VmBackupFailed(Name),
    /// Some VM of this schedule has lacked a backup for too long.
    VmBackupOverdue(Name),
    /// The newest point of some replica is too old.
    ReplicaOverdue,
    /// The cluster lacks the capacity to survive the failures that its admission settings name.
    FailoverCapacity,
    /// Running VMs violate this hard rule.
    RuleViolated(Name),
    /// Some links of the cluster networks are down or unstable.
    LinksDown,
    /// The uplink of a bridge that VMs use is down on a node.
    UplinkDown(NodeId),
    /// The optional part with this name is broken on a node.
    PartFailing(NodeId, String),
    /// The certificate with this name expires soon or has expired. It belongs to a node, or else to the cluster.
    CertificateEnds(Option<NodeId>, String),
    /// A node whose memory is overcommitted is running out of it.
    MemoryPressure(NodeId),
}

impl AlertKind {
    /// Returns the kind's name, without its subject.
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
            AlertKind::ReplicaOverdue => "replica-overdue",
            AlertKind::FailoverCapacity => "failover-capacity",
            AlertKind::RuleViolated(_) => "rule-violated",
            AlertKind::LinksDown => "links-down",
            AlertKind::UplinkDown(_) => "uplink-down",
            AlertKind::MemoryPressure(_) => "memory-pressure",
            AlertKind::PartFailing(..) => "part-failing",
            AlertKind::CertificateEnds(..) => "certificate-ends",
        }
    }

    /// Returns the lowest role that sees the alert and its events. Events store it, so a change needs a format level.
    pub fn least_role(&self) -> Role {
        match self {
            AlertKind::PartFailing(_, part) if ADMIN_PARTS.contains(&part.as_str()) => Role::Admin,
            _ => Role::Viewer,
        }
    }

    /// Returns the subjects of the alert's events.
    pub fn objects(&self) -> Vec<Object> {
        match self {
            AlertKind::VolumeSilent(volume) => vec![Object::Volume(*volume)],
            AlertKind::PathLost(node, volume) => {
                vec![Object::Node(*node), Object::Volume(*volume)]
            }
            AlertKind::DiskFull(node)
            | AlertKind::OffNetworks(node)
            | AlertKind::PartFailing(node, _)
            | AlertKind::CertificateEnds(Some(node), _)
            | AlertKind::MemoryPressure(node)
            | AlertKind::UplinkDown(node) => {
                vec![Object::Node(*node)]
            }
            AlertKind::RootEnds
            | AlertKind::CertificateEnds(None, _)
            | AlertKind::TokenEnds(_)
            | AlertKind::BackupsFail
            | AlertKind::LinksDown
            | AlertKind::FailoverCapacity
            | AlertKind::RuleViolated(_)
            | AlertKind::ReplicaOverdue
            | AlertKind::VmBackupFailed(_)
            | AlertKind::VmBackupOverdue(_) => {
                vec![Object::Cluster]
            }
        }
    }
}

/// An active alert.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Alert {
    pub kind: AlertKind,
    /// Milliseconds since the Unix epoch.
    pub since_ms: u64,
    /// The message, including a remedy.
    pub says: String,
}
