//! Zeroes ranges of a disk. NFSv3 has no call for that, so zeroes are written. One request may cover the whole disk, so it is split
//! only as fast as the server accepts the pieces.

use std::sync::{Arc, Mutex};

use host_util::lock::MutexExt;
use tokio::sync::oneshot;

use super::{Engine, SharedRequest, WriteRequest};
use crate::disk::{DiskError, UNCOMMITTED_BYTES_MAX, zeroes::zeroes};

/// Zeroes are queued only below this much uncommitted data, which leaves space for other writes. It must exceed the
/// engine's commit threshold, or zeroing would stall.
const QUEUE_BELOW_BYTES: usize = UNCOMMITTED_BYTES_MAX / 4 * 3;

/// The part of a range that has not been queued yet.
#[derive(Debug)]
pub(super) struct Zeroes {
    offset: u64,
    length: u64,
    /// The remainder counts as one piece of this request.
    request: SharedRequest,
}

impl Zeroes {
    pub(super) fn new(
        offset: u64,
        length: u64,
        reply: oneshot::Sender<Result<(), DiskError>>,
    ) -> Zeroes {
        let request = WriteRequest {
            pieces_left: 1,
            durable: 0..0,
            reply,
        };
        Zeroes {
            offset,
            length,
            request: Arc::new(Mutex::new(Some(request))),
        }
    }
}

impl Engine {
    /// Queues pieces up to the limit. From then on they are ordinary WRITEs.
    pub(super) fn queue_zeroes(&mut self) {
        while self.writes.bytes() < QUEUE_BELOW_BYTES
            && let Some(rest) = self.zeroes.front_mut()
        {
            let piece = zeroes(rest.length.min(self.limits.write_bytes_max.into()));
            let cut = piece.len() as u64;
            let is_last = cut == rest.length;
            let given_back = match &mut *rest.request.locked() {
                Some(request) => {
                    request.pieces_left += usize::from(!is_last);
                    false
                }
                None => true,
            };
            if !given_back {
                let sequence = self.writes.push(rest.offset, piece);
                self.write_requests.insert(sequence, rest.request.clone());
                rest.offset += cut;
                rest.length -= cut;
            }
            if given_back || is_last {
                self.zeroes.pop_front();
            }
        }
    }
}
