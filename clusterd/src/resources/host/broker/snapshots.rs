//! Reads, reverts, merges and measures snapshots.

use std::ops::Range;

use cluster_model::node::flow::DiskPosition;
use cluster_model::{ClusterState, Snapshot, SnapshotId, SnapshotKind, Token, Vm, VmId};
use proto::broker as wire;

use super::error::{BrokerError, refused};
use super::requests::{file, wire_files};
use super::{Broker, CALL_TIMEOUT, PROBE_TIMEOUT};
use crate::resources::node_lease::Lease;

/// The size of one read. Each call reopens its files.
const READ_BYTES: u32 = 16 << 20;
/// The size of one write, well below the broker's limit for a message.
const WRITE_BYTES: usize = 8 << 20;

/// The node on whose behalf the broker writes a VM's files.
#[derive(Clone, Copy, Debug)]
pub struct Writer {
    /// The node's uid.
    pub uid: u32,
    /// The node's lease deadline, which the broker enforces.
    pub deadline_ns: u64,
    /// Identifies its calls to [`Broker::renew`].
    pub lease_id: u64,
}

/// A part of a disk as it was at a snapshot.
#[derive(Clone, Copy, Debug)]
pub struct DiskPart {
    /// The disk's index in the snapshot, which later changes of the VM's disks do not affect.
    pub disk: usize,
    pub snapshot: SnapshotId,
    /// Limits the read to blocks written since this snapshot.
    pub since: Option<SnapshotId>,
    pub offset: u64,
}

/// A part of a disk as it is now.
pub(crate) struct PresentPart {
    /// The disk's number in the VM.
    pub(crate) number: usize,
    pub(crate) range: Range<u64>,
    /// Limits the read to the blocks that this tracker lists.
    pub(crate) since: Option<SnapshotId>,
}

impl Broker {
    /// Reverts the next part of a VM's disks. Returns the position to continue from, or `None` when done.
    ///
    /// Fails if the writer's lease expires.
    pub async fn revert_part(
        &self,
        state: &ClusterState,
        vm: &Vm,
        writer: Writer,
        token: Token,
        from: DiskPosition,
    ) -> Result<Option<DiskPosition>, BrokerError> {
        let snapshot = vm.reverts_to.and_then(|id| vm.snapshot(id));
        let Some(snapshot) = snapshot.filter(|_| from.disk < vm.disks.len()) else {
            return Ok(None);
        };
        let next_disk = DiskPosition {
            disk: from.disk + 1,
            offset: 0,
        };
        let next_disk = (next_disk.disk < vm.disks.len()).then_some(next_disk);
        let Some((_, disk_bytes)) = snapshot.file_of(from.disk) else {
            // A disk that was added later stays as it is, unless it takes the place of a detached one.
            let number = snapshot.disk_number(from.disk);
            if !(snapshot.detached.iter()).any(|it| Some(it.number as usize) == number) {
                return Ok(next_disk);
            }
            let part = DiskPart {
                disk: from.disk,
                snapshot: snapshot.id,
                since: None,
                offset: from.offset,
            };
            let read = self.read_disk(state, vm, writer.uid, &part).await?;
            // The new file is blank, or has the same data from an earlier attempt.
            let mut pieces = read.pieces.into_iter().filter(|it| !it.data.is_empty());
            while let Some(first) = pieces.next() {
                let (mut bytes, mut batch) = (first.data.len(), vec![first]);
                while bytes < WRITE_BYTES
                    && let Some(piece) = pieces.next()
                {
                    bytes += piece.data.len();
                    batch.push(piece);
                }
                self.write_blocks(state, vm, (writer, token), from.disk, batch)
                    .await?;
            }
            let next = read.next.map(|offset| DiskPosition { offset, ..from });
            return Ok(next.or(next_disk));
        };
        let request = wire::RevertDiskRequest {
            disk_bytes,
            through: read_through(vm, snapshot.id, from.disk),
            offset: from.offset,
            ..self.write_target(state, vm, (writer, token), from.disk)?
        };
        let volume = request.volume.clone();
        let reverted = self.long_call("revert a disk", volume, |mut client| async move {
            client.revert_disk(request).await
        });
        let next = reverted.await?.next;
        Ok(next
            .map(|offset| DiskPosition { offset, ..from })
            .or(next_disk))
    }

