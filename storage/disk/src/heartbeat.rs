//! The place of a node's heartbeat on a shared volume.
//!
//! Each cluster has an array of slots: a file, a RADOS object, or a part of a LUN's first unit. Its size is fixed, so removed
//! nodes leave nothing to delete.

use serde::{Deserialize, Serialize};

/// The size of a heartbeat, and of its slot.
pub const HEARTBEAT_BYTES: u32 = 4096;
/// The slots of one cluster. There are more than the largest cluster has nodes.
pub const HEARTBEAT_SLOTS: u32 = 1024;
/// The directory that has a file for each cluster, named after its ID.
pub(crate) const DIRECTORY: &str = ".baton-heartbeats";
/// A cluster's ID is a UUID, which is shorter.
const CLUSTER_BYTES_MAX: usize = 64;

/// One node's slot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "(String, u32)", into = "(String, u32)")]
pub struct HeartbeatSlot {
    pub(crate) cluster: String,
    number: u32,
}

/// A malformed cluster ID, or a number that is out of range.
#[derive(Debug, thiserror::Error)]
#[error("the cluster ID or the number of a heartbeat's slot is invalid")]
pub struct HeartbeatSlotError;

impl HeartbeatSlot {
    /// The path of the cluster's file in the volume.
    pub fn path(&self) -> String {
        format!("{DIRECTORY}/{}", self.cluster)
    }

    /// The slot's offset in the array.
    pub fn offset(&self) -> u64 {
        u64::from(self.number * HEARTBEAT_BYTES)
    }
}

impl TryFrom<(String, u32)> for HeartbeatSlot {
    type Error = HeartbeatSlotError;

    fn try_from((cluster, number): (String, u32)) -> Result<Self, Self::Error> {
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-';
        let is_valid = (1..=CLUSTER_BYTES_MAX).contains(&cluster.len())
            && cluster.bytes().all(is_plain)
            && number < HEARTBEAT_SLOTS;
        let slot = is_valid.then_some(HeartbeatSlot { cluster, number });
        slot.ok_or(HeartbeatSlotError)
    }
}

impl From<HeartbeatSlot> for (String, u32) {
    fn from(slot: HeartbeatSlot) -> Self {
        (slot.cluster, slot.number)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slot_cannot_lie_outside_its_array() {
        let parse = serde_json::from_str::<HeartbeatSlot>;
        for text in [r#"["a",1024]"#, r#"["",0]"#, r#"["a/../b",0]"#] {
            assert!(parse(text).is_err(), "{text}");
        }
        let last = parse(r#"["a-1",1023]"#).unwrap();
        assert_eq!(last.path(), ".baton-heartbeats/a-1");
        assert_eq!(last.offset(), (4 << 20) - 4096);
    }
}
