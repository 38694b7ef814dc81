//! Applies the steps of growing a disk.
//!
//! ```text
//!  asked for ─► the owner has its file grown ─► in the log ─► its monitor tells the guest ─► in the log
//!  VM off: a preparation has its file grown ─► in the log
//! ```
//!
//! The size in the log never exceeds the size of the file.
//!
//! An unanswered resize call may execute late, and would truncate the file if it followed a later resize. A new token
//! therefore separates two resizes, so that the storage rejects the earlier call.

use super::{Applied, Entry};
use crate::feature_levels::{PREPARED_DISKS, SNAPSHOT_LAYOUTS};
use crate::ids::{Token, VmId};
use crate::replicated::event::{Object, Severity};
use crate::replicated::limits;
use crate::replicated::rejection::Rejection;
use crate::replicated::reply::Outcome;
use crate::replicated::state::{Bus, ClusterState, OwnershipCause, SnapshotKind, Vm, Volume};
use crate::text::text;

fn bad<T>(problem: impl Into<String>) -> Result<T, Rejection> {
    Err(Rejection::BadSpec {
        field: "disk".into(),
        problem: problem.into(),
    })
}

/// A pending resize of a VM's disks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Growth {
    /// The target size of each disk, in bytes.
    pub sizes: Vec<u64>,
    /// Whether the files have grown, so that only notifying the guest remains.
    pub is_made: bool,
}

impl Vm {
    /// Returns the pending resize, unless it must wait for a snapshot to be taken or removed.
    pub fn growth(&self) -> Option<Growth> {
        let grows = self.disks.iter().any(|disk| disk.grows_to.is_some());
        if !grows || !self.snapshots_are_settled() || !self.disks_made() {
            return None;
        }
        let sizes = self.disks.iter();
        let sizes = sizes.map(|disk| disk.grows_to.unwrap_or(disk.size_bytes));
        let sizes: Vec<u64> = sizes.collect();
        let mut disks = self.disks.iter().zip(&sizes);
        let is_made = disks.all(|(disk, to)| disk.size_bytes == *to);
        Some(Growth { sizes, is_made })
    }
}

impl ClusterState {
    /// Whether a resize step is due. An active migration delays it.
    pub fn growth_due(&self, vm: &Vm) -> bool {
        vm.growth().is_some() && self.active_migration(vm.id).is_none()
    }

    pub(super) fn grow_disk(
        &mut self,
        entry: &mut Entry<'_>,
        vm: VmId,
        number: u32,
        size_bytes: u64,
    ) -> Applied {
        let known = self.vm(vm)?;
        known.check_not_attaching()?;
        let name = known.name.clone();
        let Some(disk) = known.disks.get(number as usize) else {
            return bad(text!(NoSuchDisk, name, number));
        };
        if disk.grows_to == Some(size_bytes) {
            // A repeated request must not cancel the guest's notification.
            return Ok(Outcome::Nothing);
        }
        if disk.bus == Bus::Nvram {
            return bad(text!(ResizeNvram, number, name));
        }
        if disk.read_only && known.has_guest_state() {
            return bad(text!(ResizeReadOnly, number, name));
        }
        let has = disk.size_bytes;
        if size_bytes < has || (size_bytes == has && disk.grows_to.is_none()) {
            return bad(text!(ResizeSmaller, number, name, has));
        }
        let sizes = known.disks.iter().enumerate().map(|(at, disk)| {
            let grows = at == number as usize;
            if grows { size_bytes } else { disk.size_bytes }
        });
        limits::check_spec(&known.spec, sizes)?;
        let volume = self.volumes.get(&disk.volume);
        if volume.is_some_and(Volume::is_device) {
            return bad(text!(ResizeDevice, number, name));
        }
        let keeps =
            |known: &&crate::Snapshot| known.keeps == SnapshotKind::Contents && !known.deleted;
        if let Some(snapshot) = known.snapshots.iter().find(keeps) {
            if self.level < SNAPSHOT_LAYOUTS {
                return bad(text!(ResizeWithSnapshots, name, snapshot = snapshot.name));
            }
            if known.is_being_copied() {
                return bad(text!(DisksBeingCopied, vm = name));
            }
            if known.resumes_from.is_some() || known.saving().is_some() {
                return bad(text!(ResizeWithSavedMemory, name));
            }
        }
        if self.open_migration(vm).is_some() {
            return bad(text!(ResizeWhileMigrating, name));
        }
        let owner = known.ownership.owner;
        // A new token would cost the VM its storage lease.
        if let Some(node) = owner.filter(|it| self.scheduling.isolated.contains_key(it)) {
            return bad(text!(
                ResizeWhileIsolated,
                name,
                node = self.node_label(node)
            ));
        }
        // An earlier resize call may still be in flight.
        if disk.grows_to.is_some() || disk.grown_under == Some(known.ownership.token) {
            // The record must still show that a lost host may write.
            let cause = if self.level >= PREPARED_DISKS
                && owner.is_none()
                && self.lost_host_may_write(known)
            {
                known.ownership.cause
            } else {
                OwnershipCause::Rekey
            };
            self.tokens_left(1)?;
            self.change_owner(entry, vm, owner, cause, true)?;
        }
        let known = self.vm_mut(vm)?;
        known.request_preparation();
        known.delete_trackers();
        if let Some(disk) = known.disks.get_mut(number as usize) {
            disk.grows_to = (size_bytes > has).then_some(size_bytes);
        }
        if owner.is_none() {
            self.take_snapshots_at_rest(entry.at_ms, vm);
        }
        self.note(
            entry,
            Severity::Info,
            vec![Object::Vm(vm)],
            "vm.disk-grows",
            text!(DiskResized, number, name, has, size_bytes),
            None,
        );
        Ok(Outcome::Nothing)
    }

