//! Records each VM's last backup on each volume, for the [coverage](crate::operations::coverage).

use std::sync::Arc;

use crate::feature_levels::BACKUP_COVERAGE;
use crate::ids::VolumeId;
use crate::replicated::state::ClusterState;
use crate::replicated::state::operations::{Ending, LastBackup, Operation, Repository, Task};

impl ClusterState {
    pub(super) fn record_last_backup(&mut self, ended: &Operation, ending: &Ending) {
        if self.level < BACKUP_COVERAGE {
            return;
        }
        match (&ended.task, ending) {
            (
                Task::Backup {
                    vm,
                    to: Some(volume),
                    ..
                },
                Ending::Succeeded(_),
            ) => {
                let all = Arc::make_mut(&mut self.operations.last_backups);
                let own = all.entry(*vm).or_default();
                own.retain(|it| it.volume != *volume && self.volumes.contains_key(&it.volume));
                own.push(LastBackup {
                    volume: *volume,
                    name: ended.backup_name(),
                    at_ms: ended.started_at_ms,
                });
                all.retain(|vm, _| self.vms.contains_key(vm));
            }
            (Task::DeleteBackup { volume, backup, .. }, Ending::Succeeded(_)) => {
                self.forget_last_backup(*volume, backup);
            }
            (task, Ending::Failed(failure)) if failure.code == "E-DAMAGED" => {
                if let Some((backup, Repository::Volume(volume))) = task.backup_read() {
                    self.forget_last_backup(*volume, backup);
                }
            }
            _ => {}
        }
    }

    pub(super) fn forget_last_backup(&mut self, volume: VolumeId, backup: &str) {
        Arc::make_mut(&mut self.operations.last_backups).retain(|_, own| {
            own.retain(|it| it.volume != volume || it.name != backup);
            !own.is_empty()
        });
    }
}
