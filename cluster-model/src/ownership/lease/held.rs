//! Tracks a node's own lease: the deadline until which its monitors (one process per VM) may run their guests.
//!
//! `clusterd` records each heartbeat and reply here. A lease counts from when the heartbeat was sent, so it expires
//! before the leader can declare the node lost and restart its VMs elsewhere.
//!
//! A planned *absence*, such as a daemon restart, extends the deadline. The daemon may end the absence in the log only
//! after every monitor, identified by its *nonce*, has shortened its deadline to the normal lease.

use std::collections::{BTreeSet, VecDeque};

use super::{Grant, NS_IN_MS};
use crate::ids::{Incarnation, NodeId, Token, VmId};
use crate::replicated::command::Command;
use crate::replicated::state::{ClusterState, Liveness, Node, NodeFacts, OwnershipCause, Vm};
use crate::safeguards::{Safeguard, Safeguards};

/// The limit on heartbeats in flight. Older ones are forgotten, and late replies to them grant nothing.
pub const UNDER_WAY_MAX: usize = 64;

/// The node lease as known to one run of `clusterd`, and the only source of its deadline.
#[derive(Clone, Debug, Default)]
pub struct HeldLease {
    safeguards: Safeguards,
    under_way: VecDeque<(u64, u64)>,
    sequence: u64,
    heard: u64,
    deadline_ns: u64,
    /// Nonces of the monitors that have confirmed to this run that their deadline lies within this lease.
    shortened: BTreeSet<u64>,
}

/// Returns whether renewals of the lease of `me` extend the VM's deadline, which requires that `me` owns the VM.
pub fn is_renewed(state: &ClusterState, me: NodeId, vm: VmId) -> bool {
    let known = state.vms.get(&vm);
    known.is_some_and(|known| known.ownership.owner == Some(me))
}

/// Like [`is_renewed`], for the monitor under `token`. It excludes a monitor from an earlier ownership of the same node,
/// which a storage lease may have kept running.
pub fn is_monitor_renewed(state: &ClusterState, me: NodeId, vm: VmId, token: Token) -> bool {
    let is_current = |known: &Vm| {
        // A destination holds a reserved token, which is replaced if its claim is not acknowledged.
        token >= known.ownership.image || known.ownership.cause == OwnershipCause::Cutover
    };
    is_renewed(state, me, vm) && state.vms.get(&vm).is_some_and(is_current)
}

/// Returns the incarnation to replace if `clusterd` must register: this run has not yet `registered`, or the log has
/// another incarnation, shows the node as joining or lost, or has different `facts`. A raised feature level can allow
/// more facts to be recorded.
pub fn registration_due(
    state: &ClusterState,
    me: NodeId,
    incarnation: Incarnation,
    registered: bool,
    facts: &NodeFacts,
) -> Option<Incarnation> {
    let known = state.nodes.get(&me)?;
    let due = !registered
        || known.incarnation != incarnation
        || known.facts != *facts
        || matches!(known.liveness, Liveness::Joining | Liveness::Lost);
    due.then_some(known.incarnation)
}

impl HeldLease {
    /// Creates a lease with selected safeguards, for the simulation. [`HeldLease::default`] enables all of them.
    pub fn with(safeguards: Safeguards) -> HeldLease {
        HeldLease {
            safeguards,
            ..HeldLease::default()
        }
    }

    /// Records a heartbeat that is about to be sent, and returns its sequence number.
    pub fn sending(&mut self, now_ns: u64) -> u64 {
        self.sequence += 1;
        self.under_way.push_back((self.sequence, now_ns));
        if self.under_way.len() > UNDER_WAY_MAX {
            self.under_way.pop_front();
        }
        self.sequence
    }

    /// Records a reply, whether a grant or a refusal. The next heartbeat acknowledges it, because the leader stops
    /// granting leases to a node that its replies do not reach.
    pub fn answered(&mut self, sequence: u64) {
        self.heard = self.heard.max(sequence.min(self.sequence));
    }

