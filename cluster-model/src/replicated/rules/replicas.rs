//! Finds the snapshots of a replica, and decides whether its VM can send, receive or start now.

use std::ops::RangeInclusive;

use super::preparation::spread;
use super::snapshots::SNAPSHOTS_MAX;
use crate::ids::{LogIndex, NodeId, SnapshotId, VmId};
use crate::replicated::state::operations::Task;
use crate::replicated::state::replicas::{PassId, PointKind, Replica, ReplicaId, ReplicaSnapshot};
use crate::replicated::state::{
    Bus, ClusterState, Definition, Desired, Device, Disk, Key, Liveness, Node, NodeRole, Snapshot,
    Vm, Volume,
};
use crate::text::text;

/// The replicated VMs of one cluster. Paired clusters report on all of them in one message.
pub(crate) const REPLICAS_MAX: usize = 2_000;
/// A pass takes about ten log entries in each cluster.
pub(crate) const EVERY_S: RangeInclusive<u32> = 30..=86_400;
/// Together with a user's snapshots and the change trackers, these fit [`SNAPSHOTS_MAX`].
pub(crate) const RETAINED_POINTS: RangeInclusive<u32> = 0..=31;
pub(crate) const RETAINED_EVERY_S: RangeInclusive<u32> = 30..=31 * 86_400;
pub(crate) const VERIFY_EVERY_S: RangeInclusive<u32> = 30..=90 * 86_400;
/// At a lower rate, one block would take longer than a second.
pub(crate) const BANDWIDTH_BYTES_S: RangeInclusive<u64> = 64 << 10..=1 << 40;

impl Replica {
    /// Whether this cluster may run the VM.
    pub fn is_primary(&self) -> bool {
        self.is_primary_in(self.role.term)
    }

    pub(crate) fn is_primary_in(&self, term: u64) -> bool {
        term.is_multiple_of(2) == self.is_first_site
    }

    /// Whether the role is known to be on the volume, so that it may take effect.
    pub fn is_recorded(&self) -> bool {
        let revision = self.recorded.map(|(revision, _)| revision);
        revision == Some(self.role.revision) && !self.must_read_role
    }

    /// Whether the other cluster has reported a later term.
    pub(crate) fn is_superseded(&self) -> bool {
        self.peer.is_some_and(|peer| peer.term > self.role.term)
    }

    /// Whether this cluster has taken the VM over, and the other has not confirmed that.
    pub fn is_takeover_unheard(&self) -> bool {
        let heard = self.peer.map_or(0, |peer| peer.term);
        self.is_primary() && heard < self.role.term && !self.is_abandoned
    }

    /// Whether both clusters may run the VM, because this one does not let the other stop it.
    pub(crate) fn is_disputed(&self) -> bool {
        self.is_primary() && self.is_superseded() && !self.role.consents && !self.is_abandoned
    }
}

impl Snapshot {
    /// The ID and kind of a recovery point.
    pub fn point(&self) -> Option<(PassId, PointKind)> {
        match self.replica? {
            ReplicaSnapshot::Point { id, kind, .. } => Some((id, kind)),
            ReplicaSnapshot::Tracker(_) | ReplicaSnapshot::Capture(_) => None,
        }
    }

    /// Whether a pass reads it. Unlike other copies, a pass can continue without its snapshot.
    pub(crate) fn is_capture(&self) -> bool {
        matches!(self.replica, Some(ReplicaSnapshot::Capture(_)))
    }

    /// Whether a replica has created it, and is about to take or remove it.
    pub(crate) fn is_passing(&self) -> bool {
        let is_settled = self.taken && !self.deleted && self.is_made();
        self.is_capture() || (self.replica.is_some() && !is_settled)
    }
}

impl Disk {
    /// Identifies the disk with this number in both clusters: its slot, or `None` for the NVRAM.
    pub(crate) fn replica_key(&self, number: usize) -> Option<usize> {
        (self.bus != Bus::Nvram).then(|| self.slot.map_or(number, usize::from))
    }
}

impl Vm {
    /// Whether only an administrator may delete this snapshot: any of a replica, and a former primary's own writes.
    pub(crate) fn protects_point(&self, id: SnapshotId) -> bool {
        let point = self.snapshot(id).and_then(Snapshot::point);
        self.is_replica() || matches!(point, Some((_, PointKind::Unreplicated)))
    }

    /// The trackers of earlier passes, on which a pass can be based.
    pub fn pass_bases(&self, pass: PassId) -> impl Iterator<Item = (PassId, &Snapshot)> {
        let usable = self.snapshots.iter().filter(|it| it.taken && !it.deleted);
        usable.filter_map(move |snapshot| match snapshot.replica? {
            ReplicaSnapshot::Tracker(id) if id != pass => Some((id, snapshot)),
            _ => None,
        })
    }

