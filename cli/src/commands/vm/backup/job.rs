//! Copies the snapshots of one backup into a local repository.

use proto::admin::operation_report_request::Report;
use proto::admin::{BackedUpDisk, ClientTransfer, OperationView, VmBackupRequest, VmView};
use vm_backup::{DiskBackup, DiskPlan, Layer, Manifest, Repository};

use super::download::Download;
use crate::client::{CliError, Connection};
use crate::commands::vm::find;
use crate::{operations, output};

/// A backup whose snapshots exist.
pub(super) struct Job<'a> {
    pub repository: &'a Repository,
    pub name: &'a str,
    pub full: bool,
    pub transfer: &'a ClientTransfer,
    pub operation: &'a OperationView,
}

impl Job<'_> {
    /// Returns the manifest, and the change tracker that the backup replaces.
    pub(super) async fn write(
        &self,
        connection: &mut Connection,
    ) -> Result<(Manifest, Option<String>), CliError> {
        let transfer = self.transfer;
        let (vm, snapshot) = self.find_snapshot(connection).await?;
        let place = |disk: &proto::admin::LeaseView| {
            (format!("{}:{}", disk.volume, disk.path), disk.size_bytes)
        };
        let places: Vec<_> = vm.disks.iter().map(place).collect();
        let trackers = &transfer.earlier_trackers;
        let plan = self
            .repository
            .plan((self.name, 1), &places, trackers, self.full)
            .await?;
        let mut disks: Vec<DiskBackup> = Vec::new();
        for (disk, number) in plan.disks.iter().zip(0..) {
            let download = Download {
                request: VmBackupRequest {
                    name: transfer.vm_id.clone(),
                    snapshot: transfer.snapshot.clone(),
                    since: plan.since.clone().unwrap_or_default(),
                    disk: number,
                    offset: 0,
                },
                operation: self.operation,
                before_bytes: disks.iter().map(|disk| disk.size_bytes).sum(),
            };
            disks.push(match self.earlier_file(disk, number) {
                // The interrupted run may have had another key.
                Some(written) if self.repository.open(&written).await.is_ok() => written,
                _ => self.copy(connection, disk, download).await?,
            });
        }
        let manifest = Manifest {
            version: Manifest::VERSION,
            name: self.name.to_owned(),
            vm: self.operation.vm.clone(),
            origin: None,
            taken_at: output::utc(snapshot.at_ms),
            quiesced: snapshot.quiesced,
            schedule: None,
            changes: transfer.tracker.clone(),
            spec: serde_json::to_value(vm.spec.unwrap_or_default())?,
            disks,
            sequence: None,
            encryption: None,
            checksum: None,
        };
        Ok((self.repository.append(manifest).await?, plan.replaces))
    }

    async fn find_snapshot(
        &self,
        connection: &mut Connection,
    ) -> Result<(VmView, proto::admin::SnapshotView), CliError> {
        let vm = match find(connection, &self.transfer.vm_id).await {
            Err(error) if error.is_connection_error() => {
                operations::reconnect(connection).await?;
                find(connection, &self.transfer.vm_id).await?
            }
            vm => vm?,
        };
        let snapshot = vm
            .snapshots
            .iter()
            .find(|it| it.name == self.transfer.snapshot)
            .cloned();
        let snapshot =
            snapshot.ok_or_else(|| CliError::local("the backup's snapshot was deleted"))?;
        Ok((vm, snapshot))
    }

    /// The file of an interrupted run, if it has the base that this one has chosen.
    fn earlier_file(&self, plan: &DiskPlan, number: u32) -> Option<DiskBackup> {
        let earlier = self
            .transfer
            .backed_up
            .iter()
            .find(|it| it.disk == number)?;
        let layer = Layer {
            file: plan.file.clone(),
            file_bytes: Some(earlier.file_bytes),
            checksum: Some(earlier.checksum.clone()),
        };
        Some(plan.written(layer, earlier.copied_bytes)).filter(|it| it.based_on == earlier.based_on)
    }

    async fn copy(
        &self,
        connection: &mut Connection,
        plan: &DiskPlan,
        download: Download<'_>,
    ) -> Result<DiskBackup, CliError> {
        let disk = download.request.disk;
        let written = download.write(connection, self.repository, plan).await?;
        let backed_up = BackedUpDisk {
            disk,
            file: written.layer.file.clone(),
            file_bytes: written.layer.file_bytes.unwrap_or_default(),
            copied_bytes: written.copied_bytes,
            checksum: written.layer.checksum.clone().unwrap_or_default(),
            based_on: written.based_on.clone(),
        };
        operations::report(connection, self.operation, Report::BackedUp(backed_up)).await?;
        Ok(written)
    }
}
