//! The data that an operation copies: a snapshot, a stopped VM's file or a backup, read here or by a node that reaches it.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cluster_model::operations::{Operation, Repository, Task};
use cluster_model::replicated::state::Account;
use cluster_model::{ClusterState, Disk, NodeId, SnapshotId};
use proto::admin::operations_client::OperationsClient;
use proto::admin::{DiskChunk, OperationReadRequest};
use vm_backup::{DiskBackup, Extent, Manifest};

use super::attempt::{files_of, uid_of};
use super::stream::{Extents, Source, send};
use super::{Attempt, Fault, keys, repository, snapshot_reader};
use crate::member::Member;
use crate::resources::host::broker::DiskPart;

/// A read that fails without progress is repeated this often before the attempt ends.
const TRIES_MAX: u32 = 20;
const TRY_PAUSE: Duration = Duration::from_millis(500);

/// An empty extent, which only shows how far the source has come.
pub(super) fn progress(offset: u64) -> Extent {
    Extent {
        offset,
        length: 0,
        data: Bytes::new(),
    }
}

impl Fault {
    /// Only a permanent error of the other node carries a code other than those of a lost connection.
    fn of_peer(status: &tonic::Status) -> Fault {
        let code = status.metadata().get("baton-code");
        match code.and_then(|code| code.to_str().ok()) {
            Some(code @ ("E-NOTFOUND" | "E-DAMAGED" | "E-SNAPSHOT" | "E-STORAGE" | "E-KEY"))
                if status.code() != tonic::Code::Unavailable =>
            {
                Fault::permanent(code, status.message())
            }
            _ => Fault::Transient(status.message().to_owned()),
        }
    }
}

pub(crate) fn extent_of(chunk: DiskChunk) -> Extent {
    Extent {
        offset: chunk.offset,
        length: chunk.length,
        data: chunk.data,
    }
}

/// The part of an operation's source to read.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Part {
    /// The index of the disk or target file.
    pub(crate) index: usize,
    /// Only the blocks that this change tracker records.
    pub(crate) since: Option<SnapshotId>,
    pub(crate) offset: u64,
}

/// Reads one disk from an offset on. It continues on another node if the VM migrates or the reader dies.
pub(crate) fn open(
    attempt: &Attempt,
    index: usize,
    since: Option<SnapshotId>,
    offset: u64,
) -> Source {
    let attempt = attempt.clone();
    Source::spawn(move |extents| async move {
        let (mut part, mut tries) = (
            Part {
                index,
                since,
                offset,
            },
            0,
        );
        loop {
            let from = part.offset;
            let fault = match relay(&attempt, &mut part, &extents).await {
                Err(fault @ Fault::Transient(_)) => fault,
                result => return result,
            };
            tries = if part.offset > from { 0 } else { tries + 1 };
            if tries >= TRIES_MAX {
                return Err(fault);
            }
            tokio::time::sleep(TRY_PAUSE).await;
        }
    })
}

/// Passes on what one reader sends, and advances `part`.
async fn relay(attempt: &Attempt, part: &mut Part, extents: &Extents) -> Result<(), Fault> {
    let (member, operation) = (&attempt.member, attempt.current()?);
    let reader = reader(&member.state(), &operation, part.index, member.me.node);
    let reader =
        reader.ok_or_else(|| Fault::Transient("no online node can reach the source".into()))?;
    let mut source = if reader == member.me.node {
        read_here(member.clone(), operation, *part)
    } else {
        read_from(attempt, reader, *part)?
    };
    while let Some(extent) = source.next().await? {
        // A backup is read from its start again, for its checksums.
        if extent.offset >= part.offset {
            part.offset = extent.offset + extent.length;
            send(extents, extent).await?;
        } else {
            attempt.set_progress(extent.offset);
        }
    }
    Ok(())
}

fn moved_file(operation: &Operation, index: usize) -> Option<&Disk> {
    let Task::MoveDisks { to, .. } = operation.task else {
        return None;
    };
    operation.source.as_ref()?.to_copy(to).nth(index)
}

/// A node that reaches the source: this one if it does.
pub(super) fn reader(
    state: &ClusterState,
    operation: &Operation,
    index: usize,
    me: NodeId,
) -> Option<NodeId> {
    let volume = match (operation.task.backup_read(), moved_file(operation, index)) {
        (Some((_, Repository::Foreign { node, .. })), _) => return Some(*node),
        (Some((_, Repository::Volume(volume))), _) => *volume,
        (None, Some(file)) => file.volume,
        (None, None) => match operation.task.moved_image() {
            Some(name) => state.images.get(name)?.volume,
            None => return snapshot_reader::reader(state, state.vm_of_operation(operation)?, me),
        },
    };
    repository::node_reaching(state, state.volumes.get(&volume)?, me)
}

