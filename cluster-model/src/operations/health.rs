//! Compares the results that schedules have recorded with the backups on their volumes.
//!
//! ```text
//!  a backup succeeds ─► the schedule records its name ─► one node inspects the volume, again and again
//!          ▲                                                    │ missing or damaged, and no newer one is intact
//!          └────────── failed and due again ◄─── BackupLost ◄───┘
//! ```

use super::OperationCommand;
use crate::feature_levels::BACKUP_HEALTH;
use crate::ids::{Name, NodeId, VmId, VolumeId};
use crate::replicated::state::{ClusterState, VmUuid};

/// The last scheduled backup of a VM, which should be on its volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExpectedBackup {
    pub name: String,
    pub volume: VolumeId,
    schedule: Name,
    vm: VmId,
    uuid: VmUuid,
    at_ms: u64,
}

/// A backup on a volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FoundBackup {
    pub name: String,
    /// The VM that it holds, if that is known.
    pub uuid: Option<VmUuid>,
    /// Its time, unless that is unknown or in the future.
    pub at_ms: Option<u64>,
    /// The reason why it cannot be restored.
    pub problem: Option<String>,
}

/// Whether the log accepts [`super::Report::Pruned`].
pub fn records_prunes(state: &ClusterState) -> bool {
    state.level >= BACKUP_HEALTH
}

/// Lists the backups that a node must inspect.
pub fn expected_backups(state: &ClusterState, node: NodeId) -> Vec<ExpectedBackup> {
    let mut expected = Vec::new();
    for (name, schedule) in &state.operations.schedules {
        if schedule.inspector(state) != Some(node) {
            continue;
        }
        expected.extend(schedule.runs.iter().filter_map(|(vm, run)| {
            let vm = state.vms.get(vm).filter(|vm| schedule.selects(vm))?;
            Some(ExpectedBackup {
                name: run.backup.clone()?,
                volume: schedule.spec.volume,
                schedule: name.clone(),
                vm: vm.id,
                uuid: vm.uuid(),
                at_ms: run.succeeded_at_ms,
            })
        }));
    }
    expected
}

impl ExpectedBackup {
    /// Returns the command that records the backup's loss, unless it or a later backup of the VM is intact. `found` are
    /// the backups with the same VM name, oldest first.
    pub fn loss(&self, found: &[FoundBackup]) -> Option<OperationCommand> {
        let problem = match found.iter().find(|it| it.name == self.name) {
            Some(backup) => backup.problem.clone()?,
            None => "it is missing".to_owned(),
        };
        let intact = found.iter().filter(|it| it.problem.is_none());
        let own = intact.filter(|it| it.uuid == Some(self.uuid));
        let intact_at_ms = own.rev().find_map(|it| it.at_ms).unwrap_or(0);
        (intact_at_ms < self.at_ms).then(|| OperationCommand::BackupLost {
            name: self.schedule.clone(),
            vm: self.vm,
            backup: self.name.clone(),
            problem,
            intact_at_ms,
        })
    }
}
