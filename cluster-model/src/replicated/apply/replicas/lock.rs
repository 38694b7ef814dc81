//! Refuses the commands that would start or change a replica, or a VM that is about to become one.

use super::{refuse, wait_for};
use crate::ids::{SnapshotId, VmId};
use crate::replicated::command::{Command, SchedulingCommand};
use crate::replicated::rejection::Rejection;
use crate::replicated::state::{ClusterState, Desired, SnapshotChange, SnapshotKind, Vm, VmChange};
use crate::text::text;

impl Vm {
    /// Whether a failover needs the snapshot, or an incoming pass writes to it.
    fn needs_snapshot(&self, id: SnapshotId) -> bool {
        let mut snapshots = self.snapshots.iter();
        let written = snapshots.rfind(|it| it.keeps == SnapshotKind::Contents && !it.deleted);
        let mut needed = written.into_iter().chain(self.newest_point());
        self.is_replica() && needed.any(|it| it.id == id)
    }
}

impl ClusterState {
    pub(in crate::replicated::apply) fn check_replica_lock(
        &self,
        command: &Command,
    ) -> Result<(), Rejection> {
        let accepts_disks = VmChange {
            accept_disks: true,
            ..VmChange::default()
        };
        match command {
            Command::StartVm { vm, .. } => {
                wait_for(self.vms.get(vm).and_then(|vm| self.replica_wait(vm)))
            }
            Command::Snapshot {
                vm,
                change: SnapshotChange::Delete { snapshot },
            } => match self.vms.get(vm).filter(|it| it.needs_snapshot(*snapshot)) {
                Some(known) => refuse(text!(PointInUse, name = known.name)),
                None => Ok(()),
            },
            Command::Snapshot { change, .. }
                if change.is_owners() || matches!(change, SnapshotChange::Describe { .. }) =>
            {
                Ok(())
            }
            Command::ChangeVm { change, .. } if *change == accepts_disks => Ok(()),
            Command::ChangeVm { vm, .. }
            | Command::DefineVm { vm, .. }
            | Command::DeleteVm { vm, .. }
            | Command::ExportDisks {
                vm, ends: false, ..
            }
            | Command::GrowDisk { vm, .. }
            | Command::Snapshot { vm, .. }
            | Command::SetDesired {
                vm,
                desired: Desired::Running,
                ..
            }
            | Command::Scheduling(SchedulingCommand::Admit { vm }) => self.check_not_replica(*vm),
            _ => Ok(()),
        }
    }

    pub(in crate::replicated::apply) fn check_not_replica(
        &self,
        vm: VmId,
    ) -> Result<(), Rejection> {
        let Some(replica) = self.vms.get(&vm).and_then(|it| it.replica.as_ref()) else {
            return Ok(());
        };
        let (name, cluster) = self.replica_labels(vm);
        match (replica.is_primary(), replica.switch) {
            (false, _) => refuse(text!(ReplicaLocked, name, cluster)),
            (true, Some(_)) => refuse(text!(ReplicaSwitching, name, cluster)),
            (true, None) => Ok(()),
        }
    }
}