    /// Whether the VM is the replica of one in another cluster.
    pub fn is_replica(&self) -> bool {
        self.replica.as_ref().is_some_and(|it| !it.is_primary())
    }

    /// The recovery points, oldest first.
    pub fn points(&self) -> impl DoubleEndedIterator<Item = &Snapshot> {
        let snapshots = self.snapshots.iter();
        snapshots.filter(|it| !it.deleted && it.point().is_some())
    }

    /// The point from which a failover starts by default.
    pub(crate) fn newest_point(&self) -> Option<&Snapshot> {
        let is_verified = |it: &&Snapshot| !matches!(it.point(), Some((_, PointKind::Unverified)));
        self.points()
            .rfind(is_verified)
            .or(self.points().next_back())
    }

    /// The time of the newest point that the receiving cluster has, in ms since the Unix epoch.
    pub fn newest_point_at_ms(&self) -> Option<u64> {
        match self.replica.as_ref()? {
            replica if replica.is_primary() => replica.sending.point_at_ms,
            _ => self.newest_received_point().map(|it| it.at_ms),
        }
    }

    /// Unlike [`Vm::newest_point`], this is never the disks of a former primary.
    pub(crate) fn newest_received_point(&self) -> Option<&Snapshot> {
        let is_received = |kind| matches!(kind, PointKind::Latest | PointKind::Retained);
        self.points()
            .rfind(|it| it.point().is_some_and(|(_, kind)| is_received(kind)))
    }

    /// The newest verified point that existed at a time. The sender, which may lie, has no influence on the choice.
    pub fn point_before(&self, time_ms: u64) -> Option<&Snapshot> {
        self.points().rfind(|it| {
            matches!(it.replica, Some(ReplicaSnapshot::Point { kind, created_at_ms, .. })
                if kind != PointKind::Unverified && created_at_ms <= time_ms)
        })
    }

    /// The points that a retention of `count` older ones does not keep.
    pub fn surplus_points(&self, count: u32) -> impl Iterator<Item = &Snapshot> {
        let needed = [
            self.newest_received_point().map(|it| it.id),
            self.reverts_to,
        ];
        let is_retained = |it: &&Snapshot| matches!(it.point(), Some((_, PointKind::Retained)));
        let surplus = self.points().rev().filter(is_retained).skip(count as usize);
        surplus.filter(move |it| !needed.contains(&Some(it.id)))
    }

    /// Whether ending the replication deletes the VM, because it is a replica whose first copy is incomplete.
    pub fn is_unfinished_replica(&self) -> bool {
        self.has_received_disks() && self.points().next().is_none()
    }

    /// Whether passes may have written the disks, so that only the points have a state that the guest had.
    pub(crate) fn has_received_disks(&self) -> bool {
        // A former primary's disks are its own until they are a point. After a recovery, it may be the primary.
        let is_settled = |it: &Replica| !it.must_read_role && it.receiving.must_keep.is_none();
        self.is_replica() && self.replica.as_deref().is_some_and(is_settled)
    }

    /// The snapshot with this purpose, unless it is deleted.
    pub fn replica_snapshot(&self, purpose: ReplicaSnapshot) -> Option<&Snapshot> {
        let mut snapshots = self.snapshots.iter();
        snapshots.find(|it| it.replica == Some(purpose) && !it.deleted)
    }

    /// Returns the VM as it was at a snapshot: with the snapshot's disks and sizes, and a point's definition.
    pub fn at_snapshot(&self, snapshot: &Snapshot) -> Vm {
        // Disks are matched by position, because a recovery gives them other IDs.
        let listed = self.earlier_definition(snapshot).map(|it| &it.disks);
        let listed = listed.filter(|it| it.len() == snapshot.disk_bytes.len());
        let disks = snapshot.disk_bytes.iter().enumerate();
        let disks = disks.filter_map(|(index, size_bytes)| {
            let file = self.disk_of(snapshot, index)?;
            let device = listed.and_then(|it| it.get(index)).unwrap_or(file);
            Some(Disk {
                size_bytes: *size_bytes,
                grows_to: None,
                bus: device.bus,
                slot: device.slot,
                serial: device.serial.clone(),
                read_only: device.read_only,
                limits: device.limits,
                ..file.clone()
            })
        });
        Vm {
            disks: disks.collect(),
            ..self.defined_at(snapshot)
        }
    }

    /// The definition of a point that predates the VM's present one.
    fn earlier_definition(&self, snapshot: &Snapshot) -> Option<&Definition> {
        let (id, _) = snapshot.point()?;
        let mut earlier = self.replica.as_ref()?.earlier.iter();
        Some(&earlier.find(|(points, _)| points.contains(&id))?.1)
    }

