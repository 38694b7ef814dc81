//! Writes and reads the heartbeats of nodes on shared volumes.

use std::collections::BTreeSet;
use std::time::Duration;

use cluster_model::replicated::level::HEARTBEAT_FAULTS;
use cluster_model::{ClusterState, NodeId, Volume};
use proto::broker as wire;
use storage_disk::heartbeat::HEARTBEAT_SLOTS;

use super::Broker;
use super::error::BrokerError;
use super::requests::volume as wire_volume;

/// A slower heartbeat is out of date.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(1);

impl Broker {
    /// Overwrites a node's heartbeat, which has 4096 bytes. This needs no quorum, and does not start the broker.
    pub(crate) async fn write_heartbeat(
        &self,
        state: &ClusterState,
        volume: &Volume,
        node: NodeId,
        bytes: Vec<u8>,
    ) -> Result<(), BrokerError> {
        let request = wire::WriteHeartbeatRequest {
            slot: Some(self.heartbeat_slot(state, volume, node)),
            data: bytes,
        };
        let what = "write a heartbeat";
        let written = self.call(what, HEARTBEAT_TIMEOUT, |mut client| async move {
            client.write_heartbeat(request).await
        });
        written.await.map(drop)
    }

    /// Reads a node's slot from the storage. Until the node has written it, it may hold a removed node's heartbeat, or
    /// whatever was on a LUN before.
    pub(crate) async fn read_heartbeat(
        &self,
        state: &ClusterState,
        volume: &Volume,
        node: NodeId,
    ) -> Result<Option<Vec<u8>>, BrokerError> {
        self.ensure().await?;
        let request = wire::ReadHeartbeatRequest {
            slot: Some(self.heartbeat_slot(state, volume, node)),
        };
        let what = "read a heartbeat";
        let read = self.call(what, HEARTBEAT_TIMEOUT, |mut client| async move {
            client.read_heartbeat(request).await
        });
        Ok(read.await?.data)
    }

    /// Whether a read of this node's own heartbeat hangs on the direct path. Unlike a probe, it needs full-size frames.
    pub(crate) async fn drops_large_replies(
        &self,
        state: &ClusterState,
        volume: &Volume,
        me: NodeId,
    ) -> bool {
        let direct = Broker {
            relays: self.relays.direct(),
            ..self.clone()
        };
        let is_written =
            state.settings.storage_leases && state.nodes.len() > 1 && volume.takes_heartbeats();
        // A node that tested more than the others would be blamed for a slow server.
        if !is_written || state.level < HEARTBEAT_FAULTS || volume.kind().has_lun_server() {
            return false;
        }
        let request = wire::ReadHeartbeatRequest {
            slot: Some(direct.heartbeat_slot(state, volume, me)),
        };
        let read = || {
            let request = request.clone();
            self.call(
                "read a heartbeat",
                2 * HEARTBEAT_TIMEOUT,
                |mut client| async move { client.read_heartbeat(request).await },
            )
        };
        // The first read may end early, with a connection that an earlier one has left stalled.
        let result = match read().await {
            Err(BrokerError::Refused { .. }) => read().await,
            result => result,
        };
        matches!(result, Err(BrokerError::TimedOut { .. }))
    }

    fn heartbeat_slot(
        &self,
        state: &ClusterState,
        volume: &Volume,
        node: NodeId,
    ) -> wire::HeartbeatSlot {
        let cluster = state.cluster.as_ref();
        wire::HeartbeatSlot {
            volume: Some(wire_volume(state, volume, &self.relays)),
            cluster_id: cluster.map(|it| it.id.clone()).unwrap_or_default(),
            number: slot_number(state.nodes.keys().copied(), node),
        }
    }
}

/// Returns the first slot, from the node's ID on, that no older node has. `nodes` must be in ascending order.
///
/// IDs are log indices, so their remainders alone could collide. A slot moves only if a node that displaced it is removed.
fn slot_number(nodes: impl Iterator<Item = NodeId>, node: NodeId) -> u32 {
    let (mut taken, mut number) = (BTreeSet::new(), 0);
    for id in nodes.take_while(|id| *id < node).chain([node]) {
        let first = (id.0 % u64::from(HEARTBEAT_SLOTS)) as u32;
        let mut candidates = (first..HEARTBEAT_SLOTS).chain(0..first);
        number = candidates.find(|it| taken.insert(*it)).unwrap_or(first);
    }
    number
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_two_nodes_share_a_slot() {
        let nodes = [1, 2, 1023, 1025, 2047, 2055].map(NodeId);
        let slots = nodes.map(|node| slot_number(nodes.into_iter(), node));
        assert_eq!(slots, [1, 2, 1023, 3, 0, 7]);
    }
}
