//! Repeats a brokered disk's requests until they succeed, and replays the writes that a server may have lost.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use host_util::file_fault::FileFault;
use host_util::lock::MutexExt;

use super::journal::Change;
use super::link::{Link, Priority};
use crate::disk::{DiskError, RekeyReason};
use crate::lun::connection::CallError;
use crate::lun::wire::{Answer, Failure, Request, Target};
use crate::nfs::Status;

/// The pause after the broker has failed a request, for example because the volume is full.
const STALL_PAUSE: Duration = Duration::from_millis(250);
/// The replayed writes in flight.
const REPLAYS_MAX: usize = 32;

type Result<T> = std::result::Result<T, DiskError>;

impl Link {
    /// Repeats a request until it succeeds, and returns the reply with the request's target.
    pub(super) async fn run(
        &self,
        mut request: impl FnMut(Target) -> Request,
        data: Bytes,
        priority: Priority,
    ) -> Result<(Answer, Bytes, Target)> {
        let mut stall = None;
        loop {
            let (file, mut is_write) = (self.file, false);
            let request = |token| {
                let request = request(Target { file, token });
                is_write = request.is_write();
                request
            };
            let (token, reply) = self.send(request, data.clone(), priority).await;
            let failure = match reply {
                Ok((answer, data)) => return Ok((answer, data, Target { file, token })),
                // The link's task decides whether the loss needs a re-key.
                Err(CallError::Lost(_)) => continue,
                Err(CallError::Failed(failure)) => failure,
            };
            let refused = |status| RekeyReason::Refused { status };
            let is_guests = !matches!(priority, Priority::Replay(_));
            match failure {
                Failure::Refused(_) => self.needs_rekey(token, refused(Status::NFS3ERR_ACCES)),
                Failure::NotFound => self.needs_rekey(token, refused(Status::NFS3ERR_STALE)),
                Failure::Lost(why) => {
                    // A failed flush ends the session, and a re-key does not cure its cause.
                    if FileFault::named_in(&why).is_some() {
                        let reason = format!("volume {}: {why}", self.volume);
                        drop(stall.replace(self.stall(reason, false)));
                    }
                    self.needs_rekey(token, RekeyReason::ConnectionLost { why });
                }
                Failure::Invalid(reason) if is_guests => return Err(DiskError::Failed { reason }),
                _ if is_write && is_guests && self.gives_back() => {
                    return Err(DiskError::GivenBack);
                }
                _ => {
                    let reason = format!("volume {}: {failure}", self.volume);
                    let previous = stall.replace(self.stall(reason, is_write && is_guests));
                    drop(previous);
                    tokio::time::sleep(STALL_PAUSE).await;
                }
            }
        }
    }

    /// Makes a change, and keeps it for a replay if the server could still lose it.
    pub(super) async fn apply(&self, change: Change) -> Result<()> {
        loop {
            let has_room = self.journal_shrank.notified();
            if self.journal.locked().is_full() {
                has_room.await;
                continue;
            }
            let sent = self.run(|it| change.request(it), change.data(), Priority::Guest);
            let (Answer::Unflushed, _, target) = sent.await? else {
                return Ok(());
            };
            // The borrow makes a re-key wait. One that came earlier has replayed the journal without this change.
            let state = self.state.borrow();
            if state.token == target.token {
                let mut journal = self.journal.locked();
                journal.push(change);
                if journal.is_half_full() {
                    self.journal_grew.notify_one();
                }
                return Ok(());
            }
        }
    }

    /// Sends a request that flushes, and forgets the changes that it covers.
    pub(super) async fn flush_with(
        &self,
        flush: fn(Target) -> Request,
        priority: Priority,
    ) -> Result<()> {
        loop {
            let mut mark = 0;
            let request = |target| {
                mark = self.journal.locked().mark();
                flush(target)
            };
            let (_, _, target) = self.run(request, Bytes::new(), priority).await?;
            // After a re-key, a replay may have put older data back, so it needs the whole journal.
            let state = self.state.borrow();
            if state.token == target.token {
                self.journal.locked().forget(mark);
                self.journal_shrank.notify_waiters();
                return Ok(());
            }
        }
    }

    /// Flushes for a guest that does not, so that the journal stays within its limit.
    pub(super) async fn keep_journal_small(self: Arc<Link>) {
        loop {
            self.journal_grew.notified().await;
            while self.journal.locked().is_half_full() {
                if self
                    .flush_with(Request::Flush, Priority::Guest)
                    .await
                    .is_err()
                {
                    tokio::time::sleep(STALL_PAUSE).await;
                }
            }
        }
    }

    /// Sends the journal again after each re-key.
    pub(super) async fn keep_replaying(self: Arc<Link>) {
        let (mut states, mut rekeys) = (self.state.subscribe(), self.state.subscribe());
        loop {
            let Ok(token) = states
                .wait_for(|it| it.is_replaying)
                .await
                .map(|it| it.token)
            else {
                return;
            };
            let changes = self.journal.locked().changes();
            let replay = async {
                for batch in batches(&changes) {
                    let priority = Priority::Replay(token);
                    let sends = batch.iter();
                    join_all(sends.map(|it| self.run(|to| it.request(to), it.data(), priority)))
                        .await;
                    self.change(|state| state.replayed += 1);
                }
                self.change(|state| state.is_replaying &= state.token != token);
            };
            let rekeyed = async { drop(rekeys.wait_for(|it| it.token != token).await) };
            tokio::select! {
                () = replay => {}
                () = rekeyed => {}
            }
        }
    }
}

/// Splits changes into runs whose members do not overlap, and can therefore be in flight together.
fn batches(mut changes: &[Change]) -> impl Iterator<Item = &[Change]> {
    let overlap = |a: Range<u64>, b: Range<u64>| a.start < b.end && b.start < a.end;
    std::iter::from_fn(move || {
        let is_free = |at: &usize| {
            let mut earlier = changes[..*at].iter();
            !earlier.any(|it| overlap(it.range(), changes[*at].range()))
        };
        let count = (0..changes.len().min(REPLAYS_MAX))
            .take_while(is_free)
            .count();
        let batch;
        (batch, changes) = changes.split_at(count);
        (count > 0).then_some(batch)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overlapping_changes_are_replayed_in_order() {
        let changes = [(0, 8), (8, 8), (4, 1), (16, 8), (0, 99)];
        let changes = changes.map(|(offset, length)| Change::Zero { offset, length });
        let sizes: Vec<usize> = batches(&changes).map(<[Change]>::len).collect();
        assert_eq!(sizes, [2, 2, 1]);
    }
}
