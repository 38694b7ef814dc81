//! Defines the scheduler's part of the replicated state. It is empty below level 3.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::addresses::NodeAddress;
use super::isolation::{FormerOwner, Isolation};
use super::qemu_config::is_default;
use super::rules::Labels;
use crate::ids::{Incarnation, LogIndex, Name, NodeId, VmId};
use crate::replicated::settings::IsolationResponse;

/// The label that names a node's fault domain, such as its rack. A node without it is a domain of its own.
pub const FAULT_DOMAIN: &str = "fault-domain";

/// The scheduler's records.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Scheduling {
    /// The labels of each node that has any.
    pub labels: BTreeMap<NodeId, Labels>,
    /// The bridges that VMs use and that a node reported as missing.
    pub missing_bridges: BTreeMap<NodeId, BTreeSet<String>>,
    /// VMs that were asked to start and are not placed yet. Admission control applies to these, but not to restarts.
    pub requested: BTreeSet<VmId>,
    /// VMs that the scheduler is shutting down, and that are to run again afterwards.
    pub restarting: BTreeSet<VmId>,
    /// VMs that are starting, and running VMs that have a start order.
    pub boots: BTreeMap<VmId, BootTimes>,
    /// Set while failover is disarmed.
    pub disarmed: Option<Disarmed>,
    /// The open failovers and the latest closed ones, oldest first.
    pub failovers: Vec<FailoverReport>,
    /// Whether any node has ever run QEMU with KVM. It stays set, so that losing KVM on every node is noticed too.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub uses_kvm: bool,
    /// The names that each renamed node has had, oldest first.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub former_names: BTreeMap<NodeId, Vec<Name>>,
    /// The VMs that may still write on each lost host, until it returns or is known to be off.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub lost_writers: BTreeMap<NodeId, BTreeSet<VmId>>,
    /// The VMs that a node stopped for the shutdown of its host, and may start again.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub stopped_by: BTreeMap<VmId, NodeId>,
    /// The cluster addresses of each node that has stated any, most preferred first.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub addresses: BTreeMap<NodeId, Vec<NodeAddress>>,
    /// The lost nodes that are alive on shared storage, or still own VMs.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub isolated: BTreeMap<NodeId, Isolation>,
    /// The VMs whose former owner may still run them on a storage lease, because nobody has claimed their disks.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub former_owners: BTreeMap<VmId, FormerOwner>,
    /// Whether storage leases have ever been on. It stays set, because a node that is cut off misses a later change.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub had_storage_leases: bool,
    /// Set from `cluster shutdown` until the cluster resumes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shutdown: Option<ClusterShutdown>,
    /// The end of each silence in ms since the Unix epoch, by kind of alert. The empty kind stands for all.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub silences: BTreeMap<String, u64>,
    /// The running VMs that migrated to make room for a drain.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub displaced: BTreeMap<VmId, Displaced>,
    /// The VMs that rules name, and that were deleted or have left the cluster; from level 6.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub absent_members: BTreeMap<VmId, super::rules::AbsentMember>,
}

impl Scheduling {
    /// A node's labels.
    pub fn labels_of(&self, node: NodeId) -> &Labels {
        self.labels.get(&node).unwrap_or(const { &BTreeMap::new() })
    }

    /// A node's fault domain.
    pub fn domain_of(&self, node: NodeId) -> Option<&str> {
        self.labels_of(node).get(FAULT_DOMAIN).map(String::as_str)
    }

    /// Lists the silences that have not expired, each with its end.
    pub fn silences_at(&self, now_ms: u64) -> impl Iterator<Item = (&str, u64)> {
        let all = self
            .silences
            .iter()
            .map(|(kind, until_ms)| (kind.as_str(), *until_ms));
        all.filter(move |(_, until_ms)| now_ms < *until_ms)
    }

    /// Whether two nodes can fail together.
    pub(crate) fn share_domain(&self, one: NodeId, other: NodeId) -> bool {
        let domain = self.domain_of(one);
        one == other || domain.is_some() && domain == self.domain_of(other)
    }
}

