//! Defines the replicated state and the queries on it.
//!
//! Only [`ClusterState::apply`] changes the state. Its timestamps (`at_ms`, milliseconds since the Unix epoch) come
//! from commands, and no safety decision depends on them.

mod accounts;
mod addresses;
mod advice;
mod backing;
mod compute;
mod cpu_catalog;
mod device_options;
mod disks;
pub mod fencing;
mod file_records;
mod hardware;
mod hotplug;
mod identity;
mod images;
mod isolation;
mod lookup;
mod luns;
mod mail;
pub mod migration_summary;
mod migrations;
mod networks;
mod nodes;
pub(crate) mod operations;
mod port_security;
mod power_actions;
mod preparation;
mod qemu_config;
mod quotas;
pub(crate) mod recovery;
mod rejection_text;
pub(crate) mod remotes;
pub(crate) mod replicas;
mod rules;
mod san;
mod scheduling;
mod segment_set;
mod segments;
mod shared_directories;
mod sharing;
pub mod sign_in;
mod snapshots;
mod stale_records;
mod stored_replicas;
pub(crate) mod team_shares;
mod teams;
pub(crate) mod trash;
mod vm_spec;
mod vms;
mod volume_kinds;
mod volume_risks;
mod volume_servers;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

pub use self::accounts::{Account, AccountRecord, SignInMethod};
pub(crate) use self::addresses::DEFAULT_NETWORK;
pub use self::addresses::NodeAddress;
pub use self::backing::{Backing, split_map_path};
pub use self::compute::{Additions, Compute, HugePages, Topology};
pub use self::cpu_catalog::CpuCatalog;
pub(crate) use self::cpu_catalog::{CatalogModel, FeatureMask};
pub use self::device_options::{DiskLimits, NetworkBoot, VlanSet};
pub(crate) use self::disks::own_ending;
pub use self::disks::{
    DEVICE_DISK, Disk, DiskSource, DiskSpec, FenceClass, Redirect, Volume, first_path, moved_file,
    own_file,
};
pub use self::file_records::{Contents, FileRecord, FileRecords, ListedFiles, SnapshotHistory};
pub use self::hardware::{CpuExtras, HardwareFacts, HardwareRevision, UnknownRevision};
pub use self::hotplug::{Device, Hotplug, HotplugStep};
pub use self::identity::{InvalidUuid, VmUuid};
pub use self::images::{Image, ImageChange, ImageFault, ImageKind, image_name_of};
pub use self::isolation::{FormerOwner, Isolation};
pub use self::luns::{FileStage, HostKey, LunFile, LunFileId, LunHost, LunRecord, Standing};
pub use self::mail::{Mail, MailSecurity};
pub use self::migrations::{
    Drain, DrainDeadline, Failback, Migration, MigrationCause, MigrationOptions, MigrationState,
    StorageMove,
};
pub use self::networks::{Network, parse_mac};
pub use self::nodes::{Absence, Liveness, MaintenanceState, MigrationSupport, Node, NodeFacts};
pub use self::operations::Operations;
pub use self::port_security::{
    AddressRange, DefaultGuards, InvalidPortSecurity, NAT_BRIDGE, PortDirection, PortGuard,
    PortRule, PortSecurity, Written,
};
pub use self::power_actions::{OneShotPowerAction, PowerAction, PowerRequests};
pub use self::preparation::Preparation;
pub use self::qemu_config::{
    Bus, CloudInit, Firmware, NicModel, Os, Qemu, QemuConfig, QemuFacts, QemuVersion,
};
pub use self::quotas::{Quota, QuotaUsage};
use self::remotes::Remotes;
pub use self::rules::{AbsentMember, GeneralRule, Labels, Rule, RuleEffect, RuleTerms};
pub use self::san::{FcAdapter, InvalidSanName, PassedLun, San, VirtualPort, Wwid, Wwn, WwpnSet};
pub use self::scheduling::{
    BootTimes, ClusterShutdown, Disarmed, Displaced, DrainStrategy, FAULT_DOMAIN, FailoverReport,
    Readiness, Restarted, Scheduling, SchedulingPolicy,
};
pub use self::segment_set::SegmentSet;
pub use self::snapshots::{
    DetachedDisk, MergeChange, MergeStage, Quiesce, SavedMemory, Snapshot, SnapshotChange,
    SnapshotKind,
};
pub use self::stale_records::{
    Comparison, DefinedDisk, DiskChanges, FoundSnapshots, StaleRecord, VolumeListing,
};
pub(crate) use self::stale_records::{SnapshotSearch, names_of_lost};
pub(crate) use self::stored_replicas::RoleDoubt;
pub use self::stored_replicas::{ClaimBasis, FoundReplica, PeerPrimary, StoredReplica};
pub use self::teams::Team;
pub(crate) use self::teams::Teams;
pub use self::trash::{TrashOrigin, Trashed};
pub use self::vm_spec::DEFAULT_PRIORITY;
pub use self::vm_spec::{
    Boot, Definition, Desired, Lease, NicSpec, OnEnd, OnIsolation, Ownership, OwnershipCause,
    PostCopySource, Vm, VmChange, VmSpec,
};
pub use self::vms::Vms;
pub(crate) use self::vms::{Key, digest};
pub use self::volume_kinds::{Capabilities, VolumeKind};
pub use self::volume_risks::VolumeRisks;
pub use self::volume_servers::{HostDaemons, HostedOsd, NooutFlag, VolumeServers};
pub use crate::ids::NodeRole;
use crate::ids::{LogIndex, MigrationId, Name, NodeId, RequestId, Token, VmId, VolumeId};
pub use crate::replicated::cpu_options::{CpuBaseline, CpuFlags, CpuSyntaxError};
use crate::replicated::event::{Alert, Event};
use crate::replicated::reply::Reply;
use crate::replicated::settings::{Settings, proxies};
use crate::replicated::trust::Trust;

