//! Reads one disk of a snapshot from the cluster, and continues through migrations and node failures.

use std::time::{Duration, Instant};

use indicatif::ProgressBar;
use proto::admin::operation_report_request::Report;
use proto::admin::{OperationReportRequest, OperationView, VmBackupRequest};
use tokio::sync::mpsc;
use vm_backup::{DiskBackup, DiskPlan, Extent, Repository};

use crate::client::{CliError, Connection};
use crate::operations;

/// A download fails after this long without data.
const STALL_MAX: Duration = Duration::from_secs(120);

/// The interval between progress reports to the cluster.
const REPORT_EVERY: Duration = Duration::from_secs(2);

/// Extents that wait for a slow local disk.
const QUEUED_MAX: usize = 8;

pub(super) struct Download<'a> {
    pub(super) request: VmBackupRequest,
    pub(super) operation: &'a OperationView,
    /// The size of the disks before this one.
    pub(super) before_bytes: u64,
}

impl Download<'_> {
    pub(super) async fn write(
        self,
        connection: &mut Connection,
        repository: &Repository,
        plan: &DiskPlan,
    ) -> Result<DiskBackup, CliError> {
        let (send, extents) = mpsc::channel(QUEUED_MAX);
        let write = async { Ok::<_, CliError>(repository.write_disk(plan, extents).await?) };
        let read = self.read(connection, send);
        // The writer comes first, so that its error is the one reported.
        let (written, ()) = tokio::try_join!(biased; write, read)?;
        Ok(written)
    }

    async fn read(
        mut self,
        connection: &mut Connection,
        to: mpsc::Sender<Extent>,
    ) -> Result<(), CliError> {
        let bar = operations::progress_bar(self.operation);
        let mut progressed = Instant::now();
        loop {
            let from = self.request.offset;
            let error = match self.read_once(connection, &to, &bar).await {
                Ok(true) => return Ok(()),
                Ok(false) => CliError::Local(format!(
                    "cannot read disk {} beyond byte {}; see: clusterctl status",
                    self.request.disk, self.request.offset
                )),
                Err(error) if operations::is_transient(&error) => error,
                Err(error) => return Err(error),
            };
            if self.request.offset > from {
                progressed = Instant::now();
            } else if progressed.elapsed() > STALL_MAX {
                return Err(error);
            }
            operations::reconnect(connection).await?;
        }
    }

    /// Returns whether the disk was read to its end.
    async fn read_once(
        &mut self,
        connection: &mut Connection,
        to: &mpsc::Sender<Extent>,
        bar: &ProgressBar,
    ) -> Result<bool, CliError> {
        let mut parts = connection
            .api
            .vm_backup(self.request.clone())
            .await?
            .into_inner();
        let mut reported = Instant::now();
        while let Some(part) = parts.message().await? {
            if part.end {
                return Ok(true);
            }
            let extent = Extent {
                offset: part.offset,
                length: part.length.into(),
                data: part.data.into(),
            };
            self.request.offset = extent.offset + extent.length;
            if to.send(extent).await.is_err() {
                return Err(CliError::local("the backup file was closed"));
            }
            let done_bytes = self.before_bytes + self.request.offset;
            bar.set_position(done_bytes);
            if reported.elapsed() >= REPORT_EVERY {
                reported = Instant::now();
                let request = OperationReportRequest {
                    id: self.operation.id.clone(),
                    report: Some(Report::DoneBytes(done_bytes)),
                };
                // Not awaited: the reply shares a connection with the data, and the next report replaces a lost one.
                let mut client = connection.operations.clone();
                host_util::spawn(async move { client.operation_report(request).await });
            }
        }
        Ok(false)
    }
}
