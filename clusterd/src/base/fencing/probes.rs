//! Tests the fence agents by reading each host's power state.
//!
//! Any viewer can request a test, and a BMC has few sessions and locks an account after failed logins. So a round runs
//! in a task of its own, which a cancelled request does not end, and later requests share its results for a while.
//! Nothing repeats a round automatically.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use futures::StreamExt;
use host_util::lock::MutexExt;
use tokio::sync::watch;

use super::{FenceAgent, Power};

/// The least time between the starts of two rounds.
const ROUND_INTERVAL: Duration = Duration::from_secs(60);
const STATUS_TIMEOUT: Duration = Duration::from_secs(15);
/// The wait for a round, which must end before the forwarded `node check` times out.
const ROUND_TIMEOUT: Duration = Duration::from_secs(20);
/// Most agents are Python programs, and compete with the node's VMs.
const AGENTS_TOGETHER: usize = 8;

/// A host's power state, or the reason that it is unknown.
pub(crate) type Probe = Result<Power, String>;

/// The latest round of tests.
#[derive(Debug, Default)]
pub(crate) struct Probes(Mutex<Option<Round>>);

#[derive(Debug)]
struct Round {
    started: Instant,
    /// By node name. The channel closes when the round ends.
    results: watch::Receiver<BTreeMap<String, Probe>>,
}

impl Probes {
    /// Returns recent results by node name, without the agents that have yet to answer.
    pub(crate) async fn run(
        &self,
        agents: &BTreeMap<String, FenceAgent>,
    ) -> BTreeMap<String, Probe> {
        let mut results = {
            let mut latest = self.0.locked();
            latest.take_if(|it| {
                it.started.elapsed() >= ROUND_INTERVAL && it.results.has_changed().is_err()
            });
            let round = latest.get_or_insert_with(|| Round::start(agents.clone()));
            round.results.clone()
        };
        let ended = async { while results.changed().await.is_ok() {} };
        let _ = tokio::time::timeout(ROUND_TIMEOUT, ended).await;
        results.borrow().clone()
    }

    /// Describes the first failure of the latest round.
    pub(crate) fn failure(&self) -> Option<String> {
        let latest = self.0.locked();
        let results = latest.as_ref()?.results.borrow();
        let failure = |(node, probe): (&String, &Probe)| {
            Some(format!(
                "[fence.{node}]: {} (test it again with: clusterctl node check)",
                probe.as_ref().err()?
            ))
        };
        results.iter().find_map(failure)
    }
}

impl Round {
    fn start(agents: BTreeMap<String, FenceAgent>) -> Round {
        let (sender, results) = watch::channel(BTreeMap::new());
        let probes = Vec::from_iter(agents.into_iter().map(probe));
        host_util::spawn(async move {
            let mut probes = futures::stream::iter(probes).buffer_unordered(AGENTS_TOGETHER);
            while let Some((node, probe)) = probes.next().await {
                sender.send_modify(|results| drop(results.insert(node, probe)));
            }
        });
        Round {
            started: Instant::now(),
            results,
        }
    }
}

async fn probe((node, agent): (String, FenceAgent)) -> (String, Probe) {
    let probe = match tokio::time::timeout(STATUS_TIMEOUT, agent.status()).await {
        Ok(status) => status.map_err(|error| error.to_string()),
        Err(_) => Err(format!(
            "the fence agent {} did not answer within {} s",
            agent.name(),
            STATUS_TIMEOUT.as_secs()
        )),
    };
    (node, probe)
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;
    use crate::base::fencing::tests::program;

    #[tokio::test]
    async fn repeated_and_cancelled_requests_share_one_round() {
        let directory = tempfile::tempdir().unwrap();
        let path = program(
            directory.path(),
            r#"echo "$2" >>calls; [ "$1" = n2 ] && echo on"#,
        );
        let agents = BTreeMap::from(["n2", "n3"].map(|node| {
            let command = vec![path.clone(), node.to_owned()];
            (node.to_owned(), FenceAgent::Command { command })
        }));
        let probes = Probes::default();
        assert!(probes.run(&agents).now_or_never().is_none());
        for _ in 0..3 {
            assert_eq!(probes.run(&agents).await["n2"], Ok(Power::On));
        }
        assert!(probes.failure().unwrap().starts_with("[fence.n3]: "));
        let calls = std::fs::read_to_string(directory.path().join("calls")).unwrap();
        assert_eq!(calls, "status\nstatus\n");
    }
}
