//! Delays a commit notification briefly, so that it can travel with the next entries.
//!
//! openraft sends each new commit index at once, in its own request if there are no new entries. On a busy log that
//! costs two extra messages per follower and commit. A replication stream that has only a commit index to send
//! therefore yields first, so that the clients answered by this commit can propose again. No timer is involved, and
//! entries are never delayed.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};

use futures::Stream;

use super::wire::AppendRequest;

/// The number of yields before a commit index is sent without entries.
const YIELDS_MAX: u32 = 64;

/// The index of the log's next entry, shared with the replication streams. Only a hint.
#[derive(Clone, Debug, Default)]
pub(super) struct LogEnd(Arc<AtomicU64>);

impl LogEnd {
    pub(super) fn set(&self, end: u64) {
        self.0.store(end, Ordering::Relaxed);
    }

    fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// Wraps a stream of append requests, and delays those that would carry only a commit index.
pub(super) struct CommitPiggyback<S> {
    input: S,
    log_end: LogEnd,
    /// The end of the follower's log once it has everything sent so far.
    sent_end: u64,
    /// Whether the input was pending at the last poll. A wakeup may then be for a commit index alone.
    idle: bool,
    yields: u32,
}

impl<S> CommitPiggyback<S> {
    pub(super) fn new(input: S, log_end: LogEnd) -> CommitPiggyback<S> {
        CommitPiggyback {
            input,
            log_end,
            sent_end: 0,
            idle: false,
            yields: 0,
        }
    }
}

impl<S: Stream<Item = AppendRequest> + Unpin> Stream for CommitPiggyback<S> {
    type Item = AppendRequest;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<AppendRequest>> {
        let nothing_new = self.log_end.get() <= self.sent_end;
        if self.idle && nothing_new && self.yields < YIELDS_MAX {
            self.yields += 1;
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        let polled = Pin::new(&mut self.input).poll_next(cx);
        self.yields = 0;
        self.idle = polled.is_pending();
        if let Poll::Ready(Some(request)) = &polled {
            let before = request.prev_log_id.map_or(0, |last| last.index + 1);
            self.sent_end = before + request.entries.len() as u64;
        }
        polled
    }
}

#[cfg(test)]
mod tests {
    use futures::StreamExt;
    use futures::channel::mpsc;
    use openraft::EntryPayload;

    use super::*;
    use crate::types::{Entry, LogId, Vote};

    fn request(entries: std::ops::Range<u64>) -> AppendRequest {
        let at = |index| LogId {
            leader_id: Vote::new_committed(1, 1).leader_id,
            index,
        };
        AppendRequest {
            vote: Vote::new_committed(1, 1),
            prev_log_id: entries.start.checked_sub(1).map(at),
            leader_commit: None,
            entries: entries
                .map(|index| Entry {
                    log_id: at(index),
                    payload: EntryPayload::Blank,
                })
                .collect(),
        }
    }

    #[test]
    fn only_bare_commits_are_delayed() {
        let log_end = LogEnd::default();
        let (sender, input) = mpsc::unbounded();
        let mut piggyback = CommitPiggyback::new(input, log_end.clone());
        let mut cx = Context::from_waker(std::task::Waker::noop());
        log_end.set(3);
        sender.unbounded_send(request(0..3)).unwrap();
        assert!(piggyback.poll_next_unpin(&mut cx).is_ready());
        assert!(piggyback.poll_next_unpin(&mut cx).is_pending());
        // The same end again: a commit point alone.
        sender.unbounded_send(request(3..3)).unwrap();
        for _ in 0..YIELDS_MAX {
            assert!(piggyback.poll_next_unpin(&mut cx).is_pending());
        }
        assert!(piggyback.poll_next_unpin(&mut cx).is_ready());
        // New entries end the delay.
        for _ in 0..3 {
            assert!(piggyback.poll_next_unpin(&mut cx).is_pending());
        }
        log_end.set(5);
        sender.unbounded_send(request(3..5)).unwrap();
        assert!(piggyback.poll_next_unpin(&mut cx).is_ready());
    }
}