/// Events kept in the state; older ones are in the nodes' own logs. Enough for `why` to reach back
/// over some hundred moves, small enough for a snapshot.
pub const EVENTS_MAX: usize = 2_000;

/// The number of replies kept, so that a repeated request is not applied twice.
pub const REQUESTS_MAX: usize = 4_096;

/// The limit on recorded files that belong to no VM.
pub const LEFTOVERS_MAX: usize = 10_000;

/// Ended migrations kept for `migration list`.
pub const ENDED_MIGRATIONS_MAX: usize = 512;

/// Losses remembered for each node, for the quarantine of a flapping one.
pub const LOSSES_MAX: usize = 16;

/// The replicated state.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ClusterState {
    /// The last entry applied.
    pub applied: LogIndex,
    /// The format level; see [`crate::replicated::level`].
    pub level: u32,
    /// The entry that raised the level to 3. VMs created before it count no memory overhead.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub overhead_since: Option<LogIndex>,
    /// `None` until the cluster is created.
    pub cluster: Option<ClusterInfo>,
    /// The last fencing token issued. All VMs share this counter.
    pub token_last: Token,
    pub nodes: BTreeMap<NodeId, Node>,
    pub volumes: BTreeMap<VolumeId, Volume>,
    /// The hosts, files and free space of each brokered volume.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub luns: BTreeMap<VolumeId, Arc<LunRecord>>,
    /// The account of each SMB or RBD volume.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub accounts: BTreeMap<VolumeId, Arc<AccountRecord>>,
    /// The nodes that serve each volume. Storage that has always been external has no entry.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub volume_servers: BTreeMap<VolumeId, Arc<VolumeServers>>,
    /// The `noout` flags that Baton may have set in Ceph.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub noout_flags: BTreeSet<NooutFlag>,
    pub vms: Vms,
    /// Migrations queued, under way, and the last ones that ended.
    pub migrations: BTreeMap<MigrationId, Migration>,
    /// Drains under way or done, by node; removed by `uncordon`.
    pub drains: BTreeMap<NodeId, Drain>,
    /// Active failbacks, by the node that VMs return to.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub failbacks: BTreeMap<NodeId, Failback>,
    /// Placement rules.
    pub rules: BTreeMap<Name, Rule>,
    /// Quotas, by tag.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub quotas: BTreeMap<Name, Quota>,
    /// The lists of teams, by tag.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub teams: BTreeMap<Name, Arc<Team>>,
    /// The settings for alerts by mail.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mail: Option<Arc<Mail>>,
    pub settings: Settings,
    /// The longest `lost_ms` under which a lease may still be valid. A new leader does not know which setting its
    /// predecessor used, so it initially waits this long for every node. [`crate::Command::LongerLeasesEnded`] lowers
    /// it.
    pub lost_ms_longest: u32,
    /// The entry that set the present `lost_ms`.
    #[serde(default)]
    pub lost_ms_since: LogIndex,
    #[serde(default)]
    pub trust: Trust,
    #[serde(default, skip_serializing_if = "sign_in::SignInState::is_empty")]
    pub sign_in: sign_in::SignInState,
    /// Answers by request id.
    pub answers: BTreeMap<RequestId, StoredReply>,
    /// The IDs of nodes' own requests, oldest first, for eviction.
    pub answer_order: VecDeque<RequestId>,
    /// The IDs of user requests, kept separately so that busy nodes cannot evict them.
    #[serde(default)]
    pub asked_order: VecDeque<RequestId>,
    /// The Raft voters, as last recorded by the leader.
    #[serde(default)]
    pub voters: BTreeSet<NodeId>,
    /// Files that belong to no VM, by [`Leftover::key`].
    #[serde(default)]
    pub leftovers: BTreeMap<String, Leftover>,
    /// Volumes whose files may differ from their records, until a node has listed them.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub unmeasured_volumes: BTreeSet<VolumeId>,
    /// Images, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub images: BTreeMap<Name, Image>,
    /// VM networks, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub networks: BTreeMap<Name, Network>,
    /// Server-side operations and backup schedules.
    #[serde(default, skip_serializing_if = "qemu_config::is_default")]
    pub operations: Operations,
    /// Node labels, failover reports and the scheduler's other records.
    #[serde(default, skip_serializing_if = "qemu_config::is_default")]
    pub scheduling: Scheduling,
    /// Paired clusters, shared volumes and unfinished moves between clusters.
    #[serde(default, skip_serializing_if = "qemu_config::is_default")]
    pub remotes: Remotes,
    /// The active alerts that the leader has recorded.
    #[serde(default)]
    pub alerts: Vec<Alert>,
    /// The event history, oldest first.
    pub events: VecDeque<Arc<Event>>,
}

