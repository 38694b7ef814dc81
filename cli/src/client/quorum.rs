//! Tracks whether a quorum confirmed the replies that this process received, and collects their warnings.
//!
//! A node without a quorum answers from its last known state. On request, it marks such a reply with the time of its
//! last quorum.

use std::pin::Pin;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll};

use host_util::lock::MutexExt;
use proto::confirm::HEARD;
use tonic::body::Body;
use tonic::codegen::{Service, http};
use tonic::transport::{Channel, Error};

const ALL_CONFIRMED: u64 = u64::MAX;

static CONFIRMATION_REQUESTED: AtomicBool = AtomicBool::new(false);
static LAST_QUORUM_MS: AtomicU64 = AtomicU64::new(ALL_CONFIRMED);
static WARNINGS: Mutex<Vec<String>> = Mutex::new(Vec::new());

/// Adds a warning to those that are printed when the command ends.
pub(crate) fn warn(warning: String) {
    WARNINGS.locked().push(warning);
}

/// The warnings since the last call, from replies and from this process.
pub(crate) fn take_warnings() -> Vec<String> {
    std::mem::take(&mut WARNINGS.locked())
}

/// Requests quorum confirmation for all later calls of this process.
pub fn ask() {
    CONFIRMATION_REQUESTED.store(true, Ordering::Relaxed);
}

pub(super) fn is_requested() -> bool {
    CONFIRMATION_REQUESTED.load(Ordering::Relaxed)
}

/// Returns the last quorum time of the node that sent an unconfirmed reply, in ms since the Unix epoch, or `None` if
/// all replies were confirmed.
pub fn unconfirmed_since() -> Option<u64> {
    Some(LAST_QUORUM_MS.load(Ordering::Relaxed)).filter(|ms| *ms != ALL_CONFIRMED)
}

/// Reduces the unconfirmed replies so far to a warning, because the command's change is committed.
pub(crate) fn accept_unconfirmed() {
    if LAST_QUORUM_MS.swap(ALL_CONFIRMED, Ordering::Relaxed) != ALL_CONFIRMED {
        warn("the node was without a quorum during this command; see: clusterctl status".into());
    }
}

/// A channel that records unconfirmed replies and warnings.
#[derive(Clone, Debug)]
pub struct QuorumChannel(pub(super) Channel);

impl Service<http::Request<Body>> for QuorumChannel {
    type Response = http::Response<Body>;
    type Error = Error;
    type Future = Pin<Box<dyn Future<Output = Result<http::Response<Body>, Error>> + Send>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Error>> {
        Service::poll_ready(&mut self.0, context)
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let answer = Service::call(&mut self.0, request);
        Box::pin(async move {
            let answer = answer.await?;
            let heard = answer.headers().get(HEARD);
            if let Some(ms) = heard.and_then(|ms| ms.to_str().ok()?.parse().ok()) {
                LAST_QUORUM_MS.store(ms, Ordering::Relaxed);
            }
            if let Some(warning) = answer
                .headers()
                .get(proto::WARNING_KEY)
                .and_then(|it| it.to_str().ok())
            {
                let mut warnings = WARNINGS.locked();
                if !warnings.iter().any(|known| known == warning) {
                    warnings.push(warning.to_owned());
                }
            }
            Ok(answer)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lapse_after_a_committed_change_is_only_a_warning() {
        LAST_QUORUM_MS.store(1, Ordering::Relaxed);
        accept_unconfirmed();
        assert_eq!(unconfirmed_since(), None);
        assert!(take_warnings().concat().contains("without a quorum"));
    }
}