/// A period in which the scheduler stops all VMs and starts none.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterShutdown {
    /// The entry of the latest request.
    pub since: LogIndex,
    pub actor: String,
    /// The nodes that were up at that entry, except witnesses.
    pub hosts: BTreeMap<NodeId, Incarnation>,
    /// The VMs that were last asked to stop.
    pub stopping: BTreeSet<VmId>,
    /// The time of that request, in ms since the Unix epoch.
    pub stopping_at_ms: u64,
}

/// A migration that made room for a drain.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Displaced {
    /// The node whose failback undoes it.
    pub drained: NodeId,
    pub from: NodeId,
    /// The entry of its cutover.
    pub at: LogIndex,
}

/// The times of a VM's last start, in ms since the Unix epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BootTimes {
    pub placed_at_ms: u64,
    pub running_at_ms: Option<u64>,
}

/// A period in which VMs keep running without a quorum, and no node is declared lost.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Disarmed {
    /// The entry that began it.
    pub since: LogIndex,
    /// Milliseconds since the Unix epoch.
    pub until_ms: u64,
    /// The period's length, which bounds the absence that a node may announce.
    pub duration_ms: u32,
    pub actor: String,
}

/// The outcome for the VMs of a node that was lost or rebooted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailoverReport {
    /// The entry that took the VMs from the node.
    pub index: LogIndex,
    pub node: NodeId,
    /// Kept because the node may be removed.
    pub node_name: Name,
    /// Whether it rebooted before it was declared lost.
    pub rebooted: bool,
    /// The time of the entry, in ms since the Unix epoch.
    pub at_ms: u64,
    /// Each VM that should have been running, and its restart if it has had one.
    pub vms: BTreeMap<VmId, Option<Restarted>>,
    /// Whether its summary has been logged.
    pub closed: bool,
}

/// A VM's restart in a failover.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restarted {
    /// The new owner.
    pub node: NodeId,
    /// The time since the loss was recorded.
    pub after_ms: u64,
}

/// The method by which a VM leaves a draining node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DrainStrategy {
    /// By live migration.
    #[default]
    Live,
    /// By live migration, with the disks that the destination cannot reach.
    WithStorage,
    /// The VM is shut down, and starts again as soon as a node can run it.
    Shutdown,
    /// The VM stays, and the drain ends incomplete.
    Stay,
}

/// The condition after which later VMs in the start order may start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Readiness {
    /// The vCPUs run.
    #[default]
    Running,
    /// The guest agent responds.
    Agent,
}

/// A VM's scheduling options.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct SchedulingPolicy {
    #[serde(skip_serializing_if = "is_default")]
    pub drain: DrainStrategy,
    /// Whether it may be migrated to balance the load, repair a rule or make room.
    pub auto_migrate: bool,
    /// Whether it may be shut down to make room for a VM of higher priority.
    #[serde(skip_serializing_if = "is_default")]
    pub preemptible: bool,
    /// The VM starts after the starting VMs with a lower number are ready; 0: unordered.
    #[serde(skip_serializing_if = "is_default")]
    pub start_order: u16,
    #[serde(skip_serializing_if = "is_default")]
    pub ready: Readiness,
    /// The minimum running time before the VM is ready.
    #[serde(skip_serializing_if = "is_default")]
    pub ready_delay_s: u32,
    /// The longest that later VMs wait for it, counted from its placement.
    pub ready_timeout_s: u32,
    /// Overrides the cluster setting of the same name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub isolation_response: Option<IsolationResponse>,
    /// Overrides the cluster setting of the same name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub isolation_delay_s: Option<u32>,
}

impl Default for SchedulingPolicy {
    fn default() -> SchedulingPolicy {
        SchedulingPolicy {
            drain: DrainStrategy::Live,
            auto_migrate: true,
            preemptible: false,
            start_order: 0,
            ready: Readiness::Running,
            ready_delay_s: 0,
            ready_timeout_s: 120,
            isolation_response: None,
            isolation_delay_s: None,
        }
    }
}
