//! Reads the primary's disks, and finds the pieces that a pass must send.

use std::collections::VecDeque;

use bytes::Bytes;
use cluster_model::SnapshotId;
use cluster_model::replica::{PassId, PassMethod, PassPosition, ReplicaSnapshot};
use proto::peer as wire;
use storage_disk::snapshot::BLOCK_BYTES;
use vm_backup::Extent;

use super::ReplicaError;
use super::blocks::{self, PIECE_BYTES_MAX, Sum};
use super::pass::{Link, Spool};
use super::worker::Worker;
use crate::resources::host::broker::DiskPart;
use crate::tasks::operations::{Source, snapshot_reader};

/// Fills the spool of one pass.
pub(super) struct Reader<'a> {
    pub(super) worker: &'a Worker,
    pub(super) link: &'a Link,
    pub(super) spool: Spool,
    pub(super) pass: PassId,
    pub(super) method: PassMethod,
    /// Everything before this is in the spool.
    pub(super) position: PassPosition,
    pub(super) is_exact: bool,
    /// The checksums of the replica's next blocks that are not zero.
    pub(super) theirs: VecDeque<(u64, Sum)>,
    /// The offset from which more checksums can be requested.
    pub(super) next_sums: Option<u64>,
}

impl Reader<'_> {
    /// `sources` has the primary's disk for each of the replica's.
    pub(super) async fn read(mut self, sources: &[Option<u32>]) -> Result<(), ReplicaError> {
        while let Some(source) = sources.get(self.position.disk as usize) {
            self.next_sums =
                (self.method == PassMethod::Comparison).then_some(self.position.offset);
            if let Some(disk) = source {
                self.read_disk(*disk as usize).await?;
            }
            self.clear_until(u64::MAX).await?;
            self.position = PassPosition {
                disk: self.position.disk + 1,
                offset: 0,
            };
            self.spool.push(None, self.position, self.is_exact).await?;
        }
        Ok(())
    }

    fn snapshot(&self, purpose: ReplicaSnapshot) -> Option<SnapshotId> {
        let state = self.worker.member.state();
        let vm = self.worker.record(&state).ok()?;
        vm.replica_snapshot(purpose).map(|it| it.id)
    }

    /// Reads the pass's snapshot, and continues on the live disk if that is deleted.
    async fn read_disk(&mut self, disk: usize) -> Result<(), ReplicaError> {
        loop {
            let capture = self.snapshot(ReplicaSnapshot::Capture(self.pass));
            self.is_exact &= capture.is_some();
            let tracker = |pass| {
                self.snapshot(ReplicaSnapshot::Tracker(pass))
                    .ok_or(ReplicaError::Superseded)
            };
            let part = DiskPart {
                disk,
                snapshot: capture.unwrap_or(tracker(self.pass)?),
                since: match self.method {
                    PassMethod::Changes(base) => Some(tracker(base)?),
                    PassMethod::Data | PassMethod::Comparison => None,
                },
                offset: self.position.offset,
            };
            let (member, vm) = (self.worker.member.clone(), self.worker.vm);
            let mut source = Source::spawn(async move |extents| {
                snapshot_reader::read(&member, vm, part, &extents).await
            });
            let fault = loop {
                match source.next().await {
                    Ok(Some(extent)) => self.take(extent).await?,
                    Ok(None) => return Ok(()),
                    Err(fault) => break fault,
                }
            };
            if self.snapshot(ReplicaSnapshot::Capture(self.pass)) == capture {
                return Err(fault.into());
            }
        }
    }

    async fn take(&mut self, extent: Extent) -> Result<(), ReplicaError> {
        self.clear_until(extent.offset).await?;
        let end = extent.offset + extent.length;
        let sends_all = matches!(self.method, PassMethod::Changes(_));
        let mut run = extent.offset..extent.offset;
        let data = |range: &std::ops::Range<u64>| {
            if extent.data.is_empty() {
                Bytes::new()
            } else {
                extent.data.slice(
                    (range.start - extent.offset) as usize..(range.end - extent.offset) as usize,
                )
            }
        };
        for start in (extent.offset..end).step_by(BLOCK_BYTES as usize) {
            let block = start..end.min(start + BLOCK_BYTES);
            let differs = sends_all || {
                let (ours, theirs) = (data(&block), self.theirs_before(block.end).await?);
                match theirs {
                    Some((_, sum)) => ours.is_empty() || blocks::sum(&ours) != sum,
                    None => !blocks::is_zero(&ours),
                }
            };
            if !differs || run.end - run.start >= u64::from(PIECE_BYTES_MAX) {
                self.send(run.start, run.end - run.start, data(&run))
                    .await?;
                run = if differs { block } else { block.end..block.end };
            } else {
                run.end = block.end;
            }
        }
        self.send(run.start, run.end - run.start, data(&run))
            .await?;
        self.advance(end - end % BLOCK_BYTES).await
    }

    /// Zeroes the replica's blocks before `offset`, where the primary has no data.
    async fn clear_until(&mut self, offset: u64) -> Result<(), ReplicaError> {
        while let Some((start, _)) = self.theirs_before(offset).await? {
            self.send(start, BLOCK_BYTES, Bytes::new()).await?;
        }
        Ok(())
    }

    /// Removes and returns the replica's next block that is not zero, if it starts before `offset`.
    async fn theirs_before(&mut self, offset: u64) -> Result<Option<(u64, Sum)>, ReplicaError> {
        while self.theirs.is_empty()
            && let Some(from) = self.next_sums.filter(|it| *it < offset)
        {
            let reply = self
                .link
                .sums(PassPosition {
                    offset: from,
                    ..self.position
                })
                .await?;
            let starts = reply.blocks.iter().map(|it| it.saturating_mul(BLOCK_BYTES));
            self.theirs
                .extend(starts.zip(reply.sums.as_chunks().0.iter().copied()));
            let is_valid = reply.next.is_none_or(|it| it > from)
                && self.theirs.front().is_none_or(|it| it.0 >= from)
                && self.theirs.iter().is_sorted_by(|one, next| one.0 < next.0);
            if !is_valid {
                return Err(ReplicaError::Invalid("the checksums are out of order"));
            }
            self.next_sums = reply.next;
        }
        let is_due = self.theirs.front().is_some_and(|it| it.0 < offset);
        Ok(is_due.then(|| self.theirs.pop_front()).flatten())
    }

    /// Pads a disk's last block, which zeroes the rest of it on a longer disk.
    async fn send(&mut self, offset: u64, length: u64, data: Bytes) -> Result<(), ReplicaError> {
        if length == 0 {
            return Ok(());
        }
        let length = length.next_multiple_of(BLOCK_BYTES);
        let encode = move || match data.len() {
            _ if blocks::is_zero(&data) => Vec::new(),
            whole if whole == length as usize => blocks::encode(&data),
            short => blocks::encode(&[&data[..], &vec![0; length as usize - short]].concat()),
        };
        let piece = wire::PassPiece {
            at: blocks::to_wire(PassPosition {
                offset,
                ..self.position
            }),
            length: length as u32,
            data: host_util::spawn_blocking(encode).await?,
        };
        self.position.offset = offset.saturating_add(length);
        self.spool
            .push(Some(piece), self.position, self.is_exact)
            .await
    }

    async fn advance(&mut self, offset: u64) -> Result<(), ReplicaError> {
        if offset <= self.position.offset {
            return Ok(());
        }
        self.position.offset = offset;
        self.spool.push(None, self.position, self.is_exact).await
    }
}
