//! Probes which volumes this node can reach, for the planners.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use cluster_model::{ClusterState, NodeId, VolumeId};

use proto::broker::ProbeVolumeRequest;
use tokio::sync::watch;

use super::{Host, VolumeProbe};
use crate::base::log::Log;

/// With the constants below, this detects a broken path within 5 s.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_INTERVAL: Duration = Duration::from_millis(400);
const PROBE_TIMEOUT: Duration = Duration::from_millis(1_500);
/// A volume is down after this many consecutive failures, so that one lost packet does not count.
const FAILURES: u8 = 2;
const CONCURRENT_MAX: usize = 8;

/// Probes the volumes until the task is dropped.
pub async fn watch(me: NodeId, log: Log, host: Host) {
    let mut failures: BTreeMap<VolumeId, u8> = BTreeMap::new();
    loop {
        let is_new = |count: &u8| *count < FAILURES;
        let again = failures.values().any(is_new);
        tokio::time::sleep(if again { RETRY_INTERVAL } else { POLL_INTERVAL }).await;
        let state = log.state();
        let here: Vec<&cluster_model::Volume> = state
            .volumes
            .values()
            .filter(|volume| volume.reaches(me))
            .collect();
        failures.retain(|id, _| here.iter().any(|volume| volume.id == *id));
        host.volume_probes.send_modify(|probes| {
            probes.retain(|id, _| here.iter().any(|volume| volume.id == *id));
        });
        for volumes in here.chunks(CONCURRENT_MAX) {
            let looks = volumes.iter().map(|volume| {
                let owner = state.volume_owner(volume.id);
                let request = ProbeVolumeRequest {
                    url: volume.url.clone(),
                    cluster_id: owner.cluster,
                    broker_uid: owner.broker_uid,
                    tls_ca: volume.tls_ca.clone().unwrap_or_default(),
                    ..Default::default()
                };
                let (broker, probes, state) = (&host.broker, &host.volume_probes, &state);
                async move {
                    let begun = Instant::now();
                    let mut probe =
                        tokio::time::timeout(PROBE_TIMEOUT, broker.probe_volume(request))
                            .await
                            .ok();
                    let took = begun.elapsed();
                    if matches!(&probe, Some(Ok(it)) if it.reachable)
                        && broker.drops_large_replies(state, volume, me).await
                    {
                        probe = None;
                    }
                    // The silence of a slow or hung broker reveals nothing about the volume.
                    if !matches!(probe, Some(Ok(_))) && !broker.answers().await {
                        probes.send_if_modified(|probes| probes.remove(&volume.id).is_some());
                        return None;
                    }
                    Some((volume.id, probe, took))
                }
            });
            for (id, probe, took) in futures::future::join_all(looks).await.into_iter().flatten() {
                match probe {
                    Some(Ok(probe)) if probe.reachable => {
                        failures.remove(&id);
                        host.broker.unwritable.send_modify(|unwritable| {
                            unwritable.retain(|it| *it != id && state.volumes.contains_key(it));
                            unwritable.extend(
                                (!probe.writable && state.volumes[&id].takes_heartbeats())
                                    .then_some(id),
                            );
                        });
                        let probe = VolumeProbe {
                            size_bytes: probe.size_bytes,
                            free_bytes: probe.free_bytes,
                            took,
                        };
                        host.volume_probes.send_modify(|probes| {
                            probes.insert(id, probe);
                        });
                    }
                    // A failure of the broker itself reveals nothing about the volume, but a timeout does.
                    Some(Err(error)) if !error.is_passing() => {
                        tracing::debug!(volume = %id, %error, "cannot probe the volume");
                    }
                    _ => {
                        let count = failures.entry(id).or_default();
                        *count = count.saturating_add(1);
                    }
                }
            }
        }
        publish(&state, &host.volumes_down, &failures);
    }
}

fn publish(
    state: &ClusterState,
    volumes_down: &watch::Sender<BTreeSet<VolumeId>>,
    failures: &BTreeMap<VolumeId, u8>,
) {
    let down: BTreeSet<VolumeId> = failures
        .iter()
        .filter(|(_, count)| **count >= FAILURES)
        .map(|(id, _)| *id)
        .collect();
    volumes_down.send_if_modified(|known| {
        for id in down.difference(known) {
            tracing::warn!(
                volume = state.volume_label(*id),
                "a volume is unreachable from this node"
            );
        }
        for id in known.difference(&down) {
            tracing::info!(
                volume = state.volume_label(*id),
                "a volume is reachable again"
            );
        }
        let differs = *known != down;
        *known = down;
        differs
    });
}
