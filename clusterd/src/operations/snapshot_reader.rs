//! Reads a disk as it was at a snapshot, while its VM runs, migrates or fails over.

use bytes::Bytes;
use cluster_model::{ClusterState, Liveness, Node, NodeId, NodeRole, SnapshotId, Vm, VmId};
use host_util::failpoint;
use proto::broker::ReadDiskReply;
use vm_backup::Extent;

use super::Fault;
use super::attempt::uid_of;
use super::stream::{Extents, send};
use crate::host::broker::DiskPart;
use crate::member::Member;

/// The node that should read a VM's disks. On a shared directory only the writer is sure to see the latest data.
pub(crate) fn reader(state: &ClusterState, vm: &Vm, me: NodeId) -> Option<NodeId> {
    let volumes = || vm.disks.iter().map(|disk| state.volumes.get(&disk.volume));
    let is_able = |node: &&Node| {
        let reaches = volumes().all(|volume| volume.is_some_and(|it| it.reaches(node.id)));
        reaches && node.role != NodeRole::Witness
    };
    let on_servers = volumes().all(|volume| volume.is_some_and(|it| it.can_be_redirected()));
    if on_servers && state.nodes.get(&me).filter(is_able).is_some() {
        return Some(me);
    }
    let mut able = state.nodes.values().filter(is_able);
    let first = able.find(|node| node.liveness == Liveness::Up);
    vm.ownership.owner.or(first.map(|node| node.id))
}

/// The files that a read depends on. The read is valid if they are the same afterwards.
fn files_read(
    state: &ClusterState,
    vm: VmId,
    part: &DiskPart,
) -> Result<(Vec<SnapshotId>, String, usize), Fault> {
    let found = || {
        let vm = state.vms.get(&vm)?;
        let snapshot = vm.snapshot(part.snapshot).filter(|it| !it.deleted)?;
        let disk = vm.disks.get(snapshot.disk_number(part.disk)?)?;
        let through = vm.read_through(part.snapshot)?;
        if let Some(since) = part.since {
            vm.snapshot(since)?;
        }
        let ids = through.iter().map(|snapshot| snapshot.id).collect();
        // The end of a fill deletes a block map.
        Some((ids, disk.path.clone(), vm.map_files().len()))
    };
    found().ok_or_else(|| {
        Fault::permanent(
            "E-SNAPSHOT",
            "the snapshot was deleted, or the disk has moved",
        )
    })
}

/// Sends the disk's extents from `part.offset` on. A transient fault means that the caller should choose a reader again.
pub(crate) async fn read(
    member: &Member,
    vm: VmId,
    mut part: DiskPart,
    extents: &Extents,
) -> Result<(), Fault> {
    failpoint::reach("operation.before_read").await?;
    let me = member.me.node;
    let confirm = async || {
        let confirmed = member.log.raft.read_index().await;
        confirmed.map_err(|error| Fault::Transient(error.to_string()))
    };
    // Another node may have asked for a snapshot that this one has not seen yet.
    if files_read(&member.state(), vm, &part).is_err() {
        confirm().await?;
    }
    loop {
        let state = member.state();
        let before = files_read(&state, vm, &part)?;
        let record = state
            .vms
            .get(&vm)
            .filter(|vm| reader(&state, vm, me) == Some(me));
        let record = record.ok_or_else(|| Fault::Transient("the VM has moved".into()))?;
        let broker = &member.host.broker;
        let reply = broker
            .read_disk(&state, record, uid_of(member), &part)
            .await;
        // A monitor writes to a new snapshot file only after the log lists it.
        confirm().await?;
        let after = member.state();
        let has_moved = after.vms.get(&vm).and_then(|vm| reader(&after, vm, me)) != Some(me);
        if files_read(&after, vm, &part)? != before || has_moved {
            continue;
        }
        let reply = reply?;
        let next = reply.next;
        send_reply(reply, extents).await?;
        match next {
            Some(next) => part.offset = next,
            None => return Ok(()),
        }
    }
}

/// Sends the pieces of one read. If it skipped everything, an empty extent shows the progress.
pub(super) async fn send_reply(reply: ReadDiskReply, extents: &Extents) -> Result<(), Fault> {
    if let Some(offset) = reply.next.filter(|_| reply.pieces.is_empty()) {
        let data = Bytes::new();
        send(
            extents,
            Extent {
                offset,
                length: 0,
                data,
            },
        )
        .await?;
    }
    for piece in reply.pieces {
        let extent = Extent {
            offset: piece.offset,
            length: piece.length.into(),
            data: piece.data.into(),
        };
        send(extents, extent).await?;
    }
    Ok(())
}
