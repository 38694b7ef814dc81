//! Decides the owner's next step in taking, merging and releasing a VM's snapshots.

use super::Owned;
use crate::feature_levels::SNAPSHOT_MERGES;
use crate::node::agent::{Act, MonitorView};
use crate::replicated::state::MergeChange;

impl Owned<'_> {
    fn may_change_merges(&self) -> bool {
        self.state.level >= SNAPSHOT_MERGES && self.state.active_migration(self.vm.id).is_none()
    }

    /// Removes deleted snapshots that have no files yet, so that none are created for them.
    pub(super) fn discard_uncreated_snapshots(&self) -> Option<Act> {
        let closed = self.vm.deleted_without_files();
        (!closed.is_empty() && self.may_change_merges()).then(|| Act::AdvanceMerge {
            vm: self.vm.id,
            change: MergeChange::Release {
                token: self.record().token,
                sealed: Vec::new(),
                closed,
            },
        })
    }

    /// Returns the next step in freeing deleted snapshots. This precedes new snapshots, which may need the space.
    fn free_snapshots(&self, monitor: &MonitorView) -> Option<Act> {
        if self.vm.snapshots.is_empty() || monitor.attends.saving || !self.may_change_merges() {
            return None;
        }
        if let Some(discard) = self.discard_uncreated_snapshots() {
            return Some(discard);
        }
        let (vm, token) = (self.vm.id, self.record().token);
        // Under a monitor from before level 3, the newest deleted snapshot stays until the next snapshot, migration
        // or restart.
        let can_resume = monitor.attends.resumes_snapshots;
        let before = self.vm.first_pending_snapshot();
        // A snapshot that the monitor has taken is recorded first. An old monitor cannot check whether it has taken one.
        if before.is_some_and(|pending| {
            !can_resume || monitor.snapshots.iter().any(|kept| *kept >= pending)
        }) {
            return None;
        }
        if !self.vm.unneeded().is_empty() || !self.vm.unsealed().is_empty() {
            return Some(Act::ReleaseSnapshots {
                vm,
                token,
                nonce: monitor.nonce,
                before,
            });
        }
        // A re-key cannot finish on a full volume, and no snapshot could be freed until it has.
        let must_wait = monitor.attends.storage_waits && self.state.resuming_needs_claim(self.vm);
        let snapshots = self.vm.retirable(can_resume && !must_wait);
        (!snapshots.is_empty()).then_some(Act::AdvanceMerge {
            vm,
            change: MergeChange::Retire { token, snapshots },
        })
    }

    pub(super) fn keep_snapshots(&self, monitor: &MonitorView) -> Option<Act> {
        if let Some(act) = self.free_snapshots(monitor) {
            return Some(act);
        }
        let grown = self.state.growth_due(self.vm);
        // An older monitor would misread the snapshot files of a disk that has grown.
        if grown && self.vm.has_contents_kept() && !monitor.attends.follows_snapshot_layouts {
            return None;
        }
        let due = grown || self.state.snapshots_due(self.vm, &monitor.snapshots);
        (due && !monitor.attends.saving).then(|| Act::KeepSnapshots {
            vm: self.vm.id,
            token: self.record().token,
            nonce: monitor.nonce,
        })
    }
}
