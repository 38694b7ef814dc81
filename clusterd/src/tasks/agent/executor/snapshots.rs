//! Performs the steps that take, revert and merge snapshots.

use cluster_model::node::flow::{Answer, DiskPosition};
use cluster_model::{Snapshot, SnapshotId, Token, VmId};
use host_util::failpoint;

use super::Executor;
use crate::tasks::agent::step_error::StepError;

impl Executor {
    pub(super) async fn keep_snapshots(
        &self,
        nonce: u64,
        snapshots: &[SnapshotId],
    ) -> Result<(), StepError> {
        let monitors = &self.context.host.monitors;
        let monitor = monitors.get(nonce)?;
        let record = self.vm(monitor.vm())?;
        let wanted = snapshots.iter().filter_map(|id| record.snapshot(*id));
        let wanted: Vec<&Snapshot> = wanted.collect();
        // After a deletion, the monitor opens the files of an older snapshot.
        let mut files = Vec::new();
        for &snapshot in &wanted {
            if !monitor.status.snapshots.contains(&snapshot.id.0) {
                files.extend(snapshot.files.iter().take(snapshot.disk_bytes.len()));
            }
        }
        let broker = &self.context.host.broker;
        broker.load_maps(&self.state, record.id, files).await;
        let kept = monitor.keep_snapshots(&self.state, record, &wanted).await;
        monitors.refresh(nonce).await;
        Ok(kept?)
    }

    /// Reverts the next part of a VM's disks. Uses the latest state, because the snapshots have changed since the flow
    /// began.
    pub(super) async fn revert(
        &self,
        vm: VmId,
        token: Token,
        from: DiskPosition,
        deadline_ns: u64,
    ) -> Result<Answer, StepError> {
        let state = self.context.log.state();
        let record = state.vms.get(&vm).ok_or(StepError::NoVm { vm })?;
        if from == DiskPosition::default() {
            tracing::info!(%vm, %token, "reverting the disks to a snapshot");
        }
        let (_watched, writer) = self.begin_writing(record, deadline_ns).await?;
        let broker = &self.context.host.broker;
        let reverted = broker.revert_part(&state, record, writer, token, from);
        let next = broker
            .renewing(&self.context.lease, writer, reverted)
            .await?;
        Ok(next.map_or(Answer::Done, Answer::RevertFrom))
    }

    pub(super) async fn merge(&self, vm: VmId, deadline_ns: u64) -> Result<Answer, StepError> {
        let vm = self.vm(vm)?;
        let (watched, writer) = self.begin_writing(vm, deadline_ns).await?;
        let broker = &self.context.host.broker;
        let merged = broker.merge(&self.state, vm, writer);
        let merged = broker.renewing(&self.context.lease, writer, merged);
        let remaining = merged.await?;
        drop(watched);
        failpoint::reach("agent.after_merge").await?;
        Ok(Answer::Remaining(remaining))
    }
}
