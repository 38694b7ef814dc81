//! Defines the records of migrations, drains and failbacks, which `apply` writes and the leader and node agents act on.
//!
//! A migration is queued, becomes active, and ends in either a cutover or an abort. Only the cutover passes ownership
//! to the destination, under a fencing token reserved for it. *Blackout* is the guest's downtime.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::ClusterState;
use super::disks::Disk;
use super::nodes::NodeFacts;
use super::remotes::{MoveKey, RemoteEnd};
use super::vm_spec::Vm;
use crate::feature_levels::{SAFE_DEFAULTS, USED_TRANSPORTS};
use crate::ids::{LogIndex, MigrationId, NodeId, Token, VmId, VolumeId};
use crate::replicated::event::AlertKind;
use crate::replicated::migration_networks::Networks;
use crate::replicated::settings::{HotGuest, Settings, Transport};
use crate::replicated::state::migration_summary::MigrationSummary;

/// Options of one migration.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct MigrationOptions {
    /// TCP connections; 0: the setting.
    pub channels: u32,
    /// Bytes a second; 0: no cap.
    pub bandwidth_max_bytes_s: u64,
    /// The downtime target; 0: the VM's or the cluster's.
    pub downtime_max_ms: u32,
    /// The convergence policy; `None`: the VM's or the cluster's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hot_guest: Option<HotGuest>,
    /// `None`: the transport of the VM, its node or the cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub transport: Option<Transport>,
    /// Set for a storage migration.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub storage: Option<StorageMove>,
}

impl MigrationOptions {
    /// The most connections that a monitor accepts for one migration.
    pub(crate) const CHANNELS_MAX: u32 = 16;

    /// Returns the effective options. Unset ones are inherited from the VM, then its node, then the cluster.
    #[must_use]
    pub fn in_force(&self, vm: &Vm, state: &ClusterState) -> MigrationOptions {
        let settings = &state.settings;
        let owner = vm.ownership.owner.and_then(|owner| state.nodes.get(&owner));
        let transport = self
            .transport
            .or(vm.spec.migration_transport)
            .or_else(|| owner?.facts.migration_transport)
            .unwrap_or(settings.migration_transport);
        let transport = if vm.pc().is_some() && state.level < USED_TRANSPORTS {
            Transport::Tcp
        } else {
            transport
        };
        let or = |asked: u32, otherwise: u32| if asked == 0 { otherwise } else { asked };
        let downtime_max_ms = vm.spec.downtime_max_ms.unwrap_or(settings.downtime_max_ms);
        let channels = match settings.migration_channels {
            0 => transport.channels(Settings::default().migration_channels),
            stated if state.level >= SAFE_DEFAULTS && transport != Transport::Tcp => stated,
            usual => transport.channels(usual),
        };
        MigrationOptions {
            channels: or(self.channels, channels),
            bandwidth_max_bytes_s: self.bandwidth_max_bytes_s,
            downtime_max_ms: or(self.downtime_max_ms, downtime_max_ms),
            hot_guest: self
                .hot_guest
                .or(vm.spec.hot_guest)
                .or(Some(settings.hot_guest)),
            transport: Some(transport),
            storage: self.storage.clone(),
        }
    }

    /// Whether only disks move, and the guest stays in its monitor.
    pub fn is_in_place(&self) -> bool {
        self.storage.as_ref().is_some_and(|it| it.in_place)
    }

    /// Returns the longest acceptable downtime. Requires effective options.
    pub fn blackout_max_ms(&self) -> u32 {
        let stopped_ms = self.hot_guest.unwrap_or_default().stop_max_ms();
        self.downtime_max_ms.max(stopped_ms)
    }

    /// Returns the allowed downtime, given the prediction at the pause: the target, plus 1.5 times any predicted excess
    /// that the policy permits. Requires effective options.
    pub fn blackout_ms(&self, expected_ms: u32) -> u32 {
        let beyond_ms = expected_ms
            .min(self.blackout_max_ms())
            .saturating_sub(self.downtime_max_ms);
        self.downtime_max_ms + beyond_ms / 2 * 3
    }
}

impl ClusterState {
    /// The names of a migration's VM, source and destination. A node of another cluster is `CLUSTER/NODE`.
    pub fn migration_labels(&self, migration: &Migration) -> [String; 3] {
        let label = |node: NodeId| match &migration.remote {
            Some(remote) if node == NodeId::REMOTE => {
                let cluster = self.remotes.label(&remote.cluster);
                let node = remote.node.as_ref();
                node.map_or(cluster.clone(), |node| format!("{cluster}/{node}"))
            }
            _ => self.node_label(node),
        };
        let vm = migration
            .remote
            .as_ref()
            .map(|remote| remote.vm.to_string());
        let vm = vm.unwrap_or_else(|| self.vm_label(migration.vm));
        [vm, label(migration.from), label(migration.to)]
    }