    /// Returns the VM with the definition of a point. Its files stay as they are.
    pub(crate) fn defined_at(&self, snapshot: &Snapshot) -> Vm {
        let mut then = self.clone();
        then.pending = self.earlier_definition(snapshot).cloned().map(Box::new);
        let definition = then.wanted();
        for disk in &mut then.disks {
            if let Some(former) = definition.disks.iter().find(|it| it.id == disk.id) {
                disk.clone_from(former);
            }
        }
        (then.spec, then.pending) = (definition.spec, None);
        then
    }

    /// Whether the snapshots that a monitor is about to take need no freeze of the guest's file systems.
    pub fn skips_freeze(&self) -> bool {
        let mut pending = self.snapshots.iter().filter(|it| !it.taken);
        let makes_no_point = |it: &Replica| it.sending.pass.is_none();
        (self.replica.as_deref()).is_some_and(|it| !it.options.quiesce || makes_no_point(it))
            && pending.all(|it| it.replica.is_some())
    }
}

impl ClusterState {
    /// The VMs that have a replica or are one.
    pub fn replicated(&self) -> impl Iterator<Item = (&Vm, &Replica)> {
        let vms = self.vms.with(Key::Replicated);
        vms.filter_map(|vm| Some((vm, vm.replica.as_deref()?)))
    }

    /// Finds the VM of a replica that involves `cluster`.
    pub fn replica_with(&self, cluster: &str, id: ReplicaId) -> Option<(&Vm, &Replica)> {
        let vms = self.vms.with(Key::Replica(id));
        let mut records = vms.filter_map(|vm| Some((vm, vm.replica.as_deref()?)));
        records.find(|(_, it)| it.target.cluster == cluster)
    }

    /// The node that sends or receives a VM's data, and records its role.
    pub fn replica_node(&self, vm: &Vm) -> Option<NodeId> {
        let writer = vm.replica.as_ref()?.receiving.writer;
        let is_up = |node: &&Node| node.liveness == Liveness::Up;
        let reaches = |node: &&Node| {
            let mut volumes = vm.disks.iter().map(|disk| self.volumes.get(&disk.volume));
            volumes.all(|volume| volume.is_some_and(|it| it.reaches(node.id)))
        };
        let chosen = || {
            if vm.is_replica() {
                let writer = writer.and_then(|it| self.nodes.get(&it));
                let spread = || self.preparers(vm).min_by_key(|it| spread(vm, it.id));
                writer.filter(is_up).filter(reaches).or_else(spread)
            } else {
                // A backup of a stopped VM's directory reads on the same node.
                let mut able = self.nodes.values().filter(is_up).filter(reaches);
                able.find(|it| it.role != NodeRole::Witness)
            }
        };
        vm.ownership.owner.or_else(|| chosen().map(|it| it.id))
    }

