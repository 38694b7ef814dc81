//! Updates the engine's state for each reply or timeout. A failed call is requeued, so the guest sees only a delay.
//!
//! The disk needs a *re-key* (a new fencing token) if the server rejects the token, if a WRITE's outcome is unknown, or
//! if the *write verifier* changes, which means that the server restarted and may have lost uncommitted data.

use std::sync::atomic::Ordering;
use std::time::Instant as Clock;

use host_util::file_fault::FileFault;
use host_util::lock::MutexExt;
use tokio::time::Instant;

use super::{
    CallError, Completion, Engine, JUKEBOX_PAUSE, Kind, NfsError, STALL_PAUSE, Stall, Status,
};
use crate::disk::engine::Link;
use crate::disk::{DiskError, RekeyReason};

/// The response to a failed call.
enum Recovery {
    /// Request a new token, and look up the file handle again.
    Rekey(RekeyReason),
    /// Report the reason, and retry after a pause.
    Stall(String),
    /// Retry silently after a short pause.
    Later,
    /// Close the connection, and retry on the next one.
    NextConnection,
}

fn recovery_for(error: &NfsError, volume: &str) -> Recovery {
    match error {
        NfsError::Status { status, .. } => match status {
            Status::NFS3ERR_ACCES
            | Status::NFS3ERR_PERM
            | Status::NFS3ERR_STALE
            | Status::NFS3ERR_BADHANDLE => {
                Recovery::Rekey(RekeyReason::Refused { status: *status })
            }
            Status::NFS3ERR_JUKEBOX => Recovery::Later,
            Status::NFS3ERR_NOSPC => Recovery::Stall(format!(
                "volume {volume} is full: I/O resumes automatically when it has free space"
            )),
            Status::NFS3ERR_DQUOT => Recovery::Stall(format!(
                "a quota on volume {volume} is exhausted: raise it, and I/O resumes automatically"
            )),
            Status::NFS3ERR_FBIG | Status::NFS3ERR_NOTSUPP => {
                Recovery::Stall(format!("volume {volume}: {error}: {}", FileFault::Limit))
            }
            Status::NFS3ERR_ROFS => Recovery::Stall(format!(
                "volume {volume} is exported read-only: export it read-write, and I/O resumes automatically"
            )),
            _ => Recovery::Stall(format!(
                "volume {volume}: {error}; see the server's log. I/O resumes when the server recovers"
            )),
        },
        NfsError::Call {
            source: CallError::Denied { .. },
            ..
        } => Recovery::Stall(format!("volume {volume}: {error}")),
        NfsError::Call { .. } | NfsError::BadReply { .. } => Recovery::NextConnection,
    }
}

impl Engine {
    pub(super) fn finished(&mut self, done: Completion) {
        match done {
            Completion::Stamp(result) => {
                self.stamp_sent = false;
                match result {
                    Err(error @ NfsError::Call { .. }) => self.handle_error(Kind::Write, &error),
                    result => self
                        .allocation
                        .begin_writing(&self.file, result.ok(), self.token),
                }
            }
            Completion::Read {
                piece,
                result: Ok(reply),
            } => {
                self.clear_stall(Kind::Read);
                self.reads.arrived(piece, reply.data, reply.eof);
            }
            Completion::Read {
                piece,
                result: Err(error),
            } => {
                self.reads.again(piece);
                self.handle_error(Kind::Read, &error);
            }
            Completion::Write {
                sequence,
                sent,
                result: Ok(reply),
            } => {
                self.clear_stall(Kind::Write);
                self.shared.latency.record(Clock::now(), sent.elapsed());
                let answered = self.writes.answered(
                    sequence,
                    reply.count as usize,
                    reply.committed,
                    reply.verifier,
                );
                self.record_progress(reply.count.into());
                if answered.complete {
                    self.acknowledge(sequence);
                }
                if answered.verifier_changed {
                    self.want_rekey(RekeyReason::VerifierChanged);
                }
            }
            Completion::Write {
                sequence,
                result: Err(error),
                ..
            } => {
                self.in_doubt |= error.is_unknown();
                self.writes.mark_waiting(sequence);
                self.handle_error(Kind::Write, &error);
            }
            Completion::Commit {
                stamp,
                result: Ok(reply),
            } => {
                self.clear_stall(Kind::Commit);
                self.commit_sent = false;
                let verified = std::mem::take(&mut self.must_check_verifier);
                let committed = self.writes.committed(stamp, reply.verifier);
                if verified && self.replay.is_some() {
                    // Only this COMMIT has been sent under the new token, so a full replay needs no further re-key.
                    self.record_progress(1);
                    if !committed {
                        self.writes.replay();
                    }
                } else if !committed {
                    self.want_rekey(RekeyReason::VerifierChanged);
                }
            }
            Completion::Commit {
                result: Err(error), ..
            } => {
                self.commit_sent = false;
                self.handle_error(Kind::Commit, &error);
            }
        }
    }