    /// The migration by which this cluster sends, or has sent, a VM to `cluster`.
    pub fn migration_to(&self, cluster: &str, key: MoveKey) -> Option<&Migration> {
        let migration = self.migrations.get(&key.migration)?;
        let remote = migration.remote.as_ref()?;
        (migration.is_export() && remote.cluster == cluster && remote.key == key)
            .then_some(migration)
    }

    pub fn migration_networks(&self) -> Networks {
        // The setting was validated when it was set.
        let networks = self.settings.migration_networks.parse();
        networks.unwrap_or_default()
    }

    /// Whether a node is reported to have no address on the migration networks.
    pub fn is_off_networks(&self, node: NodeId) -> bool {
        let off = AlertKind::OffNetworks(node);
        !self.settings.migration_networks.is_empty()
            && self.alerts.iter().any(|alert| alert.kind == off)
    }

    /// Predicts the downtime apart from copying, from the VM's recent migrations or else the cluster's. Uses the median
    /// to ignore outliers. Returns `None` with too few samples.
    pub fn expected_fixed_us(&self, vm: VmId) -> Option<u64> {
        /// Recent migrations reflect the current load best.
        const MOVES_MAX: usize = 7;
        const MOVES_MIN: usize = 3;
        let median = |own: bool| {
            let moves = self.migrations.values().rev();
            let moves = moves.filter(|known| !own || known.vm == vm);
            let costs = moves.filter_map(|known| known.summary.as_ref()?.fixed_us());
            let mut costs: Vec<u64> = costs.take(MOVES_MAX).collect();
            costs.sort_unstable();
            let known = costs.len() >= MOVES_MIN;
            known.then(|| costs[(costs.len() - 1) / 2])
        };
        median(true).or_else(|| median(false))
    }

    /// Returns a node's limit on concurrent outgoing or incoming migrations.
    pub fn migrations_max(&self, node: NodeId, out: bool) -> u32 {
        let settings = &self.settings;
        let set = if out {
            settings.migrations_out_max
        } else {
            settings.migrations_in_max
        };
        let facts = self.nodes.get(&node).map(|node| &node.facts);
        match set {
            0 => facts.map_or(1, NodeFacts::migrations_at_once),
            set => set,
        }
    }

    /// Returns a migration's limit in bytes per second; 0: unlimited. A node's active outgoing migrations share its
    /// limit equally.
    pub fn bandwidth_of(&self, migration: &Migration) -> u64 {
        let asked = migration.options.bandwidth_max_bytes_s;
        let of_node = u64::from(self.settings.migration_bandwidth_mib_s) << 20;
        let migrations = self.migrations.values();
        let leaving = migrations.filter(|other| other.from == migration.from && other.is_active());
        match (asked, of_node / (leaving.count() as u64).max(1)) {
            (0, share) => share,
            (asked, 0) => asked,
            (asked, share) => asked.min(share),
        }
    }
}

/// Selects the disks that migrate with a VM.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct StorageMove {
    /// The destination of all disks. With `None`, only disks that the new node cannot reach move, each to the most
    /// similar volume there.
    pub volume: Option<VolumeId>,
    /// Whether the VM's monitor copies the disks itself and keeps running the guest.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub in_place: bool,
}

/// The reason for a migration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MigrationCause {
    /// A user's request.
    Asked,
    /// A drain of that node.
    Drain(NodeId),
    /// The balancer.
    Balance,
    /// A return to this node after a drain.
    Failback(NodeId),
    /// Frees capacity for this VM.
    MakeRoom(VmId),
    /// Repairs the violation of a hard rule.
    Repair,
}

/// The state of a migration. `CutOver` and `Aborted` are final.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "is")]
pub enum MigrationState {
    /// Waiting for a free migration slot.
    Queued,
    /// In progress. The destination may claim the disks under `reserved`.
    Active {
        /// The source's fencing token.
        expects: Token,
        /// The destination's fencing token after the cutover.
        reserved: Token,
        /// The entry that reserved it.
        reserved_at: LogIndex,
        /// The number of times that `reserved` was replaced after an unconfirmed claim.
        renewals: u8,
        /// Authorises the memory channels; single use.
        ticket: String,
    },
    /// The destination owns the VM.
    CutOver {
        /// The entry that was the cutover.
        at: LogIndex,
        /// The source's former token.
        expects: Token,
        /// The destination's token.
        token: Token,
    },
    /// Ended without a change of owner.
    Aborted {
        /// The entry that ended it.
        at: LogIndex,
        reason: String,
    },
}

