//! Defines the records of migrations, drains and failbacks.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::ClusterState;
use super::disks::Disk;
use super::nodes::NodeFacts;
use super::remotes::{MoveKey, RemoteEnd};
use super::vm_spec::Vm;
use crate::feature_levels::USED_TRANSPORTS;
use crate::ids::{LogIndex, MigrationId, NodeId, Token, VmId, VolumeId};
use crate::replicated::event::AlertKind;
use crate::replicated::migration_networks::Networks;
use crate::replicated::settings::{HotGuest, Transport};
use crate::replicated::state::migration_summary::MigrationSummary;

/// Options of one migration.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct MigrationOptions {
    /// TCP connections; 0: the setting.
    pub channels: u32,
    /// Bytes a second; 0: no cap.
    pub bandwidth_max_bytes_s: u64,
    /// Ceiling of the blackout, ms; 0: the machine's or the setting.
    pub downtime_max_ms: u32,
    /// What becomes of it while the guest writes faster than its memory gets across; `None`: as the machine or the setting says.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hot_guest: Option<HotGuest>,
    /// How its memory gets across; `None`: as the machine, its node or the setting says.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub transport: Option<Transport>,
    /// Whether disks go along, and where to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub storage: Option<StorageMove>,
}

impl MigrationOptions {
    /// Every option as it holds for that machine: what was asked for, else the machine's, else its node's, else the
    /// cluster's.
    #[must_use]
    pub fn in_force(&self, vm: &Vm, state: &ClusterState) -> MigrationOptions {
        let settings = &state.settings;
        let owner = vm.ownership.owner.and_then(|owner| state.nodes.get(&owner));
        let transport = self
            .transport
            .or(vm.spec.migration_transport)
            .or_else(|| owner?.facts.migration_transport)
            .unwrap_or(settings.migration_transport);
        let transport = match vm.pc().is_some() && state.level < USED_TRANSPORTS {
            true => Transport::Tcp,
            false => transport,
        };
        let or = |asked: u32, otherwise: u32| if asked == 0 { otherwise } else { asked };
        let downtime_max_ms = vm.spec.downtime_max_ms.unwrap_or(settings.downtime_max_ms);
        MigrationOptions {
            channels: or(
                self.channels,
                transport.channels(settings.migration_channels),
            ),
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

    /// The longest blackout that is accepted, ms; of options that are in force.
    pub fn blackout_max_ms(&self) -> u32 {
        let stopped_ms = self.hot_guest.unwrap_or_default().stop_max_ms();
        self.downtime_max_ms.max(stopped_ms)
    }

    /// For how long the machine may stand still, ms, where `expected_ms` was predicted when it was stopped: as the ceiling
    /// says, or where more was allowed half as long again as predicted. Of options that are in force.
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

    /// The networks that memory moves over.
    pub fn migration_networks(&self) -> Networks {
        // What is no network was refused when it was set.
        let networks = self.settings.migration_networks.parse();
        networks.unwrap_or_default()
    }

    /// Whether a node was found to have no address there.
    pub fn is_off_networks(&self, node: NodeId) -> bool {
        let off = AlertKind::OffNetworks(node);
        !self.settings.migration_networks.is_empty()
            && self.alerts.iter().any(|alert| alert.kind == off)
    }

    /// What a machine's blackout is expected to cost beyond copying, µs, as its last moves went, or everybody's: the median, which no
    /// single hiccup moves. `None` before there were a few.
    pub fn expected_fixed_us(&self, vm: VmId) -> Option<u64> {
        /// The latest say more of today's load.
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

    /// How many migrations at once may go out of a node, or come in.
    pub fn migrations_max(&self, node: NodeId, out: bool) -> u32 {
        let settings = &self.settings;
        let set = match out {
            true => settings.migrations_out_max,
            false => settings.migrations_in_max,
        };
        let facts = self.nodes.get(&node).map(|node| &node.facts);
        match set {
            0 => facts.map_or(1, NodeFacts::migrations_at_once),
            set => set,
        }
    }

    /// What that migration may send, bytes a second; 0: as much as it can. A node's share is the same for each machine that leaves
    /// it, and grows when another is through.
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

/// Which disks of a machine go along with it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct StorageMove {
    /// All, to this volume; `None`: those that the new node does not reach, each to the volume there that is most like its own.
    pub volume: Option<VolumeId>,
    /// Whether the VM's monitor copies the disks itself and keeps running the guest.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub in_place: bool,
}

/// Why a migration was asked for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MigrationCause {
    /// A person asked for it.
    Asked,
    /// A drain of that node.
    Drain(NodeId),
    /// The balancer.
    Balance,
    /// Going home after a drain.
    Failback(NodeId),
    /// It makes room for that VM.
    MakeRoom(VmId),
    /// It repairs the violation of a hard rule.
    Repair,
}

/// How a migration stands. Ended is for ever.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "is")]
pub enum MigrationState {
    /// Waits for room among the simultaneous ones.
    Queued,
    /// Under way: the destination may claim under `reserved`.
    Active {
        /// The token that the source owns the machine under.
        expects: Token,
        /// The token that the destination will own it under.
        reserved: Token,
        /// The entry that reserved it.
        reserved_at: LogIndex,
        /// How often `reserved` was replaced because the destination burnt it.
        renewals: u8,
        /// Authorises the memory channels; single use.
        ticket: String,
    },
    /// The destination owns the machine.
    CutOver {
        /// The entry that was the cutover.
        at: LogIndex,
        /// The token that it took the place of: the source's.
        expects: Token,
        /// The token it took.
        token: Token,
    },
    /// Ended without a change of owner.
    Aborted {
        /// The entry that ended it.
        at: LogIndex,
        /// Why.
        reason: String,
    },
}

/// A live migration.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Migration {
    /// Number.
    pub id: MigrationId,
    /// Which machine.
    pub vm: VmId,
    /// Source.
    pub from: NodeId,
    /// Destination.
    pub to: NodeId,
    /// How it stands.
    pub state: MigrationState,
    /// As asked.
    pub options: MigrationOptions,
    /// Why it was asked for.
    pub cause: MigrationCause,
    /// Who asked.
    pub actor: String,
    /// When it was queued.
    pub queued_at_ms: u64,
    /// When it was started; 0 before.
    pub started_at_ms: u64,
    /// When it ended; 0 before.
    pub ended_at_ms: u64,
    /// What both sides measured, reported by the destination after resume.
    pub summary: Option<MigrationSummary>,
    /// Where disks go along: all of the machine's as they will be, those that move not *made* yet. After an abort, until the
    /// copies are given away to be deleted.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub disks: Vec<Disk>,
    /// Its end in another cluster, if `from` or `to` is [`NodeId::REMOTE`].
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
    /// Which node.
    pub node: NodeId,
    /// Who asked, and their words.
    pub actor: String,
    /// Their words.
    pub reason: String,
    /// The entry that began it: its migrations are younger.
    pub since: LogIndex,
    /// When it began.
    pub started_at_ms: u64,
    /// When it ended; 0 while it runs.
    pub ended_at_ms: u64,
    /// How often each machine's move failed; a machine that reaches the bound stays and is named.
    pub failures: BTreeMap<VmId, u8>,
    /// The entry that counted the last of them: older tries are counted.
    #[serde(default)]
    pub counted: BTreeMap<VmId, LogIndex>,
    /// Machines that cannot move, and why.
    pub stuck: BTreeMap<VmId, String>,
    /// Machines that were on it when the drain began, for fail-back.
    pub machines: BTreeSet<VmId>,
    /// Whether disks that no other node reaches go along.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub with_storage: bool,
    /// When it stops waiting for migrations.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deadline: Option<DrainDeadline>,
}

/// A drain's time limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DrainDeadline {
    /// The time from the start of the drain.
    pub after_s: u32,
    /// Whether the remaining VMs are then shut down and restarted elsewhere. Otherwise they stay.
    pub shutdown: bool,
}

/// Machines return to a node that a drain took them from: those whose [`Vm::home`] it is.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Failback {
    /// Which node.
    pub node: NodeId,
    /// Who asked.
    pub actor: String,
    /// The entry that began it.
    pub since: LogIndex,
    /// How often each machine's move failed.
    pub failures: BTreeMap<VmId, u8>,
    /// Machines that do not return, and why.
    pub stays: BTreeMap<VmId, String>,
    /// Whether disks that the node does not reach go along: they did when it was drained.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub with_storage: bool,
}

impl Failback {
    /// What goes along with a machine.
    pub fn storage(&self) -> Option<StorageMove> {
        self.with_storage.then(StorageMove::default)
    }
}

impl Drain {
    /// What goes along with a machine.
    pub fn storage(&self) -> Option<StorageMove> {
        self.with_storage.then(StorageMove::default)
    }
}
