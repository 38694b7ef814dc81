//! Moves VMs between paired clusters. The source cluster's log is the only arbiter of a move.
//!
//! ```text
//!  source log                              destination log
//!  export open ───────── Offer ──────────► import prepared, with a token above the source's
//!  records that token ◄─ Prepared ────────┘
//!  guest quiet ─── memory and disks ─────► claims the files
//!  commit or abort ◄──── Commit ──────────┘
//!       └─────────────── decision ───────► records it, then runs the VM or deletes its copy
//!  deletes, forgets ◄─── Acknowledged ────┘
//! ```
//!
//! Each side also has an ordinary [`Migration`](crate::Migration), whose other end is [`NodeId::REMOTE`](crate::NodeId::REMOTE), so the
//! node agents work as they do inside a cluster. On the source, its end is the decision. On the destination, its abort only ends
//! the monitor: the import stays until the decision is known. Every request may be lost, repeated or delayed.

pub mod balance;
mod messages;
mod offer;
pub mod protocol;
mod recovery;
mod replicas;
#[cfg(test)]
mod tests;

pub use self::messages::{Load, Placement, Request, Response, SharedVolume, Status};
pub use self::replicas::{
    PassOffer, PassPlan, ReplicaRequest, ReplicaResponse, SlicePlan, SliceResult,
};
pub use crate::replicated::apply::remotes::printable;
pub use crate::replicated::command::remote::{
    Decision, Offer, OfferedVolume, Prepared, Received, RemoteCommand,
};
pub use crate::replicated::state::remotes::{
    Allowance, Birth, ClusterIdentity, Export, ExportState, Import, Invitation, MoveKey, Origin,
    Peer, PeerNode, Receipt, RemoteDrain, RemoteEnd, Remotes, Share, Target, VolumeOwner,
};
