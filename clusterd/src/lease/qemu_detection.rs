//! Probes QEMU until it answers. On an overloaded host the first probe can time out, and QEMU may be installed later.
//!
//! The registration task records the results in the node's facts. They arrive as a stream, so that a restarted daemon
//! can register and renew its lease without waiting for them.

use std::time::Duration;

use futures::stream::{self, FusedStream, StreamExt};

const FIRST_PAUSE: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// The result of each probe, ending with the first success.
pub(super) fn until_found<T, F: Future<Output = Result<T, String>>>(
    probe: impl Fn() -> F + Copy,
) -> impl FusedStream<Item = Option<T>> {
    let probes = stream::unfold(Some(Duration::ZERO), move |pause| async move {
        let pause = pause?;
        tokio::time::sleep(pause).await;
        match probe().await {
            Ok(found) => Some((Some(found), None)),
            Err(why) => {
                if pause.is_zero() {
                    tracing::info!(why, "this node cannot run QEMU VMs; it keeps checking");
                }
                Some((None, Some((pause * 2).clamp(FIRST_PAUSE, PAUSE_MAX))))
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
        let answers = std::sync::Mutex::new(vec![Ok(6), Err("no answer".to_owned())]);
        let probe = || std::future::ready(answers.lock().unwrap().pop().unwrap());
        let results: Vec<_> = until_found(probe).collect().await;
        assert_eq!(results, [None, Some(6)]);
    }
}
