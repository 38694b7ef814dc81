//! Answers what differs for volumes that are shared with other clusters, and for VMs that came from one.

use super::remotes::{Birth, Share, VolumeOwner};
use super::{ClusterState, Key, Vm, VmUuid};
use crate::ids::{Name, VmId, VolumeId};
use crate::text::text;

/// The digits of a cluster's ID that its file names begin with on a borrowed volume.
const PREFIX_DIGITS: usize = 8;

impl ClusterState {
    /// Whether other clusters use this volume, so that an unknown file may be theirs.
    pub fn is_shared(&self, volume: VolumeId) -> bool {
        self.remotes.shares.contains_key(&volume)
    }

    /// Whether another cluster can reach one of this VM's disks.
    pub fn has_shared_disk(&self, vm: &super::Vm) -> bool {
        vm.disks.iter().any(|disk| self.is_shared(disk.volume))
    }

    /// Whether this volume belongs to another cluster.
    pub fn is_borrowed(&self, volume: VolumeId) -> bool {
        matches!(self.remotes.shares.get(&volume), Some(Share::Borrowed(_)))
    }

    /// The identity under which this cluster accesses a volume.
    pub fn volume_owner(&self, volume: VolumeId) -> VolumeOwner {
        match (self.remotes.shares.get(&volume), &self.cluster) {
            (Some(Share::Borrowed(owner)), _) => owner.clone(),
            (_, Some(cluster)) => VolumeOwner {
                cluster: cluster.id.clone(),
                broker_uid: cluster.broker_uid,
            },
            (_, None) => VolumeOwner::default(),
        }
    }

    /// Makes a generated file name unique among the clusters that use a volume.
    ///
    /// Generated names contain log indices, which every cluster has. A borrower therefore adds a prefix, which no VM name can have.
    pub(crate) fn file_name(&self, volume: VolumeId, generated: String) -> String {
        if !self.is_shared(volume) {
            return generated;
        }
        // The name of a moved disk begins with its former name, which may have any cluster's prefix.
        let name = generated.rsplit('_').next().unwrap_or_default();
        let name = name.trim_start_matches('.');
        match self.cluster.as_ref().filter(|_| self.is_borrowed(volume)) {
            Some(cluster) => format!("{:0<PREFIX_DIGITS$.PREFIX_DIGITS$}_{name}", cluster.id),
            None => name.to_owned(),
        }
    }

    /// Returns the cluster that created a VM, and the VM's ID there.
    pub fn birth_of(&self, vm: VmId) -> Birth {
        match self.remotes.origins.get(&vm) {
            Some(origin) => origin.birth.clone(),
            None => Birth {
                cluster: self.cluster_id().to_owned(),
                vm,
            },
        }
    }

    /// The UUID that identifies a VM in every cluster, whether or not a move has qualified its own.
    pub(crate) fn global_uuid(&self, vm: &Vm) -> VmUuid {
        vm.uuid().qualified(&self.birth_of(vm.id).cluster)
    }

    /// Finds the VM that has this UUID here, or in a cluster that has qualified it.
    pub fn vm_known_as(&self, uuid: VmUuid) -> Option<&Vm> {
        let candidates = [uuid, uuid.in_guest()].into_iter();
        let mut candidates = candidates.flat_map(|it| self.vms.with(Key::uuid(it)));
        candidates.find(|vm| vm.uuid() == uuid || self.global_uuid(vm) == uuid)
    }

    /// Identifies a VM in its backups. Unlike a UUID, no caller can choose this.
    pub fn backup_origin(&self, vm: VmId) -> String {
        format!("{}/{}", self.cluster_id(), vm.0)
    }

    /// Finds the VM of which a backup was made, if that is certain. Anyone can give a new VM the UUID of a deleted or
    /// foreign one, so the origin must match too. IDs can repeat after a recovery, so the VM must also have existed here
    /// at the time, which a manifest records in whole seconds.
    pub fn vm_of_backup(&self, uuid: VmUuid, origin: &str, taken_at_ms: u64) -> Option<&Vm> {
        if self.level < crate::feature_levels::CREATION_TIMES {
            return None;
        }
        self.vm_known_as(uuid).filter(|vm| {
            self.backup_origin(vm.id) == origin
                && vm.created_at_ms / 1_000 <= taken_at_ms / 1_000
                && !self.remotes.origins.contains_key(&vm.id)
        })
    }

    /// The VMs that count against a peer's allowance.
    pub(crate) fn received_from<'s>(&'s self, cluster: &'s str) -> impl Iterator<Item = &'s Vm> {
        let origins = self.remotes.origins.iter();
        let theirs = origins.filter(move |(_, origin)| origin.cluster == cluster);
        theirs.filter_map(|(vm, _)| self.vms.get(vm))
    }

    /// Returns the reason that a move between clusters blocks changes to a VM.
    pub fn locked_by_remote(&self, vm: VmId) -> Option<String> {
        let remotes = &self.remotes;
        if let Some(import) = remotes.import_of(vm) {
            let cluster = remotes.label(&import.cluster);
            return Some(text!(LockedArriving, cluster, id = vm.0));
        }
        if remotes.unconfirmed.contains_key(&vm) {
            let asked = remotes.peers.iter().filter(|(_, peer)| peer.must_ask);
            let names: Vec<&str> = asked.map(|(name, _)| name.as_str()).collect();
            return Some(text!(LockedUnconfirmed, clusters = names.join(", ")));
        }
        if remotes.exports.is_empty() {
            return None;
        }
        let migration = self.open_migration(vm)?;
        let cluster = remotes.label(&migration.remote.as_ref()?.cluster);
        Some(text!(LockedLeaving, cluster, migration = migration.id))
    }

    pub fn has_backup_schedule(&self, vm: &Vm) -> bool {
        let mut schedules = self.operations.schedules.values();
        schedules.any(|it| it.selects(vm))
    }

    /// The names of the rules and of the backup schedules that apply to a VM.
    pub(crate) fn policies_of(&self, vm: &Vm) -> (Vec<&Name>, Vec<&Name>) {
        let (id, tags) = (self.member_id(vm), &vm.spec.tags);
        let rules = self
            .rules
            .iter()
            .filter(|(_, it)| it.terms().covers(id, tags));
        let schedules = self.operations.schedules.iter();
        let schedules = schedules.filter(|(_, it)| it.selects(vm));
        (
            rules.map(|(name, _)| name).collect(),
            schedules.map(|(name, _)| name).collect(),
        )
    }

    pub(crate) fn cluster_id(&self) -> &str {
        self.cluster.as_ref().map_or("", |cluster| &cluster.id)
    }
}
