//! Times the steps by the cluster's events, because polling would load it, and checks each event for harm.

use std::collections::BTreeSet;

use anyhow::{Context, ensure};
use host_util::testing::{PATIENCE, wait_until};
use proto::admin::{EventView, EventsRequest};
use tests::cluster::TestCluster;
use tokio::time::{Instant, timeout_at};

const HARMFUL: [&str; 5] = [
    "node.lost",
    "node.isolated",
    "vm.crashed",
    "vm.held",
    "vm.start-failed",
];

#[derive(Default)]
pub struct Events {
    /// The node that was killed on purpose, as `node/NAME`.
    pub victim: String,
    /// When the cluster first took VMs from the victim.
    pub detected_ms: Option<u64>,
    /// The index and sequence number of the last event that was read.
    position: (u64, u32),
}

pub fn now_ms() -> u64 {
    host_util::clock::realtime_ns() / 1_000_000
}

impl Events {
    /// Waits until each VM has had an event of this kind since `began_ms`, and returns the time of the last.
    pub async fn wait_for_all(
        &mut self,
        cluster: &TestCluster,
        kind: &str,
        vms: &[String],
        began_ms: u64,
    ) -> anyhow::Result<u64> {
        let request = EventsRequest {
            follow: true,
            after_index: self.position.0,
            after_sequence: self.position.1,
            ..EventsRequest::default()
        };
        // After a cold start, the node does not answer at once.
        let open = async || {
            Ok(Some(
                cluster.api().await?.api.events(request.clone()).await?,
            ))
        };
        let mut stream = wait_until("the events", open).await?.into_inner();
        let mut waiting: BTreeSet<String> = vms.iter().map(|vm| format!("vm/{vm}")).collect();
        let (mut last_ms, mut deadline) = (began_ms, Instant::now() + PATIENCE);
        while !waiting.is_empty() {
            let next = timeout_at(deadline, stream.message()).await;
            let next = next.with_context(|| format!("no {kind} for {waiting:?}"))?;
            let event = next?.context("the event stream ended")?;
            self.check(&event)?;
            // A report of the victim can be committed after its death.
            let is_current = self.victim.is_empty() || self.detected_ms.is_some();
            let is_wanted = is_current && event.kind == kind && event.at_ms >= began_ms;
            if is_wanted && event.objects.iter().any(|it| waiting.remove(it)) {
                (last_ms, deadline) = (event.at_ms, Instant::now() + PATIENCE);
            }
        }
        Ok(last_ms)
    }

    /// Checks all events that the cluster still has.
    pub async fn check_all(&mut self, cluster: &TestCluster) -> anyhow::Result<()> {
        let events = cluster.events().await?;
        events.iter().try_for_each(|event| self.check(event))
    }

    fn check(&mut self, event: &EventView) -> anyhow::Result<()> {
        self.position = (event.index, event.sequence);
        let kind = event.kind.as_str();
        if matches!(kind, "node.lost" | "vm.taken") {
            self.detected_ms.get_or_insert(event.at_ms);
        }
        let is_expected = kind.starts_with("node.") && event.objects.contains(&self.victim);
        ensure!(
            is_expected || !HARMFUL.contains(&kind),
            "{kind}: {}",
            event.detail
        );
        Ok(())
    }
}
