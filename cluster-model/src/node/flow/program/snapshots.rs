//! Lists the operations that take, revert, release and merge snapshots, and that grow the disks of a running VM.

use crate::feature_levels::SNAPSHOT_MERGES;
use crate::ids::{SnapshotId, Token, VmId};
use crate::node::flow::op::{Nonce, Op, propose, propose_merge, propose_snapshot};
use crate::node::flow::{DiskPosition, Flow};
use crate::replicated::apply::disk_resize::Growth;
use crate::replicated::command::Command;
use crate::replicated::state::{MergeChange, SnapshotChange, Vm};

impl Flow {
    pub(super) fn revert(&self, vm: VmId, token: Token, settle: bool) -> Vec<Op> {
        let mut ops = vec![Op::EnsureBroker];
        let is_shared = |vm| self.state.has_shared_disk(vm);
        ops.extend(
            self.vm_record()
                .is_some_and(is_shared)
                .then_some(Op::ReadDiskTokens),
        );
        // Create the files of pending snapshots first, so that they preserve the current disk contents.
        let record = self.vm_record().into_iter();
        ops.extend(record.flat_map(|record| self.create_files(record, token)));
        ops.push(Op::claim(token));
        ops.extend(self.settle(token, settle));
        ops.extend(self.revert_from(token, DiskPosition::default()));
        ops.push(propose_snapshot(vm, SnapshotChange::Reverted { token }));
        ops
    }

    /// Returns one part of a revert. Each part confirms the token again, which sets its write deadline.
    pub(in crate::node::flow) fn revert_from(&self, token: Token, from: DiskPosition) -> [Op; 3] {
        [
            self.confirm(),
            Op::CheckOwnership { token },
            Op::Revert { token, from },
        ]
    }

    pub(super) fn keep_snapshots(&self, vm: VmId, token: Token, nonce: Nonce) -> Vec<Op> {
        let Some(record) = self.vm_record() else {
            return Vec::new();
        };
        if let Some(growth) = record.growth() {
            return grow_disks(record, growth, vm, token, nonce);
        }
        if self.creates_files_first(record) {
            let mut ops = vec![Op::EnsureBroker];
            ops.extend(self.create_files(record, token));
            return ops;
        }
        let kept = record.kept_up();
        vec![
            Op::SelectMonitor { nonce },
            Op::SetSnapshots { kept: kept.clone() },
            Op::ReportSnapshots { nonce, token, kept },
        ]
    }

    /// Whether to create a running VM's missing snapshot files before updating its monitor.
    fn creates_files_first(&self, record: &Vm) -> bool {
        // Creating files fails on a full volume, so steps that free space go first.
        let must_wait = if self.state.level >= SNAPSHOT_MERGES {
            record.first_pending_snapshot().is_some() || record.must_merge_first()
        } else {
            !record.unneeded().is_empty() && record.saving().is_none()
        };
        !record.snapshots_made() && !must_wait
    }

    pub(super) fn release_snapshots(
        &self,
        vm: VmId,
        token: Token,
        nonce: Nonce,
        before: Option<SnapshotId>,
    ) -> Vec<Op> {
        let Some(record) = self.vm_record() else {
            return Vec::new();
        };
        let release = MergeChange::Release {
            token,
            sealed: record.unsealed(),
            closed: record.unneeded(),
        };
        vec![
            Op::SelectMonitor { nonce },
            Op::SetSnapshots {
                kept: record.kept_up_before(before),
            },
            propose_merge(vm, release),
        ]
    }

    pub(super) fn seal_snapshots(&self, vm: VmId, token: Token) -> Vec<Op> {
        let Some(record) = self.vm_record() else {
            return Vec::new();
        };
        let claims = !self.state.files_to_seal(record).is_empty();
        let mut ops = match (record.ownership.settle, claims) {
            (false, _) => Vec::new(),
            (true, false) => vec![Op::Settle],
            (true, true) => vec![
                Op::EnsureBroker,
                Op::ClaimRetired { token },
                Op::Settle,
                Op::CommitRetired { token },
            ],
        };
        let release = MergeChange::Release {
            token,
            sealed: record.unsealed(),
            closed: Vec::new(),
        };
        ops.push(propose_merge(vm, release));
        ops
    }

    pub(super) fn merge_snapshot(&self) -> Vec<Op> {
        let Some(merge) = self.vm_record().and_then(Vm::merge) else {
            return Vec::new();
        };
        let snapshot = merge.source.id;
        vec![
            Op::EnsureBroker,
            self.confirm(),
            Op::EndUnlessMerging { snapshot },
            Op::Merge { snapshot },
        ]
    }
}

/// Records the new size before the guest sees it, so that the next owner opens disks of that size.
fn grow_disks(record: &Vm, growth: Growth, vm: VmId, token: Token, nonce: Nonce) -> Vec<Op> {
    let Growth { sizes, is_made } = growth;
    let grown = propose(Command::DisksGrown {
        vm,
        token,
        sizes,
        told: is_made,
    });
    if is_made {
        let notify = Op::SetSnapshots {
            kept: record.kept_up(),
        };
        vec![Op::SelectMonitor { nonce }, notify, grown]
    } else {
        vec![Op::EnsureBroker, Op::prepare_disks(token), grown]
    }
}
