//! Finds the change trackers that have missed another program's write to a stopped VM's disk.

use cluster_model::{ClusterState, Disk, SnapshotId, SnapshotKind, Token, Vm};
use proto::broker as wire;

use super::error::BrokerError;
use super::requests::file;
use super::{Broker, CALL_TIMEOUT, DiskPart};

impl Broker {
    /// Records outside writes to a VM's disks, which the next claim would hide. Nothing writes under a token up to `idle`.
    pub(crate) async fn stamp_disks(
        &self,
        state: &ClusterState,
        vm: &Vm,
        idle: Token,
    ) -> Result<(), BrokerError> {
        for disk in &vm.disks {
            self.stale_trackers(state, (vm, disk), None, idle).await?;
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
        let stale = self.stale_trackers(state, (vm, disk), spared, idle).await?;
        Ok(part.since.is_some_and(|since| stale.contains(&since.0)))
    }

    async fn stale_trackers(
        &self,
        state: &ClusterState,
        (vm, disk): (&Vm, &Disk),
        spared: Option<SnapshotId>,
        idle: Token,
    ) -> Result<Vec<u64>, BrokerError> {
        let mut trackers: Vec<u64> = (vm.snapshots.iter())
            .filter(|it| it.keeps == SnapshotKind::Changes && !it.deleted)
            .map(|it| it.id.0)
            .collect();
        if trackers.is_empty() {
            return Ok(Vec::new());
        }
        trackers.retain(|id| Some(SnapshotId(*id)) != spared);
        let request = wire::CheckTrackersRequest {
            file: Some(file(state, vm.id, disk, &self.relays)?),
            trackers,
            idle_token: idle.0,
        };
        self.ensure().await?;
        let what = "check a disk for writes by other programs";
        let reply = self.call(what, CALL_TIMEOUT, |mut client| async move {
            none_if_unimplemented(client.check_trackers(request).await)
        });
        Ok(reply.await?.stale)
    }
}

type Checked = Result<tonic::Response<wire::CheckTrackersReply>, tonic::Status>;

/// A broker that has outlived an upgrade must not prevent a start.
fn none_if_unimplemented(reply: Checked) -> Checked {
    match reply {
        Err(status) if status.code() == tonic::Code::Unimplemented => {
            Ok(tonic::Response::new(wire::CheckTrackersReply::default()))
        }
        reply => reply,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_older_broker_may_skip_the_check() {
        let older = none_if_unimplemented(Err(tonic::Status::unimplemented("")));
        assert!(older.unwrap().into_inner().stale.is_empty());
        assert!(none_if_unimplemented(Err(tonic::Status::unavailable(""))).is_err());
    }
}
