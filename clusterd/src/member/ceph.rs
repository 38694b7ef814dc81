//! Asks Ceph from any node, including one that is a witness or lacks librbd or a storage path.

use cluster_model::ceph::{CephAnswer, CephRequest};
use cluster_model::{Liveness, Node, VolumeId, json};
use proto::peer::RelayCephRequest;
use proto::peer::peer_client::PeerClient;

use super::Member;
use crate::resources::host::accounts;
use crate::resources::host::broker::ceph::{CEPH_TIMEOUT, decode_answer};

/// Limits the wait when Ceph itself is silent.
const NODES_MAX: usize = 3;

impl Member {
    /// Asks through the nodes that have the volume's key, until one gets an answer. Needs no quorum.
    pub(crate) async fn ask_ceph(&self, volume: VolumeId, request: &CephRequest) -> CephAnswer {
        let (state, me) = (self.state(), self.me.node);
        let is_down_here = self.host.volumes_down.borrow().contains(&volume);
        let mut nodes: Vec<&Node> = state.nodes.values().collect();
        nodes.retain(|it| accounts::for_node(&state, it.id, volume).is_some());
        // The random order keeps a few broken nodes from hiding all others.
        nodes.sort_by_cached_key(|it| {
            let is_first = it.id == me && !is_down_here;
            (
                !is_first,
                it.liveness != Liveness::Up,
                rand::random::<u32>(),
            )
        });
        nodes.truncate(NODES_MAX);
        let mut first_reason = None;
        for node in nodes {
            let answer = if node.id == me {
                let url = &state.volumes[&volume].url;
                self.host.broker.ask_ceph(url, request).await
            } else {
                self.relay_ceph(node, volume, request).await
            };
            match answer {
                CephAnswer::Unknown(why) => first_reason = first_reason.or(Some(why)),
                answer => return answer,
            }
        }
        CephAnswer::Unknown(first_reason.unwrap_or_else(|| "no node has the volume's key".into()))
    }

    async fn relay_ceph(&self, node: &Node, volume: VolumeId, request: &CephRequest) -> CephAnswer {
        let unknown =
            |why: &str| CephAnswer::Unknown(format!("cannot ask through {}: {why}", node.name));
        let mut client = match self.dialer.channel(&node.address) {
            Ok(channel) => PeerClient::new(channel),
            Err(error) => return unknown(&error.to_string()),
        };
        let request = RelayCephRequest {
            volume: volume.0,
            request: json::encode(request).unwrap_or_default(),
        };
        match tokio::time::timeout(CEPH_TIMEOUT, client.relay_ceph(request)).await {
            Ok(Ok(reply)) => decode_answer(&reply.get_ref().answer),
            Ok(Err(status)) => unknown(status.message()),
            Err(_) => unknown("no answer in time"),
        }
    }
}
