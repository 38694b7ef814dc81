//! Implements node leases, for both the leader and the node. Time is an argument, in nanoseconds of each host's own
//! `CLOCK_BOOTTIME`.
//!
//! ```text
//!  node    ──sent──────────────────────► deadline = sent + freeze: its monitors freeze
//!             \
//!  leader      received ─ quorum confirms ─ replied ─────────────► replied + lost: the node is lost
//! ```
//!
//! The node counts from when it sent the heartbeat, and the leader from its later reply. Because `lost` exceeds
//! `freeze`, a node has frozen its VMs before it is declared lost, provided that the clock rates differ by less than
//! the margin. Disk safety does not depend on this timing.
//!
//! Only a planned absence gives monitors more time than the lease. It ends when no monitor holds its deadline any
//! more: either the returned node has confirmed that with each monitor, or the leader has waited for the full
//! duration ([`crate::replicated::state::Absence`]).

mod held;
mod table;
mod term;
#[cfg(test)]
mod tests;

pub use held::{HeldLease, UNDER_WAY_MAX, is_monitor_renewed, is_renewed, registration_due};
pub use term::{
    ANSWER_NS, Heartbeat, LeaseReview, Loss, LossOutcome, REASK_NS, STOOD_STILL_NS, Term,
};

use serde::{Deserialize, Serialize};

use crate::ids::{LogIndex, NodeId};

const NS_IN_MS: u64 = 1_000_000;

/// A node lease, granted by the leader in a heartbeat reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    /// The duration, which the node counts from when it sent the heartbeat.
    pub lease_ms: u32,
}

/// The reason that the leader grants no lease.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LeaseRefusal {
    #[error("{node} does not belong to this cluster")]
    Unknown { node: NodeId },
    /// The log records a different incarnation of the node.
    #[error("{node} has not registered its current incarnation yet")]
    OtherIncarnation { node: NodeId },
    /// The node is joining, lost or quarantined.
    #[error("{node} is {is}; it must register first")]
    NotUp {
        node: NodeId,
        /// The node's liveness, in words.
        is: String,
    },
    /// The quorum was asked before the heartbeat came: the leader may have been deposed in between.
    #[error("the quorum has not confirmed the leader since the heartbeat of {node} arrived")]
    Unconfirmed { node: NodeId },
    /// The node's loss has been proposed and may be applied at any moment.
    #[error("{node} is being declared lost")]
    Condemned { node: NodeId },
    /// The node cannot use its grants, because its replica lacks the log entries that they require.
    #[error(
        "{node} is not receiving the Raft log: it has applied entry {applied}, and could not use the lease granted at entry {owed}"
    )]
    Behind {
        node: NodeId,
        /// The last entry that the node reported as applied.
        applied: LogIndex,
        /// The entry that the node has lacked for longer than a lease.
        owed: LogIndex,
    },
    /// The node cannot use its grants: its heartbeats arrive, but the replies do not.
    #[error(
        "{node} is not receiving heartbeat replies: its last reply was to heartbeat {heard}, but a lease was granted at heartbeat {owed}"
    )]
    Unheard {
        node: NodeId,
        /// The newest heartbeat whose reply the node received.
        heard: u64,
        /// The oldest heartbeat whose grant has been unacknowledged for longer than a lease.
        owed: u64,
    },
}
