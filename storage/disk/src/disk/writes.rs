//! Tracks queued, unanswered and uncommitted WRITEs, and decides the order in which they are sent.
//!
//! This module does no I/O. A WRITE is sent only when no earlier overlapping WRITE is unanswered. Overlapping WRITEs therefore reach
//! the file in the guest's order, also during a replay, however the server reorders its work.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;

/// A WRITE's position in the guest's order.
pub(crate) type Sequence = u64;

/// The server's write verifier. It changes when the server restarts, and so may have lost uncommitted data.
pub(crate) type Verifier = [u8; 8];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// Queued for sending, from byte `done` on.
    Waiting,
    /// Sent and not answered.
    Sent,
    /// Answered, on the server, and not known to be on stable storage.
    Unstable {
        /// The reply's serial number. A COMMIT covers the replies received before it was sent.
        stamp: u64,
    },
}

#[derive(Debug)]
struct Entry {
    offset: u64,
    data: Bytes,
    /// The number of bytes that the server has accepted.
    done: usize,
    /// The verifier of the first accepted part.
    verifier: Option<Verifier>,
    /// Whether the server is asked to put the data on stable storage before it replies.
    requests_stable: bool,
    /// Whether the server has reported all `done` bytes as stable.
    is_stable: bool,
    state: State,
}

impl Entry {
    fn overlaps(&self, offset: u64, length: usize) -> bool {
        self.offset < offset + length as u64 && offset < self.offset + self.data.len() as u64
    }
}

/// The outcome of a WRITE reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Answered {
    /// The server has accepted all bytes.
    pub(crate) complete: bool,
    /// The server has restarted since it accepted earlier data that is not committed.
    pub(crate) verifier_changed: bool,
}

/// The WRITEs of one disk that are not known to be on stable storage.
#[derive(Debug, Default)]
pub(crate) struct WriteLog {
    entries: BTreeMap<Sequence, Entry>,
    waiting: BTreeSet<Sequence>,
    sent: BTreeSet<Sequence>,
    next: Sequence,
    answers: u64,
    bytes: usize,
    unstable_bytes: usize,
}

impl WriteLog {
    /// Queues a WRITE.
    pub(crate) fn push(&mut self, offset: u64, data: Bytes) -> Sequence {
        let sequence = self.next;
        self.next += 1;
        self.bytes += data.len();
        let entry = Entry {
            offset,
            data,
            done: 0,
            verifier: None,
            requests_stable: false,
            is_stable: false,
            state: State::Waiting,
        };
        self.entries.insert(sequence, entry);
        self.waiting.insert(sequence);
        sequence
    }

    /// Makes a queued WRITE ask for stable storage. Only the reply shows whether the server complied.
    pub(crate) fn request_stable(&mut self, sequence: Sequence) {
        if let Some(entry) = self.entries.get_mut(&sequence) {
            entry.requests_stable = true;
        }
    }

    /// Whether a WRITE asks for stable storage.
    pub(crate) fn requests_stable(&self, sequence: Sequence) -> bool {
        let entry = self.entries.get(&sequence);
        entry.is_some_and(|entry| entry.requests_stable)
    }

    /// Returns the next sequence number.
    pub(crate) fn end(&self) -> Sequence {
        self.next
    }

    /// Returns the total size of all entries.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the bytes that a COMMIT sent now would release.
    pub(crate) fn unstable_bytes(&self) -> usize {
        self.unstable_bytes
    }

    /// Whether a WRITE has been sent and not answered.
    pub(crate) fn any_sent(&self) -> bool {
        !self.sent.is_empty()
    }

    /// Returns the queued WRITEs in order.
    pub(crate) fn waiting(&self) -> impl Iterator<Item = Sequence> {
        self.waiting.iter().copied()
    }

    /// Removes a queued WRITE that was never acknowledged. A part may remain on the server, which is harmless: the
    /// caller will repeat the write, and assumes nothing about the range until then.
    pub(crate) fn give_back(&mut self, sequence: Sequence) {
        if self.waiting.remove(&sequence)
            && let Some(entry) = self.entries.remove(&sequence)
        {
            self.bytes -= entry.data.len();
        }
    }

    /// Whether everything is on stable storage.
    pub(crate) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Whether everything before `end` is on stable storage.
    pub(crate) fn committed_before(&self, end: Sequence) -> bool {
        self.are_committed(0..end)
    }

    /// Whether these WRITEs are on stable storage, and no replay of an older one can undo them.
    pub(crate) fn are_committed(&self, sequences: Range<Sequence>) -> bool {
        self.entries.range(sequences).next().is_none()
    }

    /// Whether everything before `end` has been answered.
    pub(crate) fn answered_before(&self, end: Sequence) -> bool {
        self.waiting.range(..end).next().is_none() && self.sent.range(..end).next().is_none()
    }

