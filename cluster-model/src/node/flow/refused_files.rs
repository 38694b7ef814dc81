//! Handles a disk or snapshot file that the storage does not create. Until it exists, the VM cannot start.

use super::op::propose_snapshot;
use super::{Failure, FailureKind, Flow};
use crate::feature_levels::REFUSED_SNAPSHOTS;
use crate::ids::Token;
use crate::node::agent::Act;
use crate::replicated::state::{Disk, SnapshotChange};

impl Flow {
    /// Gives up the file's snapshot if possible. Otherwise the failure says what to remove.
    pub(super) fn files_failed(&mut self, token: Token, mut failure: Failure) {
        let is_permanent = failure.kind == FailureKind::RefusedForGood;
        // A running VM can wait for space on a full volume, but a start would be held.
        let is_start = matches!(self.act, Some(Act::Start { .. } | Act::Revert { .. }));
        let is_final = is_permanent || is_start && failure.kind == FailureKind::Host;
        let state = self.state.clone();
        let Some(vm) = state.vms.get(&self.work.vm).filter(|_| is_final) else {
            return self.fail(failure);
        };
        let (name, why) = (&vm.name, failure.why.clone());
        // Only the message says which file failed.
        let has_failed = |file: &Disk| !file.made && why.contains(&format!("`{}`", file.path));
        let mut snapshots = vm.snapshots.iter();
        if let Some(snapshot) = snapshots.find(|it| it.files.iter().any(has_failed)) {
            if state.level >= REFUSED_SNAPSHOTS && snapshot.can_be_given_up() {
                // This kind lets a start continue on this node.
                self.fail(Failure::new(FailureKind::Storage, &why));
                let refused = SnapshotChange::Refused {
                    token,
                    snapshot: snapshot.id,
                    why,
                };
                return self.ops.push_back(propose_snapshot(vm.id, refused));
            }
            if snapshot.replica.is_none() || snapshot.point().is_some() {
                let snapshot = &snapshot.name;
                failure.why = format!(
                    "{why}; to do without the snapshot: clusterctl vm snapshot delete {name} {snapshot}"
                );
            }
        } else if is_permanent && let Some(number) = vm.disks.iter().position(has_failed) {
            failure.why = format!(
                "{why}; to replace the disk: clusterctl vm set {name} --remove-disk {number} --add-disk VOLUME:SIZE"
            );
        }
        self.fail(failure);
    }
}
