//! Probes QEMU until it answers. On an overloaded host the first probe can time out, and QEMU may be installed later.
//!
//! The registration task records the results in the node's facts. They arrive as a stream, so that a restarted daemon
//! can register and renew its lease without waiting for them.

use std::time::Duration;

use futures::stream::{self, FusedStream, StreamExt};

use crate::resources::host::monitors::HelperError;

const FIRST_PAUSE: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// The result of one probe.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Probe<T> {
    Found(T),
    Absent,
    /// The probe did not finish, so the recorded facts stay valid.
    Unknown,
}

/// The result of each probe, ending with the first success.
pub(super) fn until_found<T, F: Future<Output = Result<T, HelperError>>>(
    probe: impl Fn() -> F + Copy,
) -> impl FusedStream<Item = Probe<T>> {
    let probes = stream::unfold(Some(Duration::ZERO), move |pause| async move {
        let pause = pause?;
        tokio::time::sleep(pause).await;
        let next = Some((pause * 2).clamp(FIRST_PAUSE, PAUSE_MAX));
        match probe().await {
            Ok(found) => Some((Probe::Found(found), None)),
            Err(HelperError::TimedOut) => {
                tracing::warn!("QEMU does not answer; this node keeps checking");
                Some((Probe::Unknown, next))
            }
            Err(why) => {
                if pause.is_zero() {
                    tracing::info!(%why, "this node cannot run QEMU VMs; it keeps checking");
                }
                Some((Probe::Absent, next))
            }
        }
    });
    probes.fuse()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn probe_repeats_until_it_succeeds() {
        let missing = HelperError::Failed {
            stderr: "not installed".into(),
        };
        let answers = std::sync::Mutex::new(vec![Ok(6), Err(HelperError::TimedOut), Err(missing)]);
        let probe = || std::future::ready(answers.lock().unwrap().pop().unwrap());
        let results: Vec<_> = until_found(probe).collect().await;
        assert_eq!(results, [Probe::Absent, Probe::Unknown, Probe::Found(6)]);
    }
}
