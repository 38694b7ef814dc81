//! Keeps a stopped copy of a VM in a paired cluster, and decides which of the two may run it.
//!
//! ```text
//!  primary                                          replica
//!  a tracker and a snapshot ──── Begin ───────────► records the pass, and chooses its method
//!  reads the snapshot, deletes it ── blocks ──────► writes them through its newest point's snapshot
//!  deletes the older tracker ◄── complete ───────── takes a snapshot: the next point
//! ```
//!
//! A *pass* brings the replica's disks to the state at which the pass began. If its snapshot would last too long, the pass
//! reads the live disks instead. It then makes no point, but the next pass has only the writes since to send. The first
//! copy, lost trackers, slow links and interruptions all take this path.
//!
//! `docs/design/replicas.md` explains the rules, and `tests/model/src/replicas` checks them.

mod contacts;
mod health;
pub mod protocol;
pub mod sender;
#[cfg(test)]
pub(crate) mod tests;
pub mod verification;

pub use self::contacts::Contacts;
pub(crate) use self::health::unverified;
pub use self::health::{ReplicaState, overdue};
pub use crate::replicated::command::replicas::{
    ReplicaChange, ReplicaCommand, ReplicaStep, SliceOutcome,
};
pub use crate::replicated::state::replicas::{
    Handover, IncomingPass, Mismatch, OutgoingPass, PassId, PassMethod, PassPosition, PeerRole,
    PlannedSwitch, PointKind, PointRetention, Receiving, Replica, ReplicaId, ReplicaOptions,
    ReplicaReport, ReplicaSnapshot, Sending, SiteRole, Verification,
};
