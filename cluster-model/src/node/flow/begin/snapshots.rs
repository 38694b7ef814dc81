//! Starts the operations on a VM's snapshots.

use crate::feature_levels::GUEST_TIMEOUTS;
use crate::ids::{SnapshotId, Token};
use crate::node::agent::MonitorView;
use crate::node::flow::op::{Op, propose_snapshot};
use crate::node::flow::{DiskPosition, Flow, FlowContext, OpStart, Step};
use crate::node::permit::Confirm;
use crate::replicated::state::SnapshotChange;

impl Flow {
    pub(super) fn begin_revert(
        &self,
        token: Token,
        from: DiskPosition,
        seen: &FlowContext,
    ) -> OpStart {
        match self.write_deadline(seen) {
            Ok(deadline_ns) => OpStart::Step(Step::Revert {
                vm: self.work.vm,
                token,
                from,
                deadline_ns,
            }),
            Err(failure) => OpStart::Failed(failure),
        }
    }

    pub(super) fn begin_merge(&self, seen: &FlowContext) -> OpStart {
        let vm = self.work.vm;
        match self.write_deadline(seen) {
            Ok(deadline_ns) => OpStart::Step(Step::Merge { vm, deadline_ns }),
            Err(failure) => OpStart::Failed(failure),
        }
    }

    /// Whether the confirmed log still assigns this merge to this node.
    pub(super) fn is_still_merging(&self, snapshot: SnapshotId) -> bool {
        let state = self.proofs.confirm.as_ref().map(Confirm::state);
        state.is_some_and(|state| {
            state.vms.get(&self.work.vm).is_some_and(|vm| {
                vm.merge().is_some_and(|merge| merge.source.id == snapshot)
                    && state.merging_node(vm) == Some(self.me)
            })
        })
    }

    pub(super) fn set_snapshots(&self, kept: &[SnapshotId]) -> OpStart {
        match &self.proofs.monitor {
            Some(monitor) => OpStart::Step(Step::KeepSnapshots {
                nonce: monitor.nonce,
                snapshots: kept.to_vec(),
            }),
            None => OpStart::host("the VM has no monitor to take its snapshots"),
        }
    }

    pub(super) fn ensure_snapshots(&mut self, kept: &[SnapshotId]) -> OpStart {
        let monitor = self.proofs.monitor.as_ref();
        let current = monitor.map_or(&[][..], |monitor| &monitor.snapshots);
        if kept.iter().any(|wanted| !current.contains(wanted)) {
            let kept = kept.to_vec();
            self.ops.push_front(Op::SetSnapshots { kept });
        }
        OpStart::Done
    }

    /// See [`Op::ReportSnapshots`].
    pub(super) fn snapshot_report(
        &self,
        monitor: Option<&MonitorView>,
        token: Token,
        kept: &[SnapshotId],
    ) -> Option<Op> {
        let record = self.vm_record()?;
        let saved = match record.saving() {
            None => None,
            Some(snapshot) => {
                let is_done =
                    |it: &&MonitorView| !it.attends.saving && it.snapshots.contains(&snapshot.id);
                monitor.filter(is_done)?.attends.saved
            }
        };
        let quiesce = monitor.and_then(|monitor| monitor.attends.quiesce);
        let change = SnapshotChange::Kept {
            token,
            snapshots: kept.to_vec(),
            saved,
            quiesce: quiesce.filter(|_| self.state.level >= GUEST_TIMEOUTS),
        };
        Some(propose_snapshot(record.id, change))
    }
}