    /// Returns the first queued WRITE, unless it overlaps an unanswered one.
    pub(crate) fn next_sendable(&self) -> Option<(Sequence, u64, Bytes)> {
        let sequence = *self.waiting.first()?;
        let entry = self.entries.get(&sequence)?;
        let blocked = self
            .sent
            .iter()
            .filter_map(|sent| self.entries.get(sent))
            .any(|sent| sent.overlaps(entry.offset, entry.data.len()));
        if blocked {
            return None;
        }
        Some((
            sequence,
            entry.offset + entry.done as u64,
            entry.data.slice(entry.done..),
        ))
    }

    /// Records that a WRITE has been passed to the connection.
    pub(crate) fn mark_sent(&mut self, sequence: Sequence) {
        if let Some(entry) = self.entries.get_mut(&sequence) {
            entry.state = State::Sent;
            self.waiting.remove(&sequence);
            self.sent.insert(sequence);
        }
    }

    /// Requeues a WRITE that failed or whose outcome is unknown.
    pub(crate) fn mark_waiting(&mut self, sequence: Sequence) {
        if self.sent.remove(&sequence)
            && let Some(entry) = self.entries.get_mut(&sequence)
        {
            entry.state = State::Waiting;
            self.waiting.insert(sequence);
        }
    }

    /// Records a reply in which the server accepted `count` bytes.
    pub(crate) fn answered(
        &mut self,
        sequence: Sequence,
        count: usize,
        stable: bool,
        verifier: Verifier,
    ) -> Answered {
        // All verifiers are equal until the first change, so any entry's will do.
        let last_verifier = self.entries.values().find_map(|entry| entry.verifier);
        let server_restarted = last_verifier.is_some_and(|last| last != verifier);
        if !self.sent.remove(&sequence) {
            return Answered {
                complete: false,
                verifier_changed: false,
            };
        }
        let Some(entry) = self.entries.get_mut(&sequence) else {
            return Answered {
                complete: false,
                verifier_changed: false,
            };
        };
        entry.is_stable = stable && (entry.is_stable || entry.done == 0);
        entry.done = (entry.done + count).min(entry.data.len());
        // Keep the first part's verifier: the later parts are useless if the server has lost that one.
        entry.verifier.get_or_insert(verifier);
        if entry.done < entry.data.len() {
            entry.state = State::Waiting;
            self.waiting.insert(sequence);
            return Answered {
                complete: false,
                verifier_changed: server_restarted,
            };
        }
        let (offset, length, is_stable) = (entry.offset, entry.data.len(), entry.is_stable);
        // A stable WRITE that overlaps an older uncommitted one stays in the log. Replaying only the older one would
        // undo it.
        let above_older = || {
            self.entries
                .range(..sequence)
                .any(|(_, older)| older.overlaps(offset, length))
        };
        if is_stable && !above_older() {
            self.entries.remove(&sequence);
            self.bytes -= length;
        } else if let Some(entry) = self.entries.get_mut(&sequence) {
            self.answers += 1;
            entry.state = State::Unstable {
                stamp: self.answers,
            };
            self.unstable_bytes += length;
        }
        Answered {
            complete: true,
            verifier_changed: server_restarted,
        }
    }

    /// Returns the stamp for a COMMIT sent now, to be passed to [`WriteLog::committed`].
    pub(crate) fn commit_stamp(&self) -> u64 {
        self.answers
    }

    /// Records a COMMIT reply, and releases all the entries that it covers or none. Returns `false` if the server
    /// restarted after accepting any of them, in which case all must be resent.
    pub(crate) fn committed(&mut self, stamp: u64, verifier: Verifier) -> bool {
        let covered: Vec<Sequence> = self
            .entries
            .iter()
            .filter(|(_, e)| matches!(e.state, State::Unstable { stamp: s } if s <= stamp))
            .map(|(sequence, _)| *sequence)
            .collect();
        let same = covered
            .iter()
            .filter_map(|sequence| self.entries.get(sequence))
            .all(|entry| entry.verifier == Some(verifier));
        if same {
            for sequence in covered {
                if let Some(entry) = self.entries.remove(&sequence) {
                    self.bytes -= entry.data.len();
                    self.unstable_bytes -= entry.data.len();
                }
            }
        }
        same
    }

    /// Requeues every incomplete WRITE from its first byte. Uncommitted ones stay as they are, because a server keeps
    /// them unless it restarts (RFC 1813, section 4.8). Returns whether there are any: a COMMIT must then check the
    /// verifier before anything else is sent.
    pub(crate) fn resume(&mut self) -> bool {
        for (sequence, entry) in &mut self.entries {
            if !matches!(entry.state, State::Unstable { .. }) {
                entry.state = State::Waiting;
                entry.done = 0;
                entry.verifier = None;
                self.waiting.insert(*sequence);
            }
        }
        self.sent.clear();
        self.unstable_bytes > 0
    }

    /// Requeues every WRITE from its first byte, in the original order.
    pub(crate) fn replay(&mut self) {
        for (sequence, entry) in &mut self.entries {
            entry.state = State::Waiting;
            entry.done = 0;
            entry.verifier = None;
            self.waiting.insert(*sequence);
        }
        self.sent.clear();
        self.unstable_bytes = 0;
    }
}

#[cfg(test)]
mod tests;
