//! Defines the mark on a VM's record that may be older than its files, and the evidence that removes it.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::replicas::PassId;
use super::{Definition, Disk, MergeStage, RoleDoubt, Snapshot, StoredReplica, Vm, VmUuid};
use crate::ids::{LogIndex, Name, SnapshotId, Token, VmId, VolumeId};
use crate::text::text;

/// The state of a record that is not yet known to describe the VM's files.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StaleRecord {
    /// The entry that marked the record. An earlier listing proves nothing.
    pub(crate) since: LogIndex,
    /// The time of that entry, in ms since the Unix epoch.
    pub(crate) at_ms: u64,
    /// The volumes that the record has yet to be compared with.
    pub(crate) unchecked: BTreeSet<VolumeId>,
    /// The other volumes that have yet to be searched, because none of its disks is known to exist. A lost log may
    /// have created the disks, and moved them there.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) unsearched: BTreeSet<VolumeId>,
    /// The differences found so far, until an administrator accepts the disks.
    pub(crate) changes: DiskChanges,
    /// Whether a disk may have been claimed under a token that the recovered log does not know.
    #[serde(default)]
    pub(crate) may_be_claimed: bool,
    /// Set from a recovery until the last comparison.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) search: Option<SnapshotSearch>,
    /// Whether a stored definition has a pending revert that the record lacks.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) lacks_revert: bool,
    /// Set while another cluster may run the VM, until an administrator accepts the disks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) role_doubt: Option<RoleDoubt>,
}

impl StaleRecord {
    /// Whether the comparisons have ended without recovering a pending revert.
    pub(crate) fn has_lost_revert(&self) -> bool {
        self.lacks_revert && self.unchecked.is_empty()
    }
}

/// The evidence about the snapshots and the replica of a recovered VM.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SnapshotSearch {
    /// The files that the recovered log was deleting. A definition that lags still lists them.
    pub(crate) deleted: BTreeSet<String>,
    pub(crate) found: BTreeMap<VolumeId, FoundSnapshots>,
    /// The snapshots that should return: those of the record, until a definition lists them.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) names: BTreeSet<Name>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) replica: Option<Box<StoredReplica>>,
    /// The hardware of that replica's points.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) hardware: Vec<(BTreeSet<PassId>, Definition)>,
    /// See [`super::FoundReplica::Reordered`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_reordered: bool,
    /// Holds the VM unless a definition has a replica.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) role_doubt: Option<RoleDoubt>,
}

/// The snapshots in a VM's definition on one volume, as far as the files on that volume confirm them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FoundSnapshots {
    /// From level 6, a long list takes several reports.
    pub(crate) snapshots: Vec<Snapshot>,
    pub(crate) reverts_to: Option<SnapshotId>,
    pub(crate) revert_begun: bool,
    /// Whether no owner can have completed the revert since.
    pub(crate) is_unclaimed: bool,
    /// The names of all snapshots in the definition, including those that the files refute.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) names: BTreeSet<Name>,
}

impl Snapshot {
    /// Whether a user or a replica keeps it, so that a recovery must return or name it.
    pub fn is_lasting(&self) -> bool {
        self.keeps == super::SnapshotKind::Contents
            && self.taken
            && !self.temporary
            && !self.deleted
    }

    /// Makes a found snapshot one that only older ones are read through.
    ///
    /// Its merge starts again from the first stage, and skips the blocks that it has copied before. It must never be
    /// written, because that merge may have shortened its files.
    pub(crate) fn resume_merge(&mut self) {
        (self.taken, self.temporary, self.deleted) = (true, true, true);
        (self.memory, self.merge) = (None, Some(MergeStage::Retired));
    }
}

/// Returns the names that none of the recovered snapshots has.
pub(crate) fn names_of_lost(names: &BTreeSet<Name>, recovered: &[Snapshot]) -> Vec<String> {
    let is_lost = |name: &&Name| {
        !recovered
            .iter()
            .any(|it| it.is_lasting() && it.name == **name)
    };
    let lost = names.iter().filter(is_lost);
    lost.map(ToString::to_string).collect()
}

/// The differences between a record's disks and the definition on the storage. Each disk is named `VOLUME:FILE`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskChanges {
    /// The disks that only the stored definition has.
    pub(crate) added: BTreeSet<String>,
    /// The disks that only the record has.
    pub(crate) removed: BTreeSet<String>,
}

impl DiskChanges {
    pub(crate) fn is_empty(&self) -> bool {
        self.added.is_empty() && self.removed.is_empty()
    }
}