    /// Describes a disk, and the snapshots that must record the blocks that a call overwrites.
    fn write_target(
        &self,
        state: &ClusterState,
        vm: &Vm,
        (writer, token): (Writer, Token),
        number: usize,
    ) -> Result<wire::RevertDiskRequest, BrokerError> {
        let disk = vm.disks.get(number).ok_or_else(|| no_disk(vm, number))?;
        let kept = vm.written_snapshots_of(number).into_iter().map(|it| it.0);
        let (path, backed) = self.disk_files(state, disk, writer.uid)?;
        Ok(wire::RevertDiskRequest {
            volume: file(state, vm.id, disk, &self.relays)?.volume,
            path,
            backed,
            uid: writer.uid,
            token: token.0,
            kept: kept.filter_map(|it| snapshot_file(it, number)).collect(),
            deadline_ns: Some(writer.deadline_ns),
            lease_id: writer.lease_id,
            ..Default::default()
        })
    }

    /// Writes to a stopped VM's disk through its snapshots, and flushes it.
    pub(crate) async fn write_blocks(
        &self,
        state: &ClusterState,
        vm: &Vm,
        writer: (Writer, Token),
        number: usize,
        pieces: Vec<wire::DiskPiece>,
    ) -> Result<(), BrokerError> {
        let disk = self.write_target(state, vm, writer, number)?;
        let (volume, disk) = (disk.volume.clone(), Some(disk));
        let mut client = wire::blocks_client::BlocksClient::new(proto::unix::channel(&self.socket));
        let request = wire::WriteBlocksRequest { disk, pieces };
        let write = |_| async move { client.write_blocks(request).await };
        self.long_call("write a replica", volume, write)
            .await
            .map(drop)
    }

    /// Reads the start of a part of a disk as it is now.
    pub(crate) async fn read_present(
        &self,
        state: &ClusterState,
        vm: &Vm,
        uid: u32,
        part: PresentPart,
    ) -> Result<wire::ReadDiskReply, BrokerError> {
        let (number, unknown) = (part.number, || no_disk(vm, part.number));
        let since = part.since.map(|id| vm.snapshot(id).ok_or_else(unknown));
        let since = match since.transpose()? {
            // The VM has not run since that snapshot.
            Some(since) if !since.is_made() => return Ok(wire::ReadDiskReply::default()),
            Some(since) => Some(snapshot_file(since, number).ok_or_else(unknown)?),
            None => None,
        };
        let disk = vm.disks.get(number).ok_or_else(|| no_disk(vm, number))?;
        let volume = file(state, vm.id, disk, &self.relays)?.volume;
        let (path, backed) = self.disk_files(state, disk, uid)?;
        let request = wire::ReadDiskRequest {
            volume: volume.clone(),
            path,
            backed,
            uid,
            disk_bytes: disk.size_bytes.min(part.range.end),
            offset: part.range.start,
            since,
            bytes_max: READ_BYTES,
            ..Default::default()
        };
        self.long_call("read a disk", volume, |mut client| async move {
            client.read_disk(request).await
        })
        .await
    }

    /// Takes one step of a VM's merge on all of its disks, and returns what remains of each.
    pub async fn merge(
        &self,
        state: &ClusterState,
        vm: &Vm,
        writer: Writer,
    ) -> Result<Vec<u64>, BrokerError> {
        let Some(merge) = vm.merge() else {
            return Ok(Vec::new());
        };
        let mut calls = Vec::new();
        for (index, (disk, remaining)) in merge.source.files.iter().zip(merge.remaining).enumerate()
        {
            let number = merge.source.disk_number(index).unwrap_or(index);
            let request = wire::MergeSnapshotRequest {
                volume: file(state, vm.id, disk, &self.relays)?.volume,
                uid: writer.uid,
                source: snapshot_file(merge.source, number),
                target: snapshot_file(merge.target, number),
                remaining_bytes: *remaining,
                deadline_ns: writer.deadline_ns,
                lease_id: writer.lease_id,
            };
            let what = "merge a deleted snapshot";
            // The predecessor needs nothing of a disk that was added after it.
            let is_needed = request.target.is_some();
            let volume = request.volume.clone();
            let call = self.long_call(what, volume, |mut client| async move {
                client.merge_snapshot(request).await
            });
            calls.push(async move {
                if is_needed {
                    call.await
                } else {
                    Ok(wire::MergeSnapshotReply::default())
                }
            });
        }
        let (mut remaining, mut failure) = (merge.remaining.to_vec(), None);
        for (remaining, reply) in remaining
            .iter_mut()
            .zip(futures::future::join_all(calls).await)
        {
            match reply {
                Ok(reply) => *remaining = reply.remaining_bytes,
                Err(error) => failure = Some(error),
            }
        }
        match failure {
            Some(error) if remaining == merge.remaining => Err(error),
            _ => Ok(remaining),
        }
    }

    /// Extends the deadline of a writer's calls in progress. If this fails, they end at the old one.
    pub async fn renew(&self, writer: Writer, deadline_ns: u64) {
        let request = wire::RenewLeaseRequest {
            lease_id: writer.lease_id,
            deadline_ns,
        };
        let renewed = self.call("renew a lease", CALL_TIMEOUT, |mut client| async move {
            client.renew_lease(request).await
        });
        if let Err(error) = renewed.await {
            tracing::debug!(%error, "the broker's lease was not renewed");
        }
    }

