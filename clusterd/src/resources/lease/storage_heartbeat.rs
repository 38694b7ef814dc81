//! Encodes a node's heartbeat on a volume. Numbers are little-endian.
//!
//! | Offset | Bytes | Field |
//! |---|---|---|
//! | 0 | 8 | The XXH3-64 of the rest, seeded with the cluster's and the node's IDs |
//! | 8 | 8 | The counter |
//! | 16 | 4 each | The tokens of the running VMs, followed by a zero |
//! | | The rest | From level 5, the node's faults as JSON if they fit; then zeroes |

use cluster_model::ownership::isolation::StorageHeartbeat;
use cluster_model::replicated::level::HEARTBEAT_FAULTS;
use cluster_model::{ClusterState, NodeId, NodeLoad, Token};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// One sector, with room for 1,020 VMs. Any further ones count as stopped.
const BYTES: usize = 4_096;

fn checksum(state: &ClusterState, node: NodeId, bytes: &[u8]) -> [u8; 8] {
    let cluster = state.cluster.as_ref().map_or("", |it| &it.id);
    xxh3_64_with_seed(bytes, xxh3_64_with_seed(cluster.as_bytes(), node.0)).to_le_bytes()
}

pub(super) fn encode(
    state: &ClusterState,
    node: NodeId,
    heartbeat: &StorageHeartbeat,
    faults: &NodeLoad,
) -> Vec<u8> {
    let mut body = heartbeat.counter.to_le_bytes().to_vec();
    body.extend(
        heartbeat
            .running
            .iter()
            .flat_map(|token| token.0.to_le_bytes()),
    );
    if state.level >= HEARTBEAT_FAULTS {
        body.extend([0; 4]);
        body.extend(serde_json::to_vec(faults).unwrap_or_default());
    }
    body.resize(BYTES - 8, 0);
    [&checksum(state, node, &body)[..], &body].concat()
}

/// Returns `None` for a torn read, and for the heartbeat of another node or cluster.
pub(super) fn decode(
    state: &ClusterState,
    node: NodeId,
    bytes: &[u8],
) -> Option<(StorageHeartbeat, NodeLoad)> {
    let (stored, body) = bytes.split_first_chunk::<8>()?;
    let (counter, rest) = body.split_first_chunk::<8>()?;
    let mut parts = rest.as_chunks::<4>().0.split(|word| *word == [0; 4]);
    let tokens = parts
        .next()?
        .iter()
        .map(|it| Token(u32::from_le_bytes(*it)));
    let json = parts
        .next()
        .unwrap_or_default()
        .as_flattened()
        .split(|byte| *byte == 0)
        .next()?;
    let heartbeat = StorageHeartbeat {
        counter: u64::from_le_bytes(*counter),
        running: tokens.collect(),
    };
    (*stored == checksum(state, node, body))
        .then(|| (heartbeat, serde_json::from_slice(json).unwrap_or_default()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_intact_heartbeat_of_the_same_node_is_read() {
        let mut state = ClusterState::default();
        let mut faults = NodeLoad::default();
        faults.uplinks.insert("br0".into(), Some(9));
        state.level = HEARTBEAT_FAULTS;
        let bytes = encode(&state, NodeId(2), &StorageHeartbeat::default(), &faults);
        assert_eq!(decode(&state, NodeId(2), &bytes).unwrap().1, faults);

        let heartbeat = StorageHeartbeat {
            counter: 7,
            running: (1..=1_020).map(Token).collect(),
        };
        let mut bytes = encode(&state, NodeId(2), &heartbeat, &faults);
        assert_eq!(bytes.len(), BYTES);
        assert_eq!(
            decode(&state, NodeId(2), &bytes),
            Some((heartbeat, NodeLoad::default()))
        );
        assert_eq!(decode(&state, NodeId(3), &bytes), None);
        bytes[2_000] ^= 1;
        assert_eq!(decode(&state, NodeId(2), &bytes), None);
        assert_eq!(decode(&state, NodeId(2), &[]), None);
    }
}