/// A reply and the identity of its request. Reusing the ID for another request is rejected.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct StoredReply {
    pub reply: Reply,
    pub actor: String,
    /// A digest of the request; 0 if the request ID already identifies the content.
    pub content: u64,
}

/// A file that belongs to no VM, because its VM was deleted or a user registered it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Leftover {
    pub volume: VolumeId,
    /// File name within the volume.
    pub path: String,
    pub size_bytes: u64,
    /// The former VM, or the user who registered the file.
    pub of: String,
    /// The oldest token that the file can have. A file with an older token is a different file.
    pub since: Token,
    /// The newest token that the file can have.
    pub token: Token,
    /// The time at which the file was released, in ms since the Unix epoch.
    pub at_ms: u64,
    /// Whether the file is kept for reuse. Otherwise it is deleted as soon as its volume allows.
    pub keep: bool,
    /// Set on a kept file that is in the trash, and must be restored before it is used.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trash: Option<Box<Trashed>>,
    /// The former trash record of a kept file, which can still become its VM's disk or an image again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retained: Option<Box<Trashed>>,
    /// The tags whose quotas the file counts against while it is kept.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub tags: BTreeSet<Name>,
    /// Set if the file is a disk that lacks the blocks of an image.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backing: Option<Box<Backing>>,
}

