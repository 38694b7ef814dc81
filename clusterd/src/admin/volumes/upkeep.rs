//! Background work on volumes: measures their files after a recovery.

use std::collections::BTreeMap;
use std::time::Duration;

use cluster_model::{ClusterState, Volume};
use proto::broker::ListDisksRequest;

use crate::host::broker::{self, BrokerError};
use crate::node::{Member, NodeHandle};

const INTERVAL: Duration = Duration::from_millis(250);

/// Has the log adopt the real file sizes of each unmeasured volume that this node reaches.
pub async fn measure(node: NodeHandle) {
    loop {
        tokio::time::sleep(INTERVAL).await;
        let Some(member) = node.member() else {
            continue;
        };
        let state = member.state();
        let volumes = state
            .unmeasured_volumes
            .iter()
            .filter_map(|id| state.volumes.get(id));
        let reached = volumes.filter(|volume| volume.reaches(member.me.node));
        futures::future::join_all(reached.map(|volume| measure_volume(&member, &state, volume)))
            .await;
    }
}

async fn measure_volume(member: &Member, state: &ClusterState, volume: &Volume) {
    let error = match file_sizes(member, state, volume).await {
        Ok(files) => match member
            .log
            .propose_own(state.measurement(volume.id, files))
            .await
        {
            Ok(_) => return,
            Err(error) => error.to_string(),
        },
        Err(error) => error.to_string(),
    };
    tracing::debug!(volume = %volume.name, error, "cannot measure the volume's files yet");
}

async fn file_sizes(
    member: &Member,
    state: &ClusterState,
    volume: &Volume,
) -> Result<BTreeMap<String, u64>, BrokerError> {
    let broker = &member.host.broker;
    let volume = Some(broker::volume(state, volume, broker.relays()));
    let files = broker.list_disks(ListDisksRequest { volume }).await?;
    Ok(files
        .into_iter()
        .map(|file| (file.path, file.size_bytes))
        .collect())
}
