//! Reads a disk as it was at a snapshot, while its VM runs, migrates or fails over.

use bytes::Bytes;
use cluster_model::{
    ClusterState, Liveness, Node, NodeId, NodeRole, SnapshotId, SnapshotKind, Vm, VmId,
};
use host_util::failpoint;
use proto::broker::{DiskPiece, ReadDiskReply};
use vm_backup::Extent;

use super::Fault;
use super::attempt::uid_of;
use super::stream::{Extents, send};
use crate::member::Member;
use crate::resources::host::broker::DiskPart;

/// The longest piece of zeroes, whose length must fit 32 bits.
const HOLE_BYTES_MAX: u64 = 1 << 30;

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
        let disk = vm.disk_of(snapshot, part.disk)?;
        // A read "at" a change tracker returns the live disk.
        let is_live = snapshot.keeps == SnapshotKind::Changes && snapshot.taken;
        let through = vm.read_through(part.snapshot).or(is_live.then(Vec::new))?;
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
    let (is_incremental, mut is_checked) = (part.since.is_some(), false);
    loop {
        let state = member.state();
        let before = files_read(&state, vm, &part)?;
        let record = state
            .vms
            .get(&vm)
            .filter(|vm| reader(&state, vm, me) == Some(me));
        let record = record.ok_or_else(|| Fault::Transient("the VM has moved".into()))?;
        let broker = &member.host.broker;
        if !is_checked && broker.is_tracker_stale(&state, record, &part).await? {
            part.since = None;
        }
        is_checked = true;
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
        let mut reply = reply?;
        let next = reply.next;
        if is_incremental && part.since.is_none() {
            // The caller applies the pieces to an earlier backup, which may have data where the disk now has holes.
            let snapshot = record.snapshot(part.snapshot);
            let end = next.or(snapshot.and_then(|it| it.disk_bytes.get(part.disk).copied()));
            reply.pieces = with_holes(reply.pieces, part.offset, end.unwrap_or_default());
        }
        send_reply(reply, extents).await?;
        match next {
            Some(next) => part.offset = next,
            None => return Ok(()),
        }
    }
}

/// Adds pieces of zeroes, so that the result covers everything from `start` to `end`.
fn with_holes(pieces: Vec<DiskPiece>, mut start: u64, end: u64) -> Vec<DiskPiece> {
    let hole = |from: u64, to: u64| {
        let offsets = (from..to).step_by(HOLE_BYTES_MAX as usize);
        offsets.map(move |offset| DiskPiece {
            offset,
            length: HOLE_BYTES_MAX.min(to - offset) as u32,
            ..DiskPiece::default()
        })
    };
    let mut all = Vec::new();
    for piece in pieces {
        all.extend(hole(start, piece.offset));
        start = piece.offset + u64::from(piece.length);
        all.push(piece);
    }
    all.extend(hole(start, end));
    all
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