    /// Explains why a VM that should run must wait for its replica's record.
    pub(crate) fn replica_wait(&self, vm: &Vm) -> Option<&'static str> {
        let replica = vm.replica.as_ref()?;
        let is_current = replica.is_primary()
            && !replica.must_read_role
            && (replica.is_recorded() || replica.role.term == 0);
        (!is_current).then(|| text!(ReplicaRolePending))
    }

    /// Explains why a volume cannot hold a replica. A late write of a lost node would put old data into a point.
    pub fn replica_volume_problem(&self, vm: &Vm) -> Option<String> {
        let volumes = vm
            .disks
            .iter()
            .filter_map(|it| self.volumes.get(&it.volume));
        let problem = |volume: &Volume| match &volume.name {
            name if !volume.allows_stopped_fill() => Some(text!(ReplicaVolumeUnfenced, name)),
            name if self.is_shared(volume.id) => Some(text!(ReplicaVolumeShared, name)),
            _ => None,
        };
        volumes.filter_map(problem).next()
    }

    /// Explains why a VM cannot have a replica.
    pub(crate) fn replication_problem(&self, vm: &Vm) -> Option<String> {
        let mut volumes = vm
            .disks
            .iter()
            .filter_map(|it| self.volumes.get(&it.volume));
        if vm.disks.is_empty() {
            Some(text!(ReplicaWithoutDisks, vm = vm.name))
        } else if vm.uses_san() || volumes.any(Volume::is_device) {
            Some(text!(ReplicaOfDevice, vm = vm.name))
        } else {
            None
        }
    }

    /// Explains why the files of a VM cannot be trusted, or are about to change.
    fn replica_files_wait(&self, vm: &Vm) -> Option<String> {
        let is_stopped = vm.ownership.owner.is_none();
        let changes_files = |task: &Task| match task {
            Task::MoveDisks { .. } | Task::Restore { .. } => true,
            // These take a snapshot or a token later on.
            Task::Backup { .. } | Task::Fill { .. } => vm.is_replica(),
            _ => false,
        };
        let mut operations = self.open_operations();
        if let Some(why) = self.comparison_wait(vm).or_else(|| vm.disk_mismatch()) {
            Some(why)
        } else if is_stopped && vm.has_unprepared_disks() {
            Some(vm.preparation_advice())
        } else if let Some(why) = self.disk_doubt(vm).filter(|_| is_stopped) {
            Some(why)
        } else if let Some(other) =
            operations.find(|it| it.task.vm() == Some(vm.id) && changes_files(&it.task))
        {
            Some(text!(OperationBusy, other = other.id, subject = vm.name))
        } else {
            let doing = text!(BusyPreparing);
            (self.preparing_node(vm)).map(|_| text!(VmBusy, vm = vm.name, doing))
        }
    }

    /// Explains why the primary cannot send now.
    pub(crate) fn sending_wait(&self, vm: &Vm) -> Option<String> {
        let replica = vm.replica.as_ref()?;
        let (name, cluster) = (&vm.name, self.remotes.label(&replica.target.cluster));
        if replica.is_abandoned {
            Some(text!(ReplicaAbandoned, cluster, name))
        } else if replica.is_superseded() {
            Some(text!(ReplicaDisputed, cluster, name))
        } else if !replica.is_primary() || !replica.is_recorded() {
            Some(text!(ReplicaRolePending).into())
        } else {
            (self.replication_problem(vm)).or_else(|| self.replica_files_wait(vm))
        }
    }

    /// Explains why a new pass must wait. Its snapshots would delay these changes.
    pub(crate) fn pass_wait(&self, vm: &Vm) -> Option<String> {
        let devices = self.device_changes(vm);
        let changes_disks = !devices.new_disks.is_empty()
            || (devices.removed.iter()).any(|it| matches!(it, Device::Disk(_)))
            || vm.has_unprepared_disks();
        let name = &vm.name;
        if self.open_migration(vm.id).is_some() {
            Some(text!(VmIsMigrating).into())
        } else if vm.reverts_to.is_some() {
            Some(text!(SnapshotWhileReverting, vm = name))
        } else if changes_disks || vm.saving().is_some() || vm.must_merge_first() {
            Some(text!(ReplicaAwaitsDisks, name))
        } else {
            None
        }
    }

    /// Explains why a replica cannot receive now.
    pub fn receiving_wait(&self, vm: &Vm) -> Option<String> {
        let is_ready = vm.replica.as_ref().is_some_and(|it| {
            !it.is_primary() && it.is_recorded() && it.receiving.must_keep.is_none()
        });
        if !is_ready || vm.ownership.owner.is_some() {
            let pending = text!(ReplicaRolePending).into();
            return self.replica_files_wait(vm).or(Some(pending));
        }
        let is_full = vm.must_merge_first() || vm.snapshots.len() + 2 > SNAPSHOTS_MAX;
        (self.replica_volume_problem(vm))
            .or_else(|| self.replica_files_wait(vm))
            .or_else(|| is_full.then(|| text!(ReplicaAwaitsMerges, name = vm.name)))
    }

    /// The VMs that change sides together.
    pub(crate) fn switch_group(&self, group: LogIndex) -> impl Iterator<Item = &Vm> {
        let members = self.replicated();
        let members = members.filter(move |(_, it)| it.switch.is_some_and(|it| it.group == group));
        members.map(|(vm, _)| vm)
    }

    /// Returns the next step of a switch. Guests stop in the reverse of their start order, as in a cluster shutdown.
    pub(crate) fn switch_step(&self, group: LogIndex) -> Option<SwitchStep> {
        let members: Vec<&Vm> = self.switch_group(group).collect();
        let is_stopping = |vm: &&Vm| vm.desired == Desired::Stopped && vm.ownership.owner.is_some();
        if members.is_empty() || members.iter().any(is_stopping) {
            return None;
        }
        let rank = |vm: &&Vm| {
            let order = vm.spec.scheduling.start_order;
            (order == 0, order)
        };
        let running = members.iter().filter(|vm| vm.desired == Desired::Running);
        if let Some(highest) = running.clone().map(rank).max() {
            let due = running.filter(|vm| rank(vm) == highest);
            return Some(SwitchStep::Stop(due.map(|vm| vm.id).collect()));
        }
        let is_sent = |vm: &&Vm| {
            let replica = vm.replica.as_ref().filter(|it| it.is_recorded());
            replica.and_then(|it| it.switch?.point).is_some()
        };
        members.iter().all(is_sent).then_some(SwitchStep::Commit)
    }
}

/// A step of a switch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum SwitchStep {
    Stop(Vec<VmId>),
    Commit,
}