    /// Answers the guest once the server has all pieces of its write. A replayed piece may already have been
    /// acknowledged.
    fn acknowledge(&mut self, sequence: super::Sequence) {
        let Some(shared) = self.write_requests.remove(&sequence) else {
            return;
        };
        let mut slot = shared.locked();
        if let Some(request) = slot.as_mut() {
            request.pieces_left -= 1;
        }
        if let Some(request) = slot.take_if(|request| request.pieces_left == 0) {
            // The server may have answered a stable WRITE as unstable.
            if self.writes.are_committed(request.durable) {
                drop(request.reply.send(Ok(())))
            } else {
                self.queue_flush(request.reply)
            }
        }
    }

    /// Whether the server is refusing writes, and the guest has no acknowledgement for any that are queued.
    pub(super) fn only_unacknowledged_writes_wait(&self) -> bool {
        let refused = |stall: &Stall| stall.of == Kind::Write && stall.reason.is_some();
        self.stall.as_ref().is_some_and(refused)
            && self
                .writes
                .waiting()
                .all(|sequence| self.write_requests.contains_key(&sequence))
    }

    /// Returns refused writes to the caller, if it requested that. Acknowledged writes stay until they are durable.
    pub(super) fn give_back_refused(&mut self) {
        if !self.shared.gives_back.load(Ordering::SeqCst)
            || self.writes.any_sent()
            || !self.only_unacknowledged_writes_wait()
        {
            return;
        }
        let refused: Vec<_> = self.writes.waiting().collect();
        for sequence in refused {
            self.writes.give_back(sequence);
            let Some(shared) = self.write_requests.remove(&sequence) else {
                continue;
            };
            // The first piece fails the whole request.
            let request = shared.locked().take();
            if let Some(request) = request {
                let _ = request.reply.send(Err(DiskError::GivenBack));
            }
        }
        // The remaining requests need not wait.
        self.stall = None;
    }

    /// Advances the counter that keeps a re-key from timing out.
    fn record_progress(&self, by: u64) {
        self.shared.progress.fetch_add(by, Ordering::Relaxed);
    }

    fn clear_stall(&mut self, kind: Kind) {
        self.stall.take_if(|stall| stall.of == kind);
    }

    fn handle_error(&mut self, kind: Kind, error: &NfsError) {
        let (pause, reason) = match recovery_for(error, &self.url.to_string()) {
            Recovery::Rekey(reason) => return self.want_rekey(reason),
            Recovery::NextConnection => {
                // The connection cannot be trusted after a malformed reply.
                if let Link::Up { client } = &self.link {
                    client.connection().close(&error.to_string());
                }
                return;
            }
            Recovery::Later => (JUKEBOX_PAUSE, None),
            Recovery::Stall(reason) => (STALL_PAUSE, Some(reason)),
        };
        if let Some(reason) = &reason
            && self
                .stall
                .as_ref()
                .is_none_or(|stall| stall.reason.as_ref() != Some(reason))
        {
            tracing::warn!(disk = %self.spec.path, reason, "stalled");
        }
        // NFS3ERR_JUKEBOX between two attempts does not clear the reported reason.
        let reported = self
            .stall
            .take()
            .filter(|stall| stall.of == kind)
            .and_then(|s| s.reason);
        self.stall = Some(Stall {
            until: Instant::now() + pause,
            reason: reason.or(reported),
            of: kind,
        });
    }
}
