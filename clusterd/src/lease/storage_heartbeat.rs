//! Encodes a node's heartbeat on a volume. Numbers are little-endian.
//!
//! | Offset | Bytes | Field |
//! |---|---|---|
//! | 0 | 8 | The XXH3-64 of the rest, seeded with the cluster's and the node's IDs |
//! | 8 | 8 | The counter |
//! | 16 | 4 each | The tokens of the running VMs, followed by zeroes |

use cluster_model::ownership::isolation::StorageHeartbeat;
use cluster_model::{ClusterState, NodeId, Token};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// One sector, with room for 1,020 VMs. Any further ones count as stopped.
const BYTES: usize = 4_096;

fn checksum(state: &ClusterState, node: NodeId, bytes: &[u8]) -> [u8; 8] {
    let cluster = state.cluster.as_ref().map_or("", |it| &it.id);
    xxh3_64_with_seed(bytes, xxh3_64_with_seed(cluster.as_bytes(), node.0)).to_le_bytes()
}

pub(super) fn encode(state: &ClusterState, node: NodeId, heartbeat: &StorageHeartbeat) -> Vec<u8> {
    let mut body = heartbeat.counter.to_le_bytes().to_vec();
    body.extend(
        heartbeat
            .running
            .iter()
            .flat_map(|token| token.0.to_le_bytes()),
    );
    body.resize(BYTES - 8, 0);
    [&checksum(state, node, &body)[..], &body].concat()
}

/// Returns `None` for a torn read, and for the heartbeat of another node or cluster.
pub(super) fn decode(state: &ClusterState, node: NodeId, bytes: &[u8]) -> Option<StorageHeartbeat> {
    let (stored, body) = bytes.split_first_chunk::<8>()?;
    let (counter, tokens) = body.split_first_chunk::<8>()?;
    let tokens = tokens
        .as_chunks::<4>()
        .0
        .iter()
        .map(|it| u32::from_le_bytes(*it));
    (*stored == checksum(state, node, body)).then(|| StorageHeartbeat {
        counter: u64::from_le_bytes(*counter),
        running: tokens.filter(|token| *token != 0).map(Token).collect(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_intact_heartbeat_of_the_same_node_is_read() {
        let state = ClusterState::default();
        let heartbeat = StorageHeartbeat {
            counter: 7,
            running: (1..=1_020).map(Token).collect(),
        };
        let mut bytes = encode(&state, NodeId(2), &heartbeat);
        assert_eq!(bytes.len(), BYTES);
        assert_eq!(decode(&state, NodeId(2), &bytes), Some(heartbeat));
        assert_eq!(decode(&state, NodeId(3), &bytes), None);
        bytes[2_000] ^= 1;
        assert_eq!(decode(&state, NodeId(2), &bytes), None);
        assert_eq!(decode(&state, NodeId(2), &[]), None);
    }
}