    /// Passes lease renewals on to the broker during a call that may take longer than one lease.
    pub(crate) async fn renewing<T>(
        &self,
        lease: &Lease,
        writer: Writer,
        call: impl Future<Output = T>,
    ) -> T {
        let mut lease = lease.watch();
        // The lease may have been renewed since the writer's deadline was read.
        lease.mark_changed();
        let renewals = async {
            while lease.changed().await.is_ok() {
                let deadline_ns = lease.borrow_and_update().deadline_ns;
                self.renew(writer, deadline_ns).await;
            }
            std::future::pending().await
        };
        tokio::select! {
            biased;
            result = call => result,
            never = renewals => never,
        }
    }

    /// The space that a snapshot's files occupy, with the detached disks that no later one includes.
    pub async fn measure(
        &self,
        state: &ClusterState,
        vm: VmId,
        snapshot: &Snapshot,
    ) -> Result<u64, BrokerError> {
        let all = state.vms.get(&vm).into_iter().flat_map(|it| &it.snapshots);
        let later: Vec<&Snapshot> = all.filter(|it| it.id > snapshot.id).collect();
        let is_last = |number: u32| (later.iter()).all(|it| it.file_of(number as usize).is_none());
        let detached = snapshot.detached.iter().filter(|it| is_last(it.number));
        let files = snapshot.files.iter().chain(detached.map(|it| &it.disk));
        let files = wire_files(state, vm, files, &self.relays)?;
        self.ensure().await?;
        let measured = self.call(
            "measure a snapshot",
            PROBE_TIMEOUT,
            |mut client| async move {
                client
                    .measure_files(wire::MeasureFilesRequest { files })
                    .await
            },
        );
        Ok(measured.await?.used_bytes.iter().sum())
    }

    /// Reads part of a disk as it was at a snapshot. The result is valid only if the snapshot's chain of files has not
    /// changed in the log meanwhile.
    pub async fn read_disk(
        &self,
        state: &ClusterState,
        vm: &Vm,
        uid: u32,
        part: &DiskPart,
    ) -> Result<wire::ReadDiskReply, BrokerError> {
        let unknown = || no_disk(vm, part.disk);
        // Nothing keeps a deleted snapshot's files up to date, so reading them would give wrong data.
        let readable = |id| {
            let found = vm.snapshot(id).filter(|it| it.taken && !it.deleted);
            let gone = || tonic::Status::not_found(format!("snapshot {id} was deleted"));
            found.ok_or_else(|| refused("read a disk")(gone()))
        };
        let snapshot = readable(part.snapshot)?;
        let number = snapshot.disk_number(part.disk).ok_or_else(unknown)?;
        let disk = vm.disk_of(snapshot, part.disk).ok_or_else(unknown)?;
        let since = part.since.map(readable).transpose()?;
        // The VM has not run since that snapshot.
        if since.is_some_and(|since| !since.is_made()) {
            return Ok(wire::ReadDiskReply::default());
        }
        let file = file(state, vm.id, disk, &self.relays)?;
        let (path, backed) = self.disk_files(state, disk, uid)?;
        let request = wire::ReadDiskRequest {
            snapshot_disk_bytes: 0,
            volume: file.volume,
            path,
            backed,
            uid,
            disk_bytes: snapshot.disk_bytes.get(part.disk).copied().unwrap_or(0),
            through: read_through(vm, snapshot.id, number),
            since: since.and_then(|since| snapshot_file(since, number)),
            offset: part.offset,
            bytes_max: READ_BYTES,
        };
        self.ensure().await?;
        let volume = request.volume.clone();
        self.long_call("read a disk", volume, |mut client| async move {
            client.read_disk(request).await
        })
        .await
    }
}

fn no_disk(vm: &Vm, number: usize) -> BrokerError {
    BrokerError::NoVolume {
        vm: vm.id,
        volume: format!("disk {number}"),
    }
}

/// Describes a snapshot's file for the VM's disk with that number.
fn snapshot_file(snapshot: &Snapshot, number: usize) -> Option<wire::SnapshotFile> {
    let (file, disk_bytes) = snapshot.file_of(number)?;
    Some(wire::SnapshotFile {
        path: file.path.clone(),
        id: snapshot.id.0,
        changes_only: snapshot.keeps == SnapshotKind::Changes,
        disk_bytes,
    })
}

fn read_through(vm: &Vm, snapshot: SnapshotId, number: usize) -> Vec<wire::SnapshotFile> {
    let through = vm.read_through(snapshot);
    let through = through.into_iter().flatten();
    through
        .filter_map(|known| snapshot_file(known, number))
        .collect()
}
