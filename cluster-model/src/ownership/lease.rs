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

pub use held::{HeldLease, UNDER_WAY_MAX, is_renewed, registration_due};
pub use term::{
    ANSWER_NS, Heartbeat, LeaseReview, Loss, LossOutcome, REASK_NS, STOOD_STILL_NS, Term,
};

use serde::{Deserialize, Serialize};

use crate::ids::{LogIndex, NodeId};

const NS_IN_MS: u64 = 1_000_000;

/// What the leader grants.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    /// Counted by the node from when it sent the heartbeat, ms.
    pub lease_ms: u32,
}

/// Why a node gets no lease.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LeaseRefusal {
    /// It does not belong to the cluster.
    #[error("{node} does not belong to this cluster")]
    Unknown {
        /// Which.
        node: NodeId,
    },
    /// The log knows another life of its host.
    #[error("{node} has not registered its current incarnation yet")]
    OtherIncarnation {
        /// Which.
        node: NodeId,
    },
    /// It was lost, or has not registered.
    #[error("{node} is {is}; it must register first")]
    NotUp {
        /// Which.
        node: NodeId,
        /// How it stands.
        is: String,
    },
    /// The quorum was asked before the heartbeat came: the leader may have been deposed in between.
    #[error("the quorum has not confirmed the leader since the heartbeat of {node} arrived")]
    Unconfirmed {
        /// Which.
        node: NodeId,
    },
    /// Its loss is on its way into the log.
    #[error("{node} is being declared lost")]
    Condemned {
        /// Which.
        node: NodeId,
    },
    /// It cannot use what it is granted: its replica does not get what a grant needs.
    #[error(
        "{node} is not receiving the Raft log: it has applied entry {applied}, and could not use the lease granted at entry {owed}"
    )]
    Behind {
        /// Which.
        node: NodeId,
        /// What it said that it has applied.
        applied: LogIndex,
        /// What it has owed for longer than a lease.
        owed: LogIndex,
    },
    /// It cannot use what it is granted: its heartbeats arrive, their replies do not.
    #[error(
        "{node} is not receiving heartbeat replies: its last reply was to heartbeat {heard}, but a lease was granted at heartbeat {owed}"
    )]
    Unheard {
        /// Which.
        node: NodeId,
        /// The newest heartbeat whose reply it has.
        heard: u64,
        /// The oldest whose grant it has shown no sign of for longer than a lease.
        owed: u64,
    },
}

// Public paths of earlier releases.
#[doc(hidden)]
pub use self::LeaseReview as Look;