    /// Records that the files have these sizes or, if `guest_notified`, that the guest was notified.
    pub(super) fn disks_grown(
        &mut self,
        vm: VmId,
        token: Token,
        sizes: &[u64],
        guest_notified: bool,
    ) -> Applied {
        if self.active_migration(vm).is_some() {
            // The destination opened the disks at their old sizes.
            return bad(text!(VmIsMigrating));
        }
        let known = self.under(vm, token)?;
        let grown = known.disks.iter_mut().zip(sizes);
        for (disk, size_bytes) in grown.filter(|(disk, to)| disk.grows_to == Some(**to)) {
            match guest_notified {
                true if disk.size_bytes == *size_bytes => disk.grows_to = None,
                true => {}
                false => {
                    disk.size_bytes = *size_bytes;
                    disk.grown_under = Some(token);
                }
            }
        }
        Ok(Outcome::Nothing)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::NodeId;
    use crate::replicated::command::Command;
    use crate::replicated::state::SnapshotChange;
    use crate::testing::{World, name};

    fn grow(vm: VmId, size_bytes: u64) -> Command {
        Command::GrowDisk {
            vm,
            disk: 0,
            size_bytes,
        }
    }

    fn running(world: &mut World, label: &str) -> VmId {
        let vm = world.running(label, 64, NodeId(1));
        let token = world.token(vm);
        world.done(Command::DisksMade { vm, token });
        vm
    }

    fn take(vm: VmId, keeps: SnapshotKind) -> Command {
        let name = name("before");
        Command::Snapshot {
            vm,
            change: SnapshotChange::Take { name, keeps },
        }
    }

    /// Builds the owner's next report.
    fn next(world: &World, vm: VmId) -> Command {
        let growth = world.vm(vm).growth().expect("something to do");
        Command::DisksGrown {
            vm,
            token: world.token(vm),
            sizes: growth.sizes,
            told: growth.is_made,
        }
    }

    #[test]
    fn size_is_recorded_after_the_file_grows() {
        let mut world = World::new(3, 1_024);
        let vm = running(&mut world, "db");
        let before = world.vm(vm).disks[0].size_bytes;
        let size = |world: &World| world.vm(vm).disks[0].size_bytes / before;
        world.refused(grow(vm, before));
        world.done(grow(vm, 2 * before));
        assert_eq!(size(&world), 1);
        let (migration, _) = world.migrate(vm, NodeId(2));
        world.refused(next(&world, vm));
        world.refused(grow(vm, 3 * before));
        world.cutover(migration);
        world.activate(vm);
        let made = next(&world, vm);
        world.done(made.clone());
        assert_eq!(size(&world), 2);
        // Repeating the report or the request leaves the notification pending.
        world.done(made);
        let token = world.token(vm);
        world.done(grow(vm, 2 * before));
        assert_eq!(world.token(vm), token);
        assert!(world.state.growth_due(world.vm(vm)));
        world.done(next(&world, vm));
        assert!(!world.state.growth_due(world.vm(vm)));
    }

    #[test]
    fn new_token_separates_two_resizes() {
        let mut world = World::new(3, 1_024);
        let vm = running(&mut world, "db");
        let before = world.vm(vm).disks[0].size_bytes;
        let first = world.token(vm);
        world.done(grow(vm, 2 * before));
        assert_eq!(world.token(vm), first);
        let late = next(&world, vm);
        // The size changes again before the first result is known.
        world.done(grow(vm, 3 * before));
        assert!(world.token(vm) > first);
        world.refused(late);
        world.done(grow(vm, before));
        assert!(!world.state.growth_due(world.vm(vm)));
        world.done(grow(vm, 2 * before));
        world.done(next(&world, vm));
        world.done(next(&world, vm));
        let second = world.token(vm);
        world.done(grow(vm, 3 * before));
        assert!(world.token(vm) > second);
    }

    #[test]
    fn trackers_and_older_levels_need_disks_of_one_size() {
        let mut world = World::new(1, 1_024);
        let vm = running(&mut world, "db");
        let before = world.vm(vm).disks[0].size_bytes;
        world.done(take(vm, SnapshotKind::Changes));
        world.done(grow(vm, 2 * before));
        // Trackers are deleted first, and new snapshots are refused until the disk has grown.
        assert!(world.vm(vm).snapshots.iter().all(|known| known.deleted));
        assert_eq!(world.vm(vm).growth(), None);
        world.refused(take(vm, SnapshotKind::Contents));
        let other = running(&mut world, "web");
        world.done(take(other, SnapshotKind::Contents));
        world.state.level = SNAPSHOT_LAYOUTS - 1;
        let refused = world.refused(grow(other, 2 * before));
        assert!(
            refused.to_string().contains("delete them first"),
            "{refused}"
        );
    }
}