impl Leftover {
    /// Returns the file's key in [`ClusterState::leftovers`].
    pub fn key(volume: VolumeId, path: &str) -> String {
        format!("{volume}/{path}")
    }
}

/// The cluster's identity.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ClusterInfo {
    /// A UUID; volumes carry it.
    pub id: String,
    pub name: Name,
    /// The uid that owns this cluster's disk files on every volume.
    pub broker_uid: u32,
}

impl Volume {
    /// Whether all nodes that reach the volume have left the cluster, as when a host with a local directory rejoins.
    pub fn is_orphan(&self, state: &ClusterState) -> bool {
        let mut nodes = self.nodes.iter();
        !self.nodes.is_empty() && !nodes.any(|node| state.nodes.contains_key(node))
    }
}

impl ClusterState {
    pub fn node_named(&self, name: &Name) -> Option<&Node> {
        self.nodes.values().find(|node| &node.name == name)
    }

    pub fn vm_named(&self, name: &Name) -> Option<&Vm> {
        self.vms.named(name)
    }

    pub fn volume_named(&self, name: &Name) -> Option<&Volume> {
        self.volumes.values().find(|volume| &volume.name == name)
    }

    /// Whether the setting `trusted_proxies` includes this address.
    pub fn is_trusted_proxy(&self, address: core::net::IpAddr) -> bool {
        let subnets = proxies::parse(&self.settings.trusted_proxies).unwrap_or_default();
        let address = address.to_canonical();
        subnets.iter().any(|subnet| subnet.contains(&address))
    }

    /// Looks up the network that a NIC names; `None` means that the name is a bridge.
    pub(crate) fn network_named(&self, name: &str) -> Option<&Network> {
        self.networks.get(&Name::new(name).ok()?)
    }

    /// Returns the VM's queued or active migration.
    pub fn open_migration(&self, vm: VmId) -> Option<&Migration> {
        self.migrations
            .values()
            .find(|migration| migration.vm == vm && migration.is_open())
    }

    /// Returns the VM's active migration.
    pub fn active_migration(&self, vm: VmId) -> Option<&Migration> {
        self.migrations
            .values()
            .find(|migration| migration.vm == vm && migration.is_active())
    }

