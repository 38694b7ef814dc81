//! Background work on volumes: compares them with stale records, and stores VM definitions on them.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::{Duration, Instant};

use cluster_model::{ClusterState, Liveness, LogIndex, NodeId, NodeRole, Volume, VolumeId};
use futures::future::join_all;

use super::definition_files::{self, Definitions};
use crate::api::admin::service::AdminService;
use crate::member::{Member, NodeHandle};
use crate::resources::host::definitions;
use crate::resources::host::file_records;
use crate::resources::host::volume_files::VolumeFiles;

/// Short, because a VM with a stale record cannot start before its volumes are measured.
const MEASURE_INTERVAL: Duration = Duration::from_millis(250);
/// A request waits this long for the comparisons that it has caused. They continue afterwards.
const COMPARISON_TIMEOUT: Duration = Duration::from_secs(5);
pub(super) const DEFINITION_INTERVAL: Duration = Duration::from_millis(500);
pub(super) const RETRY: Duration = Duration::from_secs(5);
/// Definitions are reread periodically, in case a former writer's last write arrived late.
pub(super) const REREAD: Duration = Duration::from_secs(600);

impl AdminService {
    /// Waits for the comparison of stale records, so that the client's next command is not refused because of them.
    pub(in crate::api::admin) async fn wait_for_comparisons(&self) {
        let mut states = self.backend.state();
        let compared = states.wait_for(|state| {
            let unmeasured = state.unmeasured_volumes.iter();
            let mut volumes = unmeasured.filter_map(|id| state.volumes.get(id));
            volumes.all(|volume| volume.is_orphan(state))
        });
        let _ = tokio::time::timeout(COMPARISON_TIMEOUT, compared).await;
    }
}

/// Compares the records with each unmeasured volume that this node reaches.
pub async fn measure(node: NodeHandle) {
    let mut failing = BTreeSet::new();
    loop {
        tokio::time::sleep(MEASURE_INTERVAL).await;
        let Some(member) = node.member() else {
            continue;
        };
        let state = member.state();
        let volumes = state
            .unmeasured_volumes
            .iter()
            .filter_map(|id| state.volumes.get(id));
        let reached = volumes.filter(|volume| volume.reaches(member.me.node));
        let (member, state) = (&*member, &*state);
        let results =
            join_all(reached.map(|volume| async move {
                (volume, measure_volume(member, state, volume).await)
            }));
        let logged = std::mem::take(&mut failing);
        for (volume, result) in results.await {
            let Err(error) = result else { continue };
            failing.insert(volume.id);
            if logged.contains(&volume.id) {
                tracing::debug!(volume = %volume.name, %error, "cannot measure the volume's files yet")
            } else {
                tracing::warn!(volume = %volume.name, %error, "cannot measure the volume's files yet")
            }
        }
    }
}

async fn measure_volume(member: &Member, state: &ClusterState, volume: &Volume) -> io::Result<()> {
    let (listing, reports) = definition_files::listing(&member.host.broker, state, volume).await?;
    let files = VolumeFiles::new(&member.host.broker, state, volume);
    let records = file_records::read_all(&files, Default::default()).await?;
    for report in reports {
        let proposed = member.log.propose_own(report).await;
        proposed.map_err(|error| io::Error::other(error.to_string()))?;
    }
    let report = state.compare_volume(volume.id, &listing, &records);
    let proposed = member.log.propose_own(report).await;
    proposed
        .map(drop)
        .map_err(|error| io::Error::other(error.to_string()))
}

/// A cache of the definitions on one volume.
struct Mirror {
    /// `None` until they have been read.
    stored: Option<Definitions>,
    /// The state that the stored definitions reflect.
    applied: Option<LogIndex>,
    since: Instant,
    retry_at: Instant,
}

/// Keeps the VM definitions current on the volumes that this node is responsible for.
pub async fn store_definitions(node: NodeHandle) {
    let mut mirrors: BTreeMap<VolumeId, Mirror> = BTreeMap::new();
    loop {
        tokio::time::sleep(DEFINITION_INTERVAL).await;
        let Some(member) = node.member() else {
            continue;
        };
        let (state, now) = (member.state(), Instant::now());
        let down = member.host.volumes_down.borrow().clone();
        let mut previous = std::mem::take(&mut mirrors);
        for volume in state.volumes.values() {
            if writer(&member, &state, volume) == Some(member.me.node) && !down.contains(&volume.id)
            {
                let recent = previous
                    .remove(&volume.id)
                    .filter(|mirror| now - mirror.since < REREAD);
                let fresh = Mirror {
                    stored: None,
                    applied: None,
                    since: now,
                    retry_at: now,
                };
                mirrors.insert(volume.id, recent.unwrap_or(fresh));
            }
        }
        let due = mirrors
            .iter_mut()
            .filter(|(_, mirror)| mirror.applied != Some(state.applied) && mirror.retry_at <= now);
        let (member, state) = (&*member, &*state);
        join_all(due.map(|(id, mirror)| async move {
            let volume = &state.volumes[id];
            match update_mirror(member, state, volume, mirror).await {
                Ok(()) => mirror.applied = Some(state.applied),
                Err(error) => {
                    tracing::info!(volume = %volume.name, %error, "cannot store the VM definitions yet");
                    // A write that got no reply may have been carried out.
                    (mirror.stored, mirror.retry_at) = (None, Instant::now() + RETRY);
                }
            }
        }))
        .await;
    }
}

/// The node that writes a volume's definitions: the leader if it can, or else the first one that can.
pub(super) fn writer(member: &Member, state: &ClusterState, volume: &Volume) -> Option<NodeId> {
    let leader = member.log.raft.leader()?;
    let able = state.nodes.values().filter(|node| {
        node.liveness == Liveness::Up && node.role != NodeRole::Witness && volume.reaches(node.id)
    });
    let first = able.map(|node| node.id).min_by_key(|node| *node != leader);
    first.filter(|_| !volume.is_device())
}

async fn update_mirror(
    member: &Member,
    state: &ClusterState,
    volume: &Volume,
    mirror: &mut Mirror,
) -> io::Result<()> {
    let broker = &member.host.broker;
    let stored = match mirror.stored.take() {
        Some(stored) => stored,
        None => definitions::read_all(&VolumeFiles::new(broker, state, volume)).await?,
    };
    let stored = mirror.stored.insert(stored);
    let wanted_in = |state: &ClusterState| {
        let mut wanted = definition_files::wanted(state, volume);
        definition_files::preserve_newer(state, stored, &mut wanted);
        wanted
    };
    if *stored == wanted_in(state) {
        return Ok(());
    }
    // A node that lags or is cut off must not replace newer definitions.
    let confirmed = member.log.raft.read_index().await;
    confirmed.map_err(|error| io::Error::other(error.to_string()))?;
    let state = member.state();
    let wanted = wanted_in(&state);
    definition_files::update(broker, &state, volume, (stored, wanted)).await
}
