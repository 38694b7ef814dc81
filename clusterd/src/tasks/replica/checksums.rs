//! Reads a slice of a disk for its verification, within a limit on the time and the rate.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::{Duration, Instant};

use cluster_model::{ClusterState, SnapshotId, Vm};
use proto::broker::ReadDiskReply;
use storage_disk::snapshot::BLOCK_BYTES;

use super::ReplicaError;
use super::blocks::{self, Sum};
use crate::member::Member;
use crate::resources::host::broker::PresentPart;
use crate::tasks::operations::bandwidth::Pacer;
use crate::tasks::operations::uid_of;

/// The rate at which a slice is read, unless a user waits for it.
const RATE_BYTES_S: u64 = 100 << 20;
/// The longest time for reading a slice once. What is not read by then is left to the next slice.
pub(super) const READ_TIME_MAX: Duration = Duration::from_secs(10);
/// Limits the memory of a slice's checksums and the length of its request: 16 GiB of data.
const BLOCKS_MAX: usize = 1 << 18;

/// Reads one disk of a VM as it is now.
pub(super) struct SliceReader<'a> {
    pub(super) member: &'a Member,
    pub(super) state: &'a ClusterState,
    pub(super) vm: &'a Vm,
    pub(super) disk: usize,
    pub(super) time: Duration,
    pub(super) is_requested: bool,
}

/// Something about each of some blocks, by their numbers, up to the offset `end`.
pub(super) struct Blocks<T> {
    pub(super) listed: Vec<T>,
    pub(super) end: u64,
}

impl SliceReader<'_> {
    /// Returns the checksums of the blocks that are not zero.
    pub(super) async fn sums(&self, range: Range<u64>) -> Result<Blocks<(u64, Sum)>, ReplicaError> {
        self.read(range, None, blocks::sums).await
    }

    /// Returns the blocks that a tracker lists.
    pub(super) async fn written(
        &self,
        range: Range<u64>,
        tracker: SnapshotId,
    ) -> Result<Blocks<u64>, ReplicaError> {
        let numbers = |reply: &ReadDiskReply| -> Vec<u64> {
            let pieces = reply.pieces.iter();
            let numbers = pieces.flat_map(|it| {
                it.offset / BLOCK_BYTES..(it.offset + u64::from(it.length)).div_ceil(BLOCK_BYTES)
            });
            numbers.collect()
        };
        self.read(range, Some(tracker), numbers).await
    }

    async fn read<T: Send + 'static>(
        &self,
        range: Range<u64>,
        since: Option<SnapshotId>,
        list: fn(&ReadDiskReply) -> Vec<T>,
    ) -> Result<Blocks<T>, ReplicaError> {
        let (began, mut pacer) = (Instant::now(), Pacer::new());
        let (mut listed, mut end) = (Vec::new(), range.start);
        let (broker, uid) = (&self.member.host.broker, uid_of(self.member));
        while end < range.end {
            let part = PresentPart {
                number: self.disk,
                range: end..range.end,
                since,
            };
            let reply = broker.read_present(self.state, self.vm, uid, part).await?;
            end = reply.next.unwrap_or(range.end);
            let read_bytes = reply.pieces.iter().map(|it| it.length as usize).sum();
            listed.extend(host_util::spawn_blocking(move || list(&reply)).await?);
            // A tracker is read under a snapshot, which must be brief.
            if !self.is_requested && since.is_none() {
                pacer.admit(RATE_BYTES_S, read_bytes).await;
            }
            if began.elapsed() >= self.time || listed.len() >= BLOCKS_MAX {
                break;
            }
        }
        Ok(Blocks { listed, end })
    }
}

impl Blocks<(u64, Sum)> {
    /// One checksum of the blocks before `end`, without the `skipped` ones.
    pub(super) fn digest(&self, end: u64, skipped: &[u64]) -> Vec<u8> {
        let skipped: BTreeSet<&u64> = skipped.iter().collect();
        let mut context = ring::digest::Context::new(&ring::digest::SHA256);
        for (number, sum) in &self.listed {
            if number * BLOCK_BYTES < end && !skipped.contains(number) {
                context.update(&number.to_le_bytes());
                context.update(sum);
            }
        }
        context.finish().as_ref().to_vec()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn digest(blocks: &[(u64, u8)], skipped: &[u64]) -> Vec<u8> {
        let listed = blocks.iter().map(|(number, it)| (*number, [*it; 16]));
        let (listed, end) = (listed.collect(), 4 * BLOCK_BYTES);
        Blocks::<(u64, Sum)> { listed, end }.digest(3 * BLOCK_BYTES + 512, skipped)
    }

    #[test]
    fn only_skipped_blocks_and_those_beyond_the_end_may_differ() {
        let primary = digest(&[(0, 1), (1, 2), (3, 3)], &[1]);
        for (replica, is_equal) in [
            (&[(0, 1), (1, 9), (3, 3)][..], true),
            (&[(0, 1), (3, 3), (4, 9)][..], true),
            (&[(0, 1), (3, 9)][..], false),
            (&[(0, 1), (2, 3)][..], false),
            (&[(0, 1)][..], false),
        ] {
            assert_eq!(digest(replica, &[1]) == primary, is_equal, "{replica:?}");
        }
    }
}