    /// Returns one lease for each disk of each VM, held by the VM's owner.
    pub fn leases(&self) -> impl Iterator<Item = Lease> + '_ {
        self.vms.records().flat_map(|vm| {
            vm.disks.iter().map(|disk| Lease {
                vm: vm.id,
                volume: disk.volume,
                path: disk.path.clone(),
                holder: vm.ownership.owner,
                token: vm.ownership.token,
            })
        })
    }

    /// Returns the VMs that a node owns.
    pub fn owned_by(&self, node: NodeId) -> impl Iterator<Item = &Vm> + '_ {
        self.vms.owned_by(node)
    }

    /// Whether a node is expected to be off: it owns no VM, and it is drained or the cluster is shut down.
    pub fn is_in_maintenance(&self, node: &Node) -> bool {
        let shutdown = self.scheduling.shutdown.as_ref();
        let is_shut_down = shutdown
            .is_some_and(|it| node.role == NodeRole::Witness || it.hosts.contains_key(&node.id));
        (node.duty == MaintenanceState::Drained || is_shut_down)
            && self.owned_by(node.id).next().is_none()
    }

    /// VMs without an owner that have a disk which only this node reaches.
    pub fn stranded_without(&self, node: NodeId) -> impl Iterator<Item = &Vm> + '_ {
        let is_local = move |disk: &Disk| {
            self.volumes.get(&disk.volume).is_some_and(|volume| {
                let members = volume.nodes.iter().filter(|id| self.nodes.contains_key(id));
                members.eq([&node])
            })
        };
        let stopped = self.vms.records().filter(|vm| vm.ownership.owner.is_none());
        stopped.filter(move |vm| vm.disks.iter().any(is_local))
    }

    /// Returns the VMs that a node owns or is receiving.
    pub(crate) fn hosted_by(&self, node: NodeId) -> impl Iterator<Item = &Vm> {
        let coming = self
            .migrations
            .values()
            .filter(move |migration| migration.is_active() && migration.to == node)
            .filter(|migration| migration.is_live() && !migration.options.is_in_place())
            .filter_map(|migration| self.vms.get(&migration.vm));
        self.owned_by(node).chain(coming)
    }

    /// Returns the memory (MiB) and vCPUs committed on a node: its VMs, incoming VMs, and memory served for post-copy.
    pub fn committed(&self, node: NodeId) -> (u64, u64) {
        let (memory_mib, vcpus) = self
            .hosted_by(node)
            .fold((0, 0), |(memory_mib, vcpus), vm| {
                let spec = &vm.spec;
                (
                    memory_mib + self.footprint_mib(vm),
                    vcpus + u64::from(spec.vcpus),
                )
            });
        let served = self.served_by(node).map(|vm| self.footprint_mib(vm));
        (memory_mib + served.sum::<u64>(), vcpus)
    }

    /// Returns the VMs whose post-copy source is this node.
    pub fn served_by(&self, node: NodeId) -> impl Iterator<Item = &Vm> + '_ {
        self.vms.with(Key::ServedBy(node))
    }

    pub fn memory_committed_mib(&self, node: NodeId) -> u64 {
        self.committed(node).0
    }

    /// Returns a node's uncommitted memory, less the reserve.
    pub fn memory_free_mib(&self, node: &Node) -> u64 {
        self.memory_limit_mib(node)
            .saturating_sub(self.memory_committed_mib(node.id))
    }

    /// Whether every volume of a VM can fence its former owner automatically. A pass-through LUN cannot.
    pub fn fence_allows_failover(&self, vm: &Vm) -> bool {
        self.every_fence(vm, |fence| fence != FenceClass::None)
    }

    /// Whether a VM may restart elsewhere while its host is alive: failover is enabled, and its storage rejects that
    /// host's late writes.
    pub fn may_leave(&self, vm: &Vm) -> bool {
        vm.spec.failover && self.every_fence(vm, FenceClass::is_enforced)
    }

    pub(crate) fn every_fence(&self, vm: &Vm, is_good: impl Fn(FenceClass) -> bool) -> bool {
        !vm.has_passed_luns()
            && vm.disks.iter().all(|disk| {
                let volume = self.volumes.get(&disk.volume);
                volume.is_some_and(|volume| is_good(self.fence_of(volume)))
            })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replicated::settings::{HotGuest, Transport};
    use crate::testing::{World, spec};

    #[test]
    fn outgoing_migrations_share_node_bandwidth() {
        let mut world = World::new(3, 1_024);
        world.settings(|settings| settings.migration_bandwidth_mib_s = 100);
        let mut leave = |label, to, asked_mib_s: u64| {
            let vm = world.running(label, 64, NodeId(1));
            let (id, _) = world.migrate(vm, to);
            let begun = world.state.migrations.get_mut(&id).unwrap();
            begun.options.bandwidth_max_bytes_s = asked_mib_s << 20;
            let state = &world.state;
            let active = state.migrations.values().filter(|known| known.is_active());
            active
                .map(|known| state.bandwidth_of(known) >> 20)
                .collect::<Vec<_>>()
        };
        assert_eq!(leave("a", NodeId(2), 0), [100]);
        assert_eq!(leave("b", NodeId(3), 20), [50, 20]);
        world.settings(|settings| settings.migration_bandwidth_mib_s = 0);
        let state = &world.state;
        let shares = state
            .migrations
            .values()
            .map(|known| state.bandwidth_of(known) >> 20);
        assert_eq!(shares.collect::<Vec<_>>(), [0, 20]);
    }

    #[test]
    fn expected_downtime_is_the_recent_median() {
        let mut world = World::new(2, 1_024);
        let vm = world.running("a", 64, NodeId(1));
        let mut seen = Vec::new();
        for (blackout_us, to) in [(1_400_000, 2), (9_000, 1), (7_000, 2), (8_000, 1)] {
            let (id, _) = world.migrate(vm, NodeId(to));
            world.cutover(id);
            world.activate(vm);
            let round = |bytes| crate::replicated::state::migration_summary::Round {
                bytes,
                duration_us: bytes,
                ..Default::default()
            };
            let summary = crate::MigrationSummary {
                blackout_us,
                rounds: vec![round(100_000), round(1_000)],
                ..Default::default()
            };
            world.state.migrations.get_mut(&id).unwrap().summary = Some(summary);
            seen.push(world.state.expected_fixed_us(vm));
        }
        assert_eq!(seen, [None, None, Some(8_000), Some(7_000)]);
    }

    #[test]
    fn options_fall_back_to_vm_then_cluster() {
        let mut world = World::new(1, 1_024);
        world.settings(|settings| {
            settings.downtime_max_ms = 200;
            settings.migration_channels = 3;
        });
        let plain = world.create("plain", 64);
        let mut asked = spec(64);
        asked.downtime_max_ms = Some(50);
        let own = world.create_with("own", asked);
        let options = |channels, bandwidth_max_bytes_s, downtime_max_ms| MigrationOptions {
            channels,
            bandwidth_max_bytes_s,
            downtime_max_ms,
            ..MigrationOptions::default()
        };
        for (vm, given, in_force) in [
            (plain, options(0, 0, 0), options(3, 0, 200)),
            (own, options(0, 0, 0), options(3, 0, 50)),
            (plain, options(8, 7, 10), options(8, 7, 10)),
            (own, options(8, 7, 10), options(8, 7, 10)),
        ] {
            let in_force = MigrationOptions {
                hot_guest: Some(HotGuest::Slow),
                transport: Some(Transport::Compression),
                ..in_force
            };
            assert_eq!(given.in_force(world.vm(vm), &world.state), in_force);
        }
        // The `stop` policy allows the predicted downtime plus a margin.
        for (hot_guest, expected_ms, may_ms) in [
            (HotGuest::Slow, 9_000, 200),
            (HotGuest::Stop, 100, 200),
            (HotGuest::Stop, 9_200, 13_700),
            (HotGuest::Stop, u32::MAX, 89_900),
        ] {
            let options = MigrationOptions {
                hot_guest: Some(hot_guest),
                ..options(1, 0, 200)
            };
            assert_eq!(options.blackout_ms(expected_ms), may_ms);
        }
    }

    #[test]
    fn transport_falls_back_to_vm_node_cluster() {
        let mut world = World::new(2, 1_024);
        let vm = world.running("a", 64, NodeId(1));
        let now = |world: &World, asked: &MigrationOptions| {
            let options = asked.in_force(world.vm(vm), &world.state);
            (options.transport, options.channels)
        };
        let asked = MigrationOptions::default();
        world.settings(|settings| settings.migration_channels = 0);
        assert_eq!(now(&world, &asked), (Some(Transport::Compression), 2));
        world.settings(|settings| settings.migration_transport = Transport::Multichannel);
        assert_eq!(now(&world, &asked), (Some(Transport::Multichannel), 4));
        let node = world.state.nodes.get_mut(&NodeId(1)).unwrap();
        node.facts.migration_transport = Some(Transport::Tcp);
        assert_eq!(now(&world, &asked), (Some(Transport::Tcp), 1));
        let vm_of = world.state.vms.get_mut(&vm).unwrap();
        vm_of.spec.migration_transport = Some(Transport::Compression);
        assert_eq!(now(&world, &asked), (Some(Transport::Compression), 2));
        let asked = MigrationOptions {
            transport: Some(Transport::Tcp),
            channels: 3,
            ..asked
        };
        assert_eq!(now(&world, &asked), (Some(Transport::Tcp), 3));
    }
}