/// A live migration.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Migration {
    pub id: MigrationId,
    pub vm: VmId,
    /// Source.
    pub from: NodeId,
    /// Destination.
    pub to: NodeId,
    pub state: MigrationState,
    pub options: MigrationOptions,
    pub cause: MigrationCause,
    pub actor: String,
    pub queued_at_ms: u64,
    /// 0 until the migration starts.
    pub started_at_ms: u64,
    /// 0 until the migration ends.
    pub ended_at_ms: u64,
    /// Both sides' statistics, which the destination reports after resuming.
    pub summary: Option<MigrationSummary>,
    /// For a storage migration, all of the VM's future disks; those that move are not `made`. After an abort, the list
    /// stays until the copies are released for deletion.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub disks: Vec<Disk>,
    /// The end in another cluster, if `from` or `to` is [`NodeId::REMOTE`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remote: Option<Box<RemoteEnd>>,
}

impl Migration {
    /// Whether it sends a VM to another cluster.
    pub fn is_export(&self) -> bool {
        self.to == NodeId::REMOTE
    }

    /// Whether it receives a VM from another cluster.
    pub fn is_import(&self) -> bool {
        self.from == NodeId::REMOTE
    }

    /// Whether it moves a running VM. Only a move between clusters can be of a stopped one.
    pub fn is_live(&self) -> bool {
        self.remote.as_ref().is_none_or(|remote| remote.is_live)
    }

    /// Queued or under way.
    pub fn is_open(&self) -> bool {
        matches!(
            self.state,
            MigrationState::Queued | MigrationState::Active { .. }
        )
    }

    /// The last entry before the source's monitor was free to take a new token and resume; `None` if it never is.
    pub(crate) fn source_bound_until(&self) -> Option<LogIndex> {
        match self.state {
            MigrationState::Aborted { at, .. } => Some(at),
            // The switch is itself the re-key.
            MigrationState::CutOver { at, .. } if self.options.is_in_place() => {
                Some(LogIndex(at.0.saturating_sub(1)))
            }
            MigrationState::Queued
            | MigrationState::Active { .. }
            | MigrationState::CutOver { .. } => None,
        }
    }

    /// Under way.
    pub fn is_active(&self) -> bool {
        matches!(self.state, MigrationState::Active { .. })
    }
}

/// A drain of one node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Drain {
    pub node: NodeId,
    pub actor: String,
    pub reason: String,
    /// The entry that started the drain, which precedes all of its migrations.
    pub since: LogIndex,
    pub started_at_ms: u64,
    /// 0 until the drain ends.
    pub ended_at_ms: u64,
    /// Failed attempts per VM. A VM that reaches the limit stays and is reported.
    pub failures: BTreeMap<VmId, u8>,
    /// The entry that counted each VM's last failure. Earlier attempts are already counted.
    #[serde(default)]
    pub counted: BTreeMap<VmId, LogIndex>,
    /// The VMs that cannot migrate, with reasons.
    pub stuck: BTreeMap<VmId, String>,
    /// The node's VMs at the start of the drain, for failback.
    pub machines: BTreeSet<VmId>,
    /// Whether to migrate the disks that no other node reaches.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub with_storage: bool,
    /// The limit on waiting for migrations.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deadline: Option<DrainDeadline>,
    /// Whether the node began the drain itself, for the shutdown of its host, and may therefore end it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub by_node: bool,
    /// On a node that serves storage, the start of the first drain that this one repeats.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub first_since: Option<LogIndex>,
}

/// A drain's time limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DrainDeadline {
    /// The time from the start of the drain.
    pub after_s: u32,
    /// Whether the remaining VMs are then shut down and restarted elsewhere. Otherwise they stay.
    pub shutdown: bool,
}

/// The return of drained VMs to their [`Vm::home`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Failback {
    pub node: NodeId,
    pub actor: String,
    /// The entry that began it.
    pub since: LogIndex,
    /// Failed attempts per VM.
    pub failures: BTreeMap<VmId, u8>,
    /// The VMs that do not return, with reasons.
    pub stays: BTreeMap<VmId, String>,
    /// Whether to migrate the disks that the node does not reach, as the drain did.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub with_storage: bool,
}

impl Failback {
    /// Returns the storage option for the failback's migrations.
    pub fn storage(&self) -> Option<StorageMove> {
        self.with_storage.then(StorageMove::default)
    }
}

impl Drain {
    /// Orders the hosts that want to stop. A repeated drain keeps its turn, because its host may already be stopping.
    pub(crate) fn turn(&self) -> LogIndex {
        self.first_since.unwrap_or(self.since)
    }

    /// Returns the storage option for the drain's migrations.
    pub fn storage(&self) -> Option<StorageMove> {
        self.with_storage.then(StorageMove::default)
    }
}
