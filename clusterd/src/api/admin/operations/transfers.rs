//! The calls that carry an operation's data: uploads and reports from its client, and reads by its runner.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use cluster_model::operations::{BackedUpDisk, Failure, OperationCommand, Report, Task};
use cluster_model::{CallerIdentity, Name, OperationId, SnapshotId};
use host_util::lock::MutexExt;
use proto::admin::operation_report_request::Report as Reported;
use proto::admin::operations_client::OperationsClient;
use proto::admin::{
    DiskChunk, OperationReadRequest, OperationReportRequest, OperationUploadRequest, OperationView,
};
use tokio_stream::StreamExt;
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::{OperationsService, denied, forwarded};
use crate::api::admin::Principal;
use crate::api::admin::error::{invalid, status};
use crate::api::admin::operation_ids::{parse_id, unknown};
use crate::api::admin::pipeline::Input;
use crate::api::admin::service::Answers;
use crate::api::admin::storage::disk_parts::fault_status;
use crate::tasks::operations::source::{self, Part};
use crate::tasks::operations::{Attempt, Fault, Source, fill, stream};

/// An upload that sends nothing for this long makes way for its client's next connection.
const SILENCE_MAX: Duration = Duration::from_secs(60);

/// Keeps log entries small.
const REPORT_BYTES_MAX: usize = 8 << 10;

/// The operations that are receiving an upload. A second one could still be writing when the VM starts.
#[derive(Clone, Default)]
pub(super) struct Uploads(Arc<Mutex<BTreeSet<OperationId>>>);

struct Upload(Uploads, OperationId);

impl Uploads {
    fn begin(&self, id: OperationId) -> Option<Upload> {
        let is_first = self.0.locked().insert(id);
        is_first.then(|| Upload(self.clone(), id))
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        let mut uploads = self.0.0.locked();
        uploads.remove(&self.1);
    }
}

fn retry(why: &str) -> Status {
    fault_status(Fault::Transient(why.to_owned()))
}

enum Runner {
    Here(Attempt),
    Elsewhere(OperationsClient<Channel>),
}

impl OperationsService {
    /// Finds the runner of an operation whose data the caller may transfer.
    async fn runner_of(&self, principal: &Principal, id: &str) -> Result<Runner, Status> {
        let member = self.member()?;
        // Two nodes with different views would forward a call to each other.
        self.admin.backend.confirm().await?;
        let operation = self.record(parse_id(id).ok_or_else(|| unknown(id))?)?;
        let cancel = OperationCommand::Cancel { id: operation.id };
        cancel
            .authorize(&member.state(), principal.who())
            .map_err(denied)?;
        if !operation.task.needs_client() {
            return Err(invalid(format!("{id} transfers no data with a client")));
        }
        match operation.runner.filter(|_| operation.is_open()) {
            None => Err(fault_status(Fault::superseded())),
            Some(node) if node != member.me.node => self.client_of(node).map(Runner::Elsewhere),
            Some(_) => Ok(Runner::Here(Attempt::new(
                self.node.clone(),
                member,
                operation,
            ))),
        }
    }

    pub(super) async fn operation_upload(
        &self,
        principal: &Principal,
        Input { first, rest: input }: Input<OperationUploadRequest>,
    ) -> Result<OperationView, Status> {
        let attempt = match self.runner_of(principal, &first.id).await? {
            Runner::Here(attempt) => attempt,
            Runner::Elsewhere(mut client) => {
                let rest = input.map_while(Result::ok);
                let all = forwarded(principal, tokio_stream::once(first).chain(rest));
                return Ok(client.operation_upload(all).await?.into_inner());
            }
        };
        let (id, disk) = (attempt.operation.id, first.disk as usize);
        let upload = self.uploads.begin(id);
        let upload = upload.ok_or_else(|| retry("another upload is in progress"))?;
        let operation = attempt.current().map_err(fault_status)?;
        // A client that watches through a lagging node repeats an upload whose file has become a VM's disk.
        if operation.test_vm.is_some() {
            return self.view(id);
        }
        let file = operation.files.get(disk);
        let file = file.ok_or_else(|| invalid(format!("{id} has no disk {disk} to upload")))?;
        if file.complete {
            return self.view(id);
        }
        if first.offset > file.checkpoint {
            return Err(retry("the upload must resume from the current checkpoint"));
        }
        let input = self
            .admin
            .while_authorized(principal, None, Box::pin(input));
        let source = Source::spawn(move |extents| receive(input, extents));
        // A task of its own, so that a disconnect does not abandon writes in flight.
        let filled = host_util::spawn(async move {
            let _upload = upload;
            let filled = attempt.with_progress(fill(&attempt, disk, source)).await;
            if let Err(Fault::Permanent(failure)) = &filled {
                attempt.report(Report::Fail(failure.clone())).await?;
            }
            filled
        });
        let filled = filled.await.map_err(|error| retry(&error.to_string()))?;
        filled.map_err(fault_status)?;
        self.view(id)
    }