fn read_from(attempt: &Attempt, node: NodeId, part: Part) -> Result<Source, Fault> {
    let channel = attempt.node.node_channel(node);
    let channel = channel.map_err(|error| Fault::Transient(error.to_string()))?;
    let request = OperationReadRequest {
        id: attempt.operation.id.0,
        disk: part.index as u32,
        offset: part.offset,
        since: part.since.map(|since| since.0),
    };
    Ok(Source::spawn(move |extents| async move {
        let chunks = OperationsClient::new(channel).operation_read(request).await;
        let mut chunks = chunks.map_err(|it| Fault::of_peer(&it))?.into_inner();
        loop {
            match chunks.message().await.map_err(|it| Fault::of_peer(&it))? {
                Some(chunk) if chunk.end => return Ok(()),
                Some(chunk) => send(&extents, extent_of(chunk)).await?,
                None => return Err(Fault::Transient(format!("{node} stopped sending"))),
            }
        }
    }))
}

/// Reads through this node's storage broker.
pub(crate) fn read_here(member: Arc<Member>, operation: Arc<Operation>, part: Part) -> Source {
    Source::spawn(move |extents| async move {
        if let Some((backup, from)) = operation.task.backup_read() {
            let key = match &operation.task {
                Task::Restore { options, .. } => options.key.as_deref(),
                _ => None,
            };
            return read_backup(&member, (backup, from), key, part, &extents).await;
        }
        if let Some(name) = operation.task.moved_image() {
            return read_image(&member, name, part.offset, &extents).await;
        }
        if let Some(file) = operation.task.vm().zip(moved_file(&operation, part.index)) {
            return read_file(&member, file, part.offset, &extents).await;
        }
        let read = operation.task.vm().zip(operation.snapshot_read(part.index));
        let (vm, (snapshot, disk)) = read.ok_or_else(Fault::superseded)?;
        let part = DiskPart {
            disk,
            snapshot,
            since: part.since,
            offset: part.offset,
        };
        snapshot_reader::read(&member, vm, part, &extents).await
    })
}

/// The name of the VM that a backup belongs to.
pub(super) fn vm_of(backup: &str) -> &str {
    vm_backup::split_name(backup).map_or(backup, |(vm, _)| vm)
}

/// A disk's entry in a backup's manifest.
pub(super) fn disk_of(manifest: &Manifest, index: usize) -> Result<&DiskBackup, Fault> {
    let disk = manifest.disks.get(index);
    disk.ok_or_else(|| Fault::permanent("E-DAMAGED", "the backup lacks a disk"))
}

async fn read_image(
    member: &Member,
    name: &cluster_model::Name,
    offset: u64,
    extents: &Extents,
) -> Result<(), Fault> {
    let image = member.state().images.get(name).cloned();
    let image = image.ok_or_else(|| Fault::permanent("E-NOTFOUND", "the image was deleted"))?;
    let (files, mut next) = (files_of(member, image.volume)?, Some(offset));
    while let Some(offset) = next {
        let reply = files
            .read_disk((&image.path, image.size_bytes), uid_of(member), offset)
            .await?;
        next = reply.next;
        snapshot_reader::send_reply(reply, extents).await?;
    }
    Ok(())
}

async fn read_backup(
    member: &Member,
    (backup, from): (&str, &Repository),
    key: Option<&Account>,
    part: Part,
    extents: &Extents,
) -> Result<(), Fault> {
    let repository = repository::of_vm(repository::files(member, from).await?, vm_of(backup));
    let manifest = repository.manifest(backup).await?;
    let repository = repository.with_key(keys::of_backup(member, &manifest, key).await?);
    let mut chain = repository.open(disk_of(&manifest, part.index)?).await?;
    while let Some(found) = repository.read_next(&mut chain).await? {
        let mut wanted = found
            .into_iter()
            .filter(|it| it.offset >= part.offset)
            .peekable();
        if wanted.peek().is_none() {
            send(extents, progress(chain.position())).await?;
        }
        for extent in wanted {
            send(extents, extent).await?;
        }
    }
    Ok(())
}

async fn read_file(
    member: &Member,
    (vm, file): (cluster_model::VmId, &Disk),
    offset: u64,
    extents: &Extents,
) -> Result<(), Fault> {
    let files = files_of(member, file.volume)?;
    let mut next = Some(offset);
    while let Some(offset) = next {
        let (state, uid) = (member.state(), uid_of(member));
        let reply = if file.backing.is_some() {
            let broker = &member.host.broker;
            (broker.read_backed_disk(&state, (vm, file), uid, offset)).await?
        } else {
            let snapshots = state.vms.get(&vm).map_or(&[][..], |vm| &vm.snapshots);
            (files.read_vm_file((&file.path, file.size_bytes), snapshots, uid, offset)).await?
        };
        next = reply.next;
        snapshot_reader::send_reply(reply, extents).await?;
    }
    Ok(())
}
