//! Returns the segments that discards have emptied to the array and to the volume.
//!
//! ```text
//!  inspect ─► announce in the log ─► release on the LUN ─► unmap ─► report as free
//! ```
//!
//! After a crash, the announcement leads another host to the segments. A job may also be dropped at any step while its
//! thread continues, so each thread owns the locks that it needs.

use std::time::Duration;

use cluster_model::LogIndex;
use cluster_model::storage::lun::{LunFileId, LunHost, LunStep, SegmentSet};
use lun_layout::Segment;
use tokio::sync::OwnedMutexGuard;

use super::{Session, Slot};
use crate::content::to_set;
use crate::error::{Result, ServerError};

/// The segments in one round, 4 GiB. Readers on other hosts may have to wait for its end.
const ROUND_SEGMENTS_MAX: usize = 128;
/// The pause after a round, which bounds the cost of a guest that discards all the time.
const PAUSE: Duration = Duration::from_secs(1);
/// After a release, readers also get this time for each of the file's records, to load its map again.
const PAUSE_PER_RECORD: Duration = Duration::from_micros(250);

/// The segments of one round that have left their file, and are not free yet.
#[derive(Default)]
pub(super) struct Released {
    mapped: Vec<Segment>,
    /// A report that seemed to fail can free these at any time, so they are not unmapped again.
    unmapped: SegmentSet,
}

impl Released {
    pub(super) fn is_empty(&self) -> bool {
        self.mapped.is_empty() && self.unmapped.is_empty()
    }
}

type Round = OwnedMutexGuard<Released>;

impl Session {
    /// Performs one round on a file that this host has held since the entry `since`.
    pub(super) async fn trim(&self, file: LunFileId, since: LogIndex) -> Result<()> {
        let (slot, mut pause) = (self.slot(file), PAUSE);
        self.inspect(&slot, since).await?;
        let (empty, records) = match slot.state.read().await.writer(since) {
            Some(it) => (it.empty_segments(ROUND_SEGMENTS_MAX), it.segment_count()),
            None => (Vec::new(), 0),
        };
        if !empty.is_empty() {
            self.release(&slot, (file, since), to_set(empty)).await?;
            pause += PAUSE_PER_RECORD * records;
        }
        self.runtime.sleep(pause).await;
        Ok(())
    }

    /// Locks the file for one segment at a time, so that it can pass on promptly.
    async fn inspect(&self, slot: &Slot, since: LogIndex) -> Result<()> {
        for _ in 0..ROUND_SEGMENTS_MAX {
            let state = slot.state.clone().read_owned().await;
            let inspected = self.work(move |_| match state.writer(since) {
                Some(writer) => Ok(writer.inspect_trim()?),
                None => Ok(false),
            });
            if !inspected.await? {
                break;
            }
        }
        Ok(())
    }

    async fn release(
        &self,
        slot: &Slot,
        (file, since): (LunFileId, LogIndex),
        empty: SegmentSet,
    ) -> Result<()> {
        let mut round = self.finish_round().await?;
        let step = LunStep::Trim {
            trims: self.own_host()?.trims,
            file,
            since,
            segments: empty.clone(),
        };
        self.propose(step).await?;
        let announced = empty.intersection(&self.own_host()?.trimming);
        let segments: Vec<Segment> = announced.iter().map(Segment).collect();
        for segment in segments {
            let mut state = slot.state.clone().write_owned().await;
            let released = self.work(move |_| {
                if state.release(since, segment)? {
                    round.mapped.push(segment);
                }
                Ok(round)
            });
            round = released.await?;
        }
        drop(round);
        self.finish_round().await.map(drop)
    }

    /// Unmaps and frees all released segments, and returns the right to begin the next round.
    pub(super) async fn finish_round(&self) -> Result<Round> {
        let mut round = self.released.clone().lock_owned().await;
        if !round.mapped.is_empty() {
            let unmapped = self.work(move |content| {
                content.unmap(&to_set(round.mapped.clone()));
                Ok(round)
            });
            round = unmapped.await?;
            round.unmapped = to_set(std::mem::take(&mut round.mapped));
        }
        while !round.unmapped.is_empty() {
            self.gate.settled().await;
            let (trims, segments) = (self.own_host()?.trims, round.unmapped.clone());
            self.propose(LunStep::Trimmed { trims, segments }).await?;
            round.unmapped = round.unmapped.intersection(&self.own_host()?.trimming);
        }
        Ok(round)
    }

    fn own_host(&self) -> Result<LunHost> {
        let host = self.as_member()?.hosts.get(&self.key).cloned();
        host.ok_or(ServerError::Retired)
    }
}