    pub(super) async fn operation_report(
        &self,
        principal: &Principal,
        request: OperationReportRequest,
    ) -> Result<OperationView, Status> {
        let attempt = match self.runner_of(principal, &request.id).await? {
            Runner::Here(attempt) => attempt,
            Runner::Elsewhere(mut client) => {
                let reply = client
                    .operation_report(forwarded(principal, request))
                    .await?;
                return Ok(reply.into_inner());
            }
        };
        let is_backup = matches!(attempt.operation.task, Task::Backup { .. });
        let has_heartbeat = attempt.operation.task.has_heartbeat();
        let has_test_vm = attempt.operation.test_vm.is_some();
        let report = match request.report {
            Some(Reported::Failed(failed)) => {
                Report::Fail(Failure::new(&failed.code, failed.message))
            }
            // The report is only a heartbeat: the node itself counts the upload's progress.
            Some(Reported::DoneBytes(_)) if has_heartbeat => Report::Progress {
                done_bytes: if has_test_vm {
                    attempt.operation.total_bytes
                } else {
                    attempt.operation.done_bytes
                },
                total_bytes: attempt.operation.total_bytes,
            },
            Some(Reported::DoneBytes(done_bytes)) => Report::Progress {
                done_bytes,
                total_bytes: attempt.operation.total_bytes,
            },
            Some(Reported::BackedUp(disk)) if is_backup => Report::BackedUp {
                disk: disk.disk,
                file: BackedUpDisk {
                    file: disk.file,
                    file_bytes: disk.file_bytes,
                    copied_bytes: disk.copied_bytes,
                    checksum: disk.checksum,
                    based_on: disk.based_on,
                },
            },
            Some(Reported::Finished(finished)) if is_backup || has_test_vm => Report::Finish {
                summary: finished.summary,
                replaces: Name::new(finished.replaces).ok(),
                content: None,
            },
            _ => {
                return Err(invalid(
                    "`report` is missing, or does not fit the operation",
                ));
            }
        };
        if serde_json::to_vec(&report).is_ok_and(|json| json.len() > REPORT_BYTES_MAX) {
            return Err(invalid(format!(
                "a report has at most {REPORT_BYTES_MAX} bytes"
            )));
        }
        attempt.report(report).await.map_err(fault_status)?;
        self.view(attempt.operation.id)
    }

    pub(super) async fn operation_read(
        &self,
        principal: &Principal,
        request: OperationReadRequest,
    ) -> Result<Answers<DiskChunk>, Status> {
        self.admin.backend.confirm().await?;
        let operation = self.record(OperationId(request.id))?;
        let runner = operation.runner.filter(|_| operation.is_open());
        if operation.task.needs_client()
            || runner.map(CallerIdentity::Node).as_ref() != Some(principal.who())
        {
            let message = "only the node that runs an operation may read its source";
            return Err(status(Code::PermissionDenied, "E-DENIED", message));
        }
        let part = Part {
            index: request.disk as usize,
            since: request.since.map(SnapshotId),
            offset: request.offset,
        };
        let source = Some(source::read_here(self.member()?, operation, part));
        let chunks = futures::stream::try_unfold(source, |source| async move {
            let Some(mut source) = source else {
                return Ok(None);
            };
            Ok(Some(match source.next().await.map_err(fault_status)? {
                Some(extent) => {
                    let chunk = DiskChunk {
                        offset: extent.offset,
                        length: extent.length,
                        data: extent.data,
                        end: false,
                    };
                    (chunk, Some(source))
                }
                None => (
                    DiskChunk {
                        end: true,
                        ..DiskChunk::default()
                    },
                    None,
                ),
            }))
        });
        Ok(Box::pin(chunks))
    }
}

async fn receive(
    mut input: Answers<OperationUploadRequest>,
    extents: stream::Extents,
) -> Result<(), Fault> {
    loop {
        let message = tokio::time::timeout(SILENCE_MAX, input.next()).await;
        let chunk = message.ok().and_then(|message| message?.ok()?.chunk);
        match chunk.ok_or_else(|| Fault::Transient("the upload was interrupted".into()))? {
            chunk if chunk.end => return Ok(()),
            chunk => stream::send(&extents, source::extent_of(chunk)).await?,
        }
    }
}
