//! Restores and permanently deletes the VM backups in a volume's trash.

use std::collections::BTreeMap;

use cluster_model::operations::{Task, TrashAction};
use proto::admin::{
    OperationView, TrashedBackup, VmBackupPurgeRequest, VmBackupUndeleteRequest, VmBackupView,
};
use tonic::Status;
use vm_backup::TrashEntry;

use super::OperationsService;
use super::backup_access::parse_backup;
use crate::api::admin::Principal;
use crate::api::admin::error::invalid;
use crate::api::admin::service::{parse_change, volume_named};

/// More than the longest name of a VM, with a timestamp.
const NAME_BYTES_MAX: usize = 100;

pub(super) fn add_trash_times(views: &mut [VmBackupView], entries: &[TrashEntry]) {
    let entries: BTreeMap<&str, &TrashEntry> =
        entries.iter().map(|it| (it.name.as_str(), it)).collect();
    for view in views {
        view.trashed = entries.get(view.name.as_str()).map(|entry| TrashedBackup {
            deleted_at_ms: entry.deleted_at_ms,
            expires_in_s: entry.period_s.saturating_sub(entry.age_s),
        });
    }
}

impl OperationsService {
    pub(super) async fn vm_backup_undelete(
        &self,
        principal: &Principal,
        request: VmBackupUndeleteRequest,
    ) -> Result<OperationView, Status> {
        let change = parse_change(principal, request.change)?;
        let volume = volume_named(&*self.admin.cluster_state()?, &request.volume)?.id;
        let (backup, vm) = parse_backup(&request.backup)?;
        let action = TrashAction::Undelete(backup.to_owned());
        self.start(&change, Task::BackupTrash { vm, volume, action })
            .await
    }

    pub(super) async fn vm_backup_purge(
        &self,
        principal: &Principal,
        request: VmBackupPurgeRequest,
    ) -> Result<OperationView, Status> {
        const EXPECTED: &str = "`backups` must name one or more backups of the same VM";
        let change = parse_change(principal, request.change)?;
        let volume = volume_named(&*self.admin.cluster_state()?, &request.volume)?.id;
        let first = request.backups.first().ok_or_else(|| invalid(EXPECTED))?;
        let (vm, mut backups) = (parse_backup(first)?.1, Vec::new());
        for text in &request.backups {
            let (backup, of) = parse_backup(text)?;
            if of != vm || backup.len() > NAME_BYTES_MAX {
                return Err(invalid(EXPECTED));
            }
            backups.push(backup.to_owned());
        }
        let action = TrashAction::Purge(backups);
        self.start(&change, Task::BackupTrash { vm, volume, action })
            .await
    }
}
