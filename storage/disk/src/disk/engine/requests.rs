//! The requests of a disk's handle, and how the engine queues them.

use std::ops::Range;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use tokio::sync::oneshot;

use super::{Engine, Sequence, Zeroes};
use crate::disk::{DiskError, DrainError, Drained};

type Reply = oneshot::Sender<Result<(), DiskError>>;

/// A request from the disk's handle.
#[derive(Debug)]
pub(crate) enum Request {
    Read {
        offset: u64,
        length: u32,
        reply: oneshot::Sender<Bytes>,
    },
    Write {
        offset: u64,
        data: Bytes,
        /// Whether the data must be on stable storage before the reply.
        through: bool,
        reply: Reply,
    },
    WriteZeroes {
        offset: u64,
        length: u64,
        reply: Reply,
    },
    Flush {
        reply: Reply,
    },
    Drain {
        reply: oneshot::Sender<Result<Drained, DrainError>>,
    },
}

/// A guest write, split to the server's transfer size.
#[derive(Debug)]
pub(super) struct WriteRequest {
    pub(super) pieces_left: usize,
    /// The pieces that must be on stable storage before the reply.
    pub(super) durable: Range<Sequence>,
    pub(super) reply: Reply,
}

/// The state that the pieces of one write share; `None` once the guest has its reply.
pub(super) type SharedRequest = Arc<Mutex<Option<WriteRequest>>>;

#[derive(Debug)]
pub(super) struct Flush {
    /// All writes before this sequence number must become durable.
    pub(super) end: Sequence,
    pub(super) reply: Reply,
}

impl Engine {
    /// Queues a request, split to the server's transfer size.
    pub(super) fn admit(&mut self, request: Request) {
        match request {
            Request::Read {
                offset,
                length,
                reply,
            } => {
                self.reads
                    .push(offset, length, self.limits.read_bytes_max, reply);
            }
            Request::Write {
                offset,
                data,
                through,
                reply,
            } => self.admit_write(offset, &data, through, reply),
            Request::WriteZeroes {
                offset,
                length,
                reply,
            } => self.zeroes.push_back(Zeroes::new(offset, length, reply)),
            Request::Flush { reply } => {
                self.flush_pattern.flush();
                self.queue_flush(reply);
            }
            Request::Drain { reply } => self.drains.push(reply),
        }
    }

    fn admit_write(&mut self, offset: u64, data: &Bytes, through: bool, reply: Reply) {
        let piece = self.limits.write_bytes_max as usize;
        let pieces = data.len().div_ceil(piece);
        // The server would sync each of several stable pieces, which costs more than one COMMIT.
        let is_stable = (through || self.flush_pattern.write()) && pieces == 1;
        let first = self.writes.end();
        let shared = Arc::new(Mutex::new(Some(WriteRequest {
            pieces_left: pieces,
            durable: first..first + if through { pieces as u64 } else { 0 },
            reply,
        })));
        for start in (0..data.len()).step_by(piece) {
            let end = data.len().min(start + piece);
            let sequence = self
                .writes
                .push(offset + start as u64, data.slice(start..end));
            if is_stable {
                self.writes.request_stable(sequence);
            }
            self.write_requests.insert(sequence, shared.clone());
        }
    }

    /// Replies once every write that has been queued so far is on stable storage.
    pub(super) fn queue_flush(&mut self, reply: Reply) {
        let end = self.writes.end();
        self.flushes.push_back(Flush { end, reply });
    }
}
