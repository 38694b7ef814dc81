//! Selects the requests that may be sent now, and sends them. The engine calls this before it waits for each event.
//!
//! Nothing is sent while the disk needs a new fencing token. While the monitor *holds* the disk, only the *replay*
//! proceeds: the writes that are resent under a newly confirmed token.

use futures::FutureExt;
use tokio::time::Instant;

use super::{COMMIT_FROM_BYTES, Completion, Drained, Engine, Link, Stable};
use crate::disk::DrainError;
use crate::nfs::NfsClient;
use crate::nfs::connection::Slot;

impl Engine {
    /// Sends every eligible request, and completes the replay, flushes and drains that have finished.
    pub(super) fn pump(&mut self) {
        self.give_back_refused();
        self.queue_zeroes();
        self.send_all();
        self.finish_replay();
        // The end of a replay unblocks the reads.
        self.send_all();
        self.finish_flushes();
        self.finish_drains();
    }

    fn send_all(&mut self) {
        self.waits_for_stall = self
            .stall
            .as_ref()
            .is_some_and(|s| s.until > Instant::now());
        if self.rekey_wanted.is_some() || self.waits_for_stall || self.close_deadline.is_some() {
            return;
        }
        let Link::Up { client } = &self.link else {
            return;
        };
        if client.connection().is_closed() {
            return;
        }
        let client = client.clone();
        // The gate stays locked while requests are sent, so that no new guest request is sent after `hold` returns.
        let shared = self.shared.clone();
        let held = shared.gate();
        if self.must_check_verifier {
            if !*held || self.replay.is_some() {
                self.send_commit(&client);
            }
            return;
        }
        loop {
            // Reads and writes alternate so that neither starves. COMMITs are rare.
            let commit = !*held && self.commit_due() && self.send_commit(&client);
            let write = self.send_write(&client, *held);
            let read = !*held && self.replay.is_none() && self.send_read(&client);
            if !(commit || write || read) {
                return;
            }
        }
    }

    fn send_write(&mut self, client: &NfsClient, held: bool) -> bool {
        let Some((sequence, offset, data)) = self.writes.next_sendable() else {
            return false;
        };
        // A replay continues while the disk is held, because its token was confirmed. Newer writes wait.
        let replayed = self
            .replay
            .as_ref()
            .is_some_and(|replay| sequence < replay.end);
        if held && !replayed {
            return false;
        }
        let Some(slot) = client.connection().try_slot() else {
            return false;
        };
        if !self.allocation.admit(offset, data.len() as u64) {
            if !std::mem::replace(&mut self.stamp_sent, true) {
                let call = client.start_stamp(slot, self.credential(), &self.file);
                self.calls.push(call.map(Completion::Stamp).boxed());
            }
            return false;
        }
        // The server may have restarted with a smaller limit. The rest follows as after a short write.
        let data = data.slice(..data.len().min(self.limits.write_bytes_max as usize));
        let sent = Instant::now();
        let stable = if self.writes.requests_stable(sequence) {
            Stable::FILE_SYNC
        } else {
            Stable::UNSTABLE
        };
        let call = client.start_write(slot, self.credential(), &self.file, offset, &data, stable);
        self.writes.mark_sent(sequence);
        self.calls.push(
            call.map(move |result| Completion::Write {
                sequence,
                sent,
                result,
            })
            .boxed(),
        );
        true
    }

    fn send_read(&mut self, client: &NfsClient) -> bool {
        if self.reads.waiting() == 0 {
            return false;
        }
        let Some(slot) = client.connection().try_slot() else {
            return false;
        };
        let Some(piece) = self.reads.next() else {
            return false;
        };
        let call = client.start_read(
            slot,
            self.credential(),
            &self.file,
            piece.offset,
            piece.length,
        );
        self.calls.push(
            call.map(move |result| Completion::Read { piece, result })
                .boxed(),
        );
        true
    }

    /// Whether all writes of a flush or drain have been answered, or the uncommitted data has reached its threshold.
    fn commit_due(&self) -> bool {
        if self.commit_sent || self.writes.unstable_bytes() == 0 {
            return false;
        }
        let flush = self
            .flushes
            .front()
            .is_some_and(|f| self.writes.answered_before(f.end));
        let drain = !self.drains.is_empty() && self.writes.answered_before(self.writes.end());
        flush || drain || self.writes.unstable_bytes() >= COMMIT_FROM_BYTES
    }

    fn send_commit(&mut self, client: &NfsClient) -> bool {
        if self.commit_sent {
            return false;
        }
        let Some(slot): Option<Slot> = client.connection().try_slot() else {
            return false;
        };
        let stamp = self.writes.commit_stamp();
        let call = client.start_commit(slot, self.credential(), &self.file);
        self.commit_sent = true;
        self.calls.push(
            call.map(move |result| Completion::Commit { stamp, result })
                .boxed(),
        );
        true
    }

    fn finish_replay(&mut self) {
        if !matches!(self.link, Link::Up { .. })
            || self.rekey_wanted.is_some()
            || self.must_check_verifier
        {
            return;
        }
        if let Some(replay) = self.replay.take_if(|r| self.writes.answered_before(r.end)) {
            for reply in replay.replies {
                let _ = reply.send(Ok(()));
            }
        }
    }

    fn finish_flushes(&mut self) {
        // Flushes complete in order, because each covers the writes of all earlier ones.
        while let Some(flush) = self.flushes.front()
            && self.writes.committed_before(flush.end)
        {
            if let Some(flush) = self.flushes.pop_front() {
                let _ = flush.reply.send(Ok(()));
            }
        }
    }

    fn finish_drains(&mut self) {
        // An abandoned drain must not keep triggering COMMITs.
        self.drains.retain(|reply| !reply.is_closed());
        if self.drains.is_empty() {
            return;
        }
        let quiet = self.reads.is_empty()
            && self.flushes.is_empty()
            && self.writes.is_empty()
            && self.zeroes.is_empty();
        let result = if let Some(reason) = &self.rekey_wanted {
            Err(DrainError::NeedsRekey(reason.clone()))
        } else if quiet && !self.commit_sent && self.calls.is_empty() {
            Ok(Drained)
        } else if *self.shared.gate() {
            Err(DrainError::Held)
        } else {
            return;
        };
        for reply in self.drains.drain(..) {
            let _ = reply.send(result.clone());
        }
    }
}