    /// The newest heartbeat whose reply has come; 0 before the first.
    pub fn heard(&self) -> u64 {
        self.heard
    }

    /// Records a grant, and returns the deadline if it advanced. The node must first have applied the log entries that
    /// the grant requires.
    ///
    /// The lease counts from when the heartbeat was sent, however late the reply. A reply to a forgotten or already
    /// granted heartbeat has no effect.
    pub fn granted(&mut self, sequence: u64, grant: Grant) -> Option<u64> {
        let at = self
            .under_way
            .iter()
            .position(|(sent, _)| *sent == sequence)?;
        let answered = self.under_way.remove(at)?;
        let newest = self.under_way.back().copied().unwrap_or(answered);
        let (_, sent_ns) = if self.safeguards.hold(Safeguard::LeaseFromSending) {
            answered
        } else {
            newest
        };
        let deadline_ns = sent_ns.saturating_add(u64::from(grant.lease_ms) * NS_IN_MS);
        (deadline_ns > self.deadline_ns).then(|| {
            self.deadline_ns = deadline_ns;
            deadline_ns
        })
    }

    /// Extends the deadline once [`Command::Absent`] is committed, since the leader then waits that much longer.
    /// Returns the new deadline, or `None` if the lease has expired: a frozen guest stays frozen.
    pub fn absence_committed(&mut self, now_ns: u64, duration_ms: u32) -> Option<u64> {
        if !self.valid(now_ns) {
            return None;
        }
        self.shortened.clear();
        self.deadline_ns = self
            .deadline_ns
            .saturating_add(u64::from(duration_ms) * NS_IN_MS);
        Some(self.deadline_ns)
    }

    /// Returns the deadline to which all monitors on this host must be shortened after an absence, including those of
    /// VMs that it no longer owns. Returns `None` without an absence, or without a valid lease, because shortening
    /// would then freeze guests that may still run.
    pub fn shorten_to(&self, me: &Node, now_ns: u64) -> Option<u64> {
        (me.absence.is_some() && self.valid(now_ns)).then_some(self.deadline_ns)
    }

    /// Records a monitor's confirmation that its deadline is no later than [`HeldLease::shorten_to`], and that it now
    /// rejects earlier runs of `clusterd`.
    pub fn shortened(&mut self, nonce: u64) {
        self.shortened.insert(nonce);
    }

    /// Returns whether the monitor has yet to confirm its shortened deadline.
    pub fn is_to_shorten(&self, nonce: u64) -> bool {
        !self.shortened.contains(&nonce)
    }

    /// Returns the command that ends the absence, once every monitor has shortened its deadline.
    ///
    /// `monitors` lists all nonces, including those of unresponsive monitors. The lease must be valid, so that the
    /// leader either counts from a reply to this run or gives every node the full timeout.
    pub fn returned(
        &self,
        me: &Node,
        mut monitors: impl Iterator<Item = u64>,
        now_ns: u64,
    ) -> Option<Command> {
        let absence = me.absence?;
        let all = monitors.all(|nonce| !self.is_to_shorten(nonce));
        (all && self.valid(now_ns)).then_some(Command::Returned {
            node: me.id,
            incarnation: me.incarnation,
            absence: absence.since,
        })
    }

    /// Forgets monitors that no longer exist.
    pub fn retain(&mut self, mut is_there: impl FnMut(u64) -> bool) {
        self.shortened.retain(|nonce| is_there(*nonce));
    }

    /// Returns the time until which guests may run; 0 before the first grant.
    pub fn deadline_ns(&self) -> u64 {
        self.deadline_ns
    }

    /// Whether guests may run now.
    pub fn valid(&self, now_ns: u64) -> bool {
        now_ns < self.deadline_ns
    }

    #[cfg(test)]
    pub(super) fn in_flight(&self) -> usize {
        self.under_way.len()
    }
}
