//! Tracks whether a quorum confirmed the replies that this process received, and collects their warnings.
//!
//! A node without a quorum answers from its last known state. On request, it marks such a reply with the time of its
//! last quorum. A later confirmed reply does not clear the mark, because the command may have acted on the earlier one.

use std::pin::Pin;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};

use host_util::lock::MutexExt;
use proto::confirm::HEARD;
use tonic::body::Body;
use tonic::codegen::{Service, http};
use tonic::transport::{Channel, Error};

const LAPSE: &str = "the node was without a quorum during this command; see: clusterctl status";

static CONFIRMATION_REQUESTED: AtomicBool = AtomicBool::new(false);
static LAST_QUORUM_MS: Mutex<Option<u64>> = Mutex::new(None);
static WARNINGS: Mutex<Vec<String>> = Mutex::new(Vec::new());

/// Adds a warning to those that are printed when the command ends.
pub(crate) fn warn(warning: String) {
    WARNINGS.locked().push(warning);
}

fn warn_once(warning: &str) {
    let mut warnings = WARNINGS.locked();
    if !warnings.iter().any(|known| known == warning) {
        warnings.push(warning.to_owned());
    }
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
    *LAST_QUORUM_MS.locked()
}

/// Reduces the unconfirmed replies so far to a warning, because the command's change is committed.
pub(crate) fn accept_unconfirmed() {
    if LAST_QUORUM_MS.locked().take().is_some() {
        warn_once(LAPSE);
    }
}

/// Records the headers of a reply.
fn record(headers: &http::HeaderMap) {
    let header = |key: &str| headers.get(key).and_then(|it| it.to_str().ok());
    if let Some(ms) = header(HEARD).and_then(|ms| ms.parse().ok()) {
        *LAST_QUORUM_MS.locked() = Some(ms);
    }
    if let Some(warning) = header(proto::WARNING_KEY) {
        warn_once(warning);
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
            record(answer.headers());
            Ok(answer)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lapse_outlasts_confirmed_replies_until_it_is_accepted() {
        let heard = (http::HeaderName::from_static(HEARD), 7.into());
        record(&http::HeaderMap::from_iter([heard]));
        record(&http::HeaderMap::new());
        assert_eq!(unconfirmed_since(), Some(7));

        accept_unconfirmed();
        assert_eq!(unconfirmed_since(), None);
        assert!(take_warnings().concat().contains(LAPSE));
    }
}
