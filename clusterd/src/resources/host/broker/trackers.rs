//! Finds the change trackers that have missed another program's write to a stopped VM's disk.

use cluster_model::replica::PassId;
use cluster_model::replicated::level::SAFE_DEFAULTS;
use cluster_model::{ClusterState, Disk, SnapshotId, SnapshotKind, Token, Vm};
use proto::broker as wire;

use super::error::BrokerError;
use super::requests::file;
use super::{Broker, CALL_TIMEOUT, DiskPart};

/// When a replica's receiver writes to a disk again. It keeps its token between passes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NextWrite {
    Now,
    NextPass,
}

impl Broker {
    /// Records outside writes to a VM's disks, which the next claim would hide. Nothing writes under a token up to `idle`.
    pub(crate) async fn stamp_disks(
        &self,
        state: &ClusterState,
        vm: &Vm,
        idle: Token,
    ) -> Result<(), BrokerError> {
        for disk in &vm.disks {
            self.stale_trackers(state, vm, disk, check(state, vm, idle))
                .await?;
        }
        Ok(())
    }

    /// Whether the tracker of a part that is about to be read has missed a write. Also stamps the disk of a stopped VM.
    pub(crate) async fn is_tracker_stale(
        &self,
        state: &ClusterState,
        vm: &Vm,
        part: &DiskPart,
    ) -> Result<bool, BrokerError> {
        // Only a replica's receiver knows whether it is writing.
        if vm.is_replica() {
            return Ok(part.since.is_some());
        }
        let snapshot = vm.snapshot(part.snapshot);
        let Some(disk) = snapshot.and_then(|it| vm.disks.get(it.disk_number(part.disk)?)) else {
            return Ok(false);
        };
        // A backup that has read nothing of the disk will include the write, so its new tracker stays valid.
        let spared = state
            .open_operations()
            .find(|it| it.snapshot == Some(part.snapshot))
            .filter(|it| part.offset == 0 && !it.backed_up.contains_key(&(part.disk as u32)))
            .and_then(|it| it.tracker);
        let idle = match vm.ownership.owner.or(state.preparing_node(vm)) {
            Some(_) => Token::NONE,
            None => vm.ownership.token,
        };
        let mut request = check(state, vm, idle);
        if let Some(request) = &mut request {
            request
                .trackers
                .retain(|id| Some(SnapshotId(*id)) != spared);
        }
        let stale = self.stale_trackers(state, vm, disk, request).await?;
        Ok(part.since.is_some_and(|since| stale.contains(&since.0)))
    }

    /// Returns a replica's base if another program has written to the disk since that pass.
    pub(crate) async fn altered_base(
        &self,
        state: &ClusterState,
        vm: &Vm,
        disk: &Disk,
        next: NextWrite,
    ) -> Result<Option<PassId>, BrokerError> {
        let idle = match next {
            NextWrite::Now => Token::NONE,
            NextWrite::NextPass => vm.ownership.token,
        };
        let request = check(state, vm, idle).map(|it| wire::CheckTrackersRequest {
            resumes: next == NextWrite::Now,
            ..it
        });
        let stale = self.stale_trackers(state, vm, disk, request).await?;
        Ok(base_of(state, vm).filter(|it| stale.contains(&it.0)))
    }

    async fn stale_trackers(
        &self,
        state: &ClusterState,
        vm: &Vm,
        disk: &Disk,
        request: Option<wire::CheckTrackersRequest>,
    ) -> Result<Vec<u64>, BrokerError> {
        let Some(mut request) = request else {
            return Ok(Vec::new());
        };
        request.file = Some(file(state, vm.id, disk, &self.relays)?);
        self.ensure().await?;
        let what = "check a disk for writes by other programs";
        let reply = self.call(what, CALL_TIMEOUT, |mut client| async move {
            client.check_trackers(request).await
        });
        Ok(reply.await?.stale)
    }
}

/// A replica's base misses an outside write just as a tracker does.
fn base_of(state: &ClusterState, vm: &Vm) -> Option<PassId> {
    let base = vm.replica.as_ref()?.receiving.base;
    base.filter(|_| state.level >= SAFE_DEFAULTS)
}

/// Lists what an outside write to a VM's disks makes stale; `None` if they need no stamps.
fn check(state: &ClusterState, vm: &Vm, idle: Token) -> Option<wire::CheckTrackersRequest> {
    let trackers = vm.snapshots.iter();
    let trackers = trackers.filter(|it| it.keeps == SnapshotKind::Changes && !it.deleted);
    let base = base_of(state, vm).map(|it| it.0);
    let trackers: Vec<u64> = trackers.map(|it| it.id.0).chain(base).collect();
    let is_needed = !trackers.is_empty() || (vm.is_replica() && state.level >= SAFE_DEFAULTS);
    is_needed.then(|| wire::CheckTrackersRequest {
        trackers,
        idle_token: idle.0,
        ..Default::default()
    })
}