/// The result of comparing the stale records with one volume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Comparison {
    /// The last entry that the node had applied before it read the volume.
    pub(crate) as_of: LogIndex,
    /// The disk files that exist although their records say otherwise, the backed files that exist, and the block
    /// maps that those still need.
    pub(crate) created: BTreeSet<String>,
    pub(crate) changed: BTreeMap<VmId, DiskChanges>,
    /// The VMs with unknown tokens whose files on this volume have not been claimed since the recovered state.
    #[serde(default)]
    pub(crate) unclaimed: BTreeSet<VmId>,
    /// The files that need another image than their records say, because a lost log has reused their names.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) backings: BTreeMap<String, super::Backing>,
    /// The kept block maps that a lost log has deleted, because their disks are complete.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) deleted_maps: BTreeSet<String>,
}

/// The contents of a volume, as a node has read them.
#[derive(Clone, Debug, Default)]
pub struct VolumeListing {
    /// The disk files by name, with their sizes in bytes and their fencing tokens.
    pub files: BTreeMap<String, (u64, Token)>,
    /// The disks of each VM definition that the volume stores.
    pub definitions: BTreeMap<VmUuid, Vec<DefinedDisk>>,
}

/// A disk in a stored definition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DefinedDisk {
    /// The volume's name in the cluster that wrote the definition.
    pub volume_name: String,
    pub volume_uuid: String,
    pub path: String,
    /// Whether its file had been created.
    pub made: bool,
}

impl Vm {
    /// Returns the reason that the VM cannot start without an administrator. Show it with [`crate::worded`].
    pub fn hold(&self) -> Option<String> {
        self.held.clone().or_else(|| self.disk_mismatch())
    }

    /// Whether [`Vm::hold`] has a reason.
    pub fn is_held(&self) -> bool {
        let stale = self.stale.as_ref();
        self.held.is_some()
            || stale.is_some_and(|stale| {
                !stale.changes.is_empty() || stale.role_doubt.is_some() || stale.has_lost_revert()
            })
    }

    /// Whether a scan has created the record from the stored definition, and still awaits the rest of it.
    pub fn is_recreated(&self) -> bool {
        self.stale
            .as_ref()
            .is_some_and(|it| it.since.0 == self.id.0)
    }

    /// Names the snapshots that a recovery has lost, in as many events as they need.
    pub(crate) fn describe_lost(&self, names: &[String]) -> Vec<String> {
        /// The longest names of this number fit into an event.
        const NAMES_MAX: usize = 24;
        let describe =
            |names: &[String]| text!(SnapshotsLost, vm = self.name, names = names.join(", "));
        names.chunks(NAMES_MAX).map(describe).collect()
    }

    /// Whether the comparison has found that every disk of the record was removed or moved later.
    pub(crate) fn has_lost_all_disks(&self) -> bool {
        let is_removed = |disk: &Disk| {
            let removed = self.stale.iter().flat_map(|it| &it.changes.removed);
            let mut removed = removed.filter_map(|it| it.split_once(':'));
            removed.any(|(_, path)| path == disk.path)
        };
        !self.disks.is_empty() && self.disks.iter().all(is_removed)
    }

    /// Describes why the record's disks may not be the VM's current ones, and what to do about it.
    pub fn disk_mismatch(&self) -> Option<String> {
        let stale = self.stale.as_ref()?;
        let (changes, vm) = (&stale.changes, &self.name);
        if changes.is_empty() {
            let doubt = stale.role_doubt.as_ref().map(|it| it.advice(self));
            return doubt.or_else(|| stale.has_lost_revert().then(|| text!(RevertLost, vm)));
        }
        let list = |disks: &BTreeSet<String>| Vec::from_iter(disks.iter().cloned()).join(", ");
        if self.has_lost_all_disks() {
            return Some(
                match changes.added.first().and_then(|it| it.split_once(':')) {
                    Some((volume, _)) => {
                        text!(DisksMovedLater, vm, volume, disks = list(&changes.added))
                    }
                    None => text!(DisksAbandonedLater, vm),
                },
            );
        }
        let mut found = String::new();
        if !changes.added.is_empty() {
            found += &text!(DisksAddedLater, vm, disks = list(&changes.added));
        }
        if !changes.removed.is_empty() {
            found += &text!(DisksRemovedLater, vm, disks = list(&changes.removed));
        }
        Some(text!(StoredDisksDiffer, vm, found))
    }

    /// The volumes that the record has yet to be compared with.
    pub(crate) fn unchecked_volumes(&self) -> impl Iterator<Item = VolumeId> + '_ {
        let stale = self.stale.iter();
        let volumes = stale.flat_map(|it| it.unchecked.iter().chain(&it.unsearched));
        volumes.copied()
    }
}
