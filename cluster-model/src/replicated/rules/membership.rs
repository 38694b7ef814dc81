//! Limits the Raft membership to the size of one log entry.

use crate::feature_levels::LARGE_MEMBERSHIP;
use crate::replicated::state::ClusterState;

/// The size limit of the member list, which must fit into a log entry of under 64 KiB.
const MEMBERS_BYTES_MAX: usize = 60 * 1_024;

/// The same at level 3, which compresses a larger list. Enough for 1,000 nodes with 80 bytes of name and address.
const COMPRESSED_MEMBERS_BYTES_MAX: usize = 160 * 1_024;

/// A member's size without its name and address: IDs, punctuation and its vote in two configurations.
const MEMBER_BYTES: usize = 80;

/// Whether one more member of that name and address still fits into the list of all.
pub fn list_has_room(state: &ClusterState, name: &str, address: &str) -> bool {
    let taken = |name: &str, address: &str| MEMBER_BYTES + name.len() + address.len();
    let nodes = state.nodes.values();
    let all: usize = nodes
        .map(|node| taken(node.name.as_str(), &node.address))
        .sum();
    let bytes_max = if state.level >= LARGE_MEMBERSHIP {
        COMPRESSED_MEMBERS_BYTES_MAX
    } else {
        MEMBERS_BYTES_MAX
    };
    all + taken(name, address) <= bytes_max
}
