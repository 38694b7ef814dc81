//! Reads part of a disk snapshot through a node that can reach its volume.

use proto::admin::admin_client::AdminClient;
use proto::admin::{VmBackupPart, VmBackupRequest};
use tokio::sync::mpsc;
use tonic::{Code, Status};

use crate::api::admin::backend::{BackendError, DiskParts, Wanted};
use crate::api::admin::error::status;
use crate::api::admin::principal::Principal;
use crate::api::admin::views::vm_reference;
use crate::member::NodeHandle;
use crate::tasks::operations::{Fault, Source, snapshot_reader};

/// Buffers about 16 MiB for a slow reader.
const PARTS_MAX: usize = 16;

/// Streams a disk snapshot from a node that can read it.
pub(in crate::api::admin) async fn disk_parts(
    node: &NodeHandle,
    principal: &Principal,
    wanted: Wanted,
    request: VmBackupRequest,
) -> Result<DiskParts, BackendError> {
    let member = node.member().ok_or(BackendError::NoCluster)?;
    let (state, me) = (member.state(), member.me.node);
    let vm = state.vms.get(&wanted.vm);
    let reader = vm.and_then(|vm| snapshot_reader::reader(&state, vm, me));
    let reader = reader
        .ok_or_else(|| BackendError::Failed("no online node can reach the VM's disks".into()))?;
    let (send, parts) = mpsc::channel(PARTS_MAX);
    if reader == me {
        let node = node.clone();
        host_util::spawn(async move {
            if let Err(status) = read(&node, wanted, &send).await {
                let _ = send.send(Err(status)).await;
            }
        });
        return Ok(parts);
    }
    let channel = node.node_channel(reader);
    let channel = channel.map_err(|error| BackendError::Failed(error.to_string()))?;
    let mut handed = tonic::Request::new(VmBackupRequest {
        name: vm_reference(&state, wanted.vm),
        ..request
    });
    principal.forward_credentials(handed.metadata_mut());
    let answers = AdminClient::new(channel).vm_backup(handed).await;
    let failed = |status: Status| BackendError::Failed(status.message().to_owned());
    let mut answers = answers.map_err(failed)?.into_inner();
    host_util::spawn(async move {
        loop {
            let part = match answers.message().await {
                // The reader has failed or no longer has the VM. The client will retry.
                Ok(None) => return,
                Err(status) if status.metadata().get("baton-code").is_none() => return,
                part => part.transpose(),
            };
            let Some(part) = part else { return };
            let ended = part.is_err();
            if send.send(part).await.is_err() || ended {
                return;
            }
        }
    });
    Ok(parts)
}

/// Ends without the last part if another node must read on: the client asks again.
async fn read(
    node: &NodeHandle,
    wanted: Wanted,
    send: &mpsc::Sender<Result<VmBackupPart, Status>>,
) -> Result<(), Status> {
    let member = node.member().ok_or(BackendError::NoCluster)?;
    let mut source = Source::spawn(move |extents| async move {
        snapshot_reader::read(&member, wanted.vm, wanted.part, &extents).await
    });
    loop {
        let part = match source.next().await {
            Ok(Some(extent)) => VmBackupPart {
                offset: extent.offset,
                length: extent.length as u32,
                data: extent.data.into(),
                end: false,
            },
            Ok(None) => VmBackupPart {
                end: true,
                ..VmBackupPart::default()
            },
            Err(Fault::Transient(_)) => return Ok(()),
            Err(fault) => return Err(fault_status(fault)),
        };
        let ends = part.end;
        if send.send(Ok(part)).await.is_err() || ends {
            return Ok(());
        }
    }
}

/// The API's error for a fault of the data path.
pub(in crate::api::admin) fn fault_status(fault: Fault) -> Status {
    match fault {
        Fault::Transient(error) => status(Code::Unavailable, "E-STORAGE", error),
        Fault::Permanent(failure) => {
            let (grpc, code) = match failure.code.as_str() {
                "E-NOTFOUND" => (Code::NotFound, "E-NOTFOUND"),
                "E-DAMAGED" => (Code::DataLoss, "E-DAMAGED"),
                "E-KEY" => (Code::FailedPrecondition, "E-KEY"),
                "E-SNAPSHOT" => (Code::Aborted, "E-SNAPSHOT"),
                _ => (Code::FailedPrecondition, "E-STORAGE"),
            };
            status(grpc, code, failure.message)
        }
    }
}
