//! A member's reply to a host that checks a join token before it joins.

use cluster_model::access::Sha256;
use cluster_model::{ClusterState, Name, NodeId, Rejection, TrustRefusal};
use proto::peer::{JoinCheckReply, JoinCheckRequest, JoinVolume, NodeCpu};
use proto::token::Secret;

use super::node;
use crate::base::clock::Clock;
use crate::base::config::Config;

/// Describes the cluster to the holder of a join token, without consuming the token. A wrong guess reveals no more than
/// in [`crate::resources::trust::answer_join`].
pub async fn answer_join_check(
    state: &ClusterState,
    config: &Config,
    clock: &Clock,
    request: JoinCheckRequest,
    from: &str,
) -> JoinCheckReply {
    let admitted = Name::new(request.name)
        .map_err(|error| (error.to_string(), false))
        .and_then(|name| {
            let hash = Sha256(Secret::from_text(&request.secret).hash());
            let now_ms = clock.wall_ms();
            state
                .would_join(&request.token_id, &hash, &name, now_ms)
                .map_err(|rejection| {
                    let used = TrustRefusal::JoinTokenUsed { node: name };
                    (rejection.to_string(), rejection == Rejection::Trust(used))
                })
        });
    let role = match admitted {
        Ok(role) => role,
        Err((refused, used)) => {
            tracing::warn!(from, refused, "refused a join check");
            return JoinCheckReply {
                refused,
                used,
                ..JoinCheckReply::default()
            };
        }
    };
    let (name, id, broker_uid) = state
        .cluster
        .as_ref()
        .map(|cluster| {
            (
                cluster.name.to_string(),
                cluster.id.clone(),
                cluster.broker_uid,
            )
        })
        .unwrap_or_default();
    let cpus = node::cpus(state, NodeId(0)).into_iter();
    let volumes = state.volumes.values();
    JoinCheckReply {
        refused: String::new(),
        used: false,
        cluster_name: name,
        cluster_id: id,
        broker_uid,
        role: role.as_str().into(),
        host: Some(node::host_facts(config, clock).await),
        cpus: cpus
            .map(|(node, cpu)| NodeCpu {
                node,
                vendor: cpu.vendor,
                model: cpu.model,
            })
            .collect(),
        volumes: volumes
            .filter(|volume| volume.nodes.is_empty() && !state.is_borrowed(volume.id))
            .map(|volume| JoinVolume {
                name: volume.name.to_string(),
                url: volume.url.clone(),
                tls_ca: volume.tls_ca.clone().unwrap_or_default(),
            })
            .collect(),
    }
}
