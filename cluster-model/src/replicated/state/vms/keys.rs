//! Defines the keys by which VMs are indexed.

use crate::ids::{Name, NodeId, VolumeId};
use crate::replicated::state::replicas::ReplicaId;
use crate::replicated::state::{VmUuid, Wwid};

/// A property of a VM that can be looked up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Key {
    /// The VM should run and has no owner.
    Unowned,
    Held,
    /// The VM is being prepared, or is due for it.
    Unprepared,
    /// The VM waits for its former host to be fenced.
    Unfenced,
    /// One of its snapshots is being merged.
    Merging,
    /// One of its disks has to be filled from an image.
    Unfilled,
    /// This node still serves its memory after a post-copy migration.
    ServedBy(NodeId),
    /// The VM should return to this node.
    Home(NodeId),
    /// The VM has a replica, or is one.
    Replicated,
    Replica(ReplicaId),
    Mac([u8; 6]),
    Uuid(u64),
    File(u64),
    Tag(u64),
    Bridge(u64),
    Lun(u64),
    Wwpn(u64),
}

impl Key {
    pub(crate) fn uuid(uuid: VmUuid) -> Key {
        Key::Uuid(digest(&uuid.0.to_le_bytes()))
    }

    pub(crate) fn file(volume: VolumeId, path: &str) -> Key {
        Key::File(digest(path.as_bytes()) ^ volume.0)
    }

    pub(crate) fn lun(wwid: &Wwid) -> Key {
        Key::Lun(digest(wwid.digits().as_bytes()))
    }

    pub(crate) fn tag(tag: &Name) -> Key {
        Key::Tag(digest(tag.as_str().as_bytes()))
    }
}

/// FNV-1a.
pub(crate) fn digest(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |digest, byte| {
        (digest ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3)
    })
}
