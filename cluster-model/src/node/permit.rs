//! Constructs the run permit, without which a node cannot run a guest (rule R7).
//!
//! A *claim* sets the fencing token on the VM's files, which locks out former owners. A *confirmation* then checks with
//! a quorum that the token is still current. A migration source that reported *quiet* (guest paused, disks flushed)
//! also needs a new token, because the destination may have claimed the files.
//!
//! ```text
//!  applied entry (the log's owner and token) ─┐
//!  claim acknowledgement (every file)        ─┼─► RunPermit ─► the monitor's Run call
//!  confirm (the log, after the claim)        ─┘  (refuses)     (consumes it)
//! ```
//!
//! A [`RunPermit`] has private fields, is not `Clone`, and has a crate-private constructor. Only a
//! [`crate::node::flow::Flow`] creates one, from the answers to its own steps. An executor can only pass it to a
//! monitor.

use std::sync::Arc;

use crate::ids::{LogIndex, NodeId, Token, VmId};
use crate::node::agent::{MonitorPhase, MonitorView, PermitRefusal, permit_allowed};
use crate::replicated::state::{ClusterState, OwnershipCause};
use crate::safeguards::{Safeguard, Safeguards};

/// Proof that every file of a VM acknowledged the claim of a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClaimAck {
    vm: VmId,
    token: Token,
    /// The time of the last acknowledgement, on the node's `CLOCK_BOOTTIME`.
    at_ns: u64,
}

impl ClaimAck {
    pub(crate) fn acknowledged(vm: VmId, token: Token, at_ns: u64) -> ClaimAck {
        ClaimAck { vm, token, at_ns }
    }

    /// Derives the claim from a monitor that froze under its token, or was re-keyed to it after reporting quiet. Both
    /// happen only after every file acknowledged the token. Returns `None` in other phases.
    pub(crate) fn from_paused_monitor(monitor: &MonitorView) -> Option<ClaimAck> {
        let proves = match monitor.phase {
            MonitorPhase::Frozen => true,
            // `RunPermit::new` rejects the token under which the monitor reported quiet.
            MonitorPhase::Quiet => monitor.said_quiet,
            MonitorPhase::Ready
            | MonitorPhase::Running
            | MonitorPhase::Refused
            | MonitorPhase::Incoming
            | MonitorPhase::Complete
            | MonitorPhase::Stopped
            | MonitorPhase::Failed => false,
        };
        proves.then_some(ClaimAck {
            vm: monitor.vm,
            token: monitor.token,
            at_ns: 0,
        })
    }

    pub fn token(&self) -> Token {
        self.token
    }
}

/// A linearizable read of the cluster state.
#[derive(Clone, Debug)]
pub struct Confirm {
    state: Arc<ClusterState>,
    /// The start of the read, on the clock of [`ClaimAck`]. `None` for a cutover entry, which always follows the claim
    /// that it names.
    begun_ns: Option<u64>,
    /// The end of the lease held before the read, which limits its validity. A later lease may have been granted after
    /// the VM moved to another node.
    lease_deadline_ns: u64,
}

impl Confirm {
    pub(crate) fn read(state: Arc<ClusterState>, begun_ns: u64, lease_deadline_ns: u64) -> Confirm {
        Confirm {
            state,
            begun_ns: Some(begun_ns),
            lease_deadline_ns,
        }
    }

    /// Derives both proofs from the applied cutover of `vm` to `node`: the destination proposes it only after every
    /// file acknowledged the token, and `apply` compares that token. Returns `None` if ownership has another cause.
    /// Read `lease_deadline_ns` before `state`.
    pub fn by_cutover(
        state: &Arc<ClusterState>,
        vm: VmId,
        node: NodeId,
        lease_deadline_ns: u64,
    ) -> Option<(ClaimAck, Confirm)> {
        let record = &state.vms.get(&vm)?.ownership;
        let cut_over = record.cause == OwnershipCause::Cutover && record.owner == Some(node);
        cut_over.then(|| {
            let claim = ClaimAck::acknowledged(vm, record.token, 0);
            let confirm = Confirm {
                state: state.clone(),
                begun_ns: None,
                lease_deadline_ns,
            };
            (claim, confirm)
        })
    }

    /// The end of the lease for which this confirmation is valid.
    pub(crate) fn lease_deadline_ns(&self) -> u64 {
        self.lease_deadline_ns
    }

    /// Substitutes another lease, for simulations with the safeguard disabled.
    pub(crate) fn with_lease(&self, lease_deadline_ns: u64) -> Confirm {
        Confirm {
            lease_deadline_ns,
            ..self.clone()
        }
    }

    pub fn state(&self) -> &ClusterState {
        &self.state
    }
}

/// The right to run one VM, under one token, in one monitor, until one deadline.
#[derive(Debug, PartialEq, Eq)]
pub struct RunPermit {
    vm: VmId,
    token: Token,
    log_index: LogIndex,
    lease_deadline_ns: u64,
    nonce: u64,
}

/// The reason that no permit was issued.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PermitError {
    #[error(transparent)]
    Log(#[from] PermitRefusal),
    /// The confirmation started before the claim was acknowledged, so ownership may have changed in between.
    #[error("the confirmation for {vm} started before its claim was acknowledged; confirm again")]
    ConfirmTooEarly { vm: VmId },
    #[error("the claim is for {claimed}, but the monitor runs {monitor}")]
    OtherMachine { claimed: VmId, monitor: VmId },
    /// The monitor has not taken up the claimed token.
    #[error(
        "{vm}: fencing token {claimed} was claimed, but its monitor uses {monitor}; re-key the monitor first"
    )]
    OtherToken {
        vm: VmId,
        claimed: Token,
        monitor: Token,
    },
    /// A source that reported quiet resumes only after an applied abort, under a newer token.
    #[error(
        "{vm} is paused for a cutover; it can resume only with a fencing token issued after the migration's abort"
    )]
    SaidQuiet { vm: VmId },
    /// This node does not hold its lease.
    #[error("{vm} may not run: this node's lease expired {} ms ago", late_ns / 1_000_000)]
    LeasePassed { vm: VmId, late_ns: u64 },
}

impl RunPermit {
    /// Issues a permit for `monitor` if the log, the claim and the confirmation agree and the lease is valid.
    pub(crate) fn new(
        node: NodeId,
        claim: ClaimAck,
        confirm: &Confirm,
        monitor: &MonitorView,
        now_ns: u64,
        safeguards: Safeguards,
    ) -> Result<RunPermit, PermitError> {
        let ClaimAck { vm, token, at_ns } = claim;
        if monitor.vm != vm {
            return Err(PermitError::OtherMachine {
                claimed: vm,
                monitor: monitor.vm,
            });
        }
        if monitor.token != token {
            return Err(PermitError::OtherToken {
                vm,
                claimed: token,
                monitor: monitor.token,
            });
        }
        if confirm.begun_ns.is_some_and(|begun| begun < at_ns)
            && safeguards.hold(Safeguard::ConfirmAfterClaim)
        {
            return Err(PermitError::ConfirmTooEarly { vm });
        }
        let log_index = permit_allowed(&confirm.state, vm, node, token)?;
        if monitor.said_quiet
            && !token_is_after_abort(&confirm.state, vm, monitor)
            && safeguards.hold(Safeguard::QuietBinds)
        {
            return Err(PermitError::SaidQuiet { vm });
        }
        let lease_deadline_ns = confirm.lease_deadline_ns;
        if lease_deadline_ns <= now_ns {
            return Err(PermitError::LeasePassed {
                vm,
                late_ns: now_ns - lease_deadline_ns,
            });
        }
        Ok(RunPermit {
            vm,
            token,
            log_index,
            lease_deadline_ns,
            nonce: monitor.nonce,
        })
    }

    pub fn vm(&self) -> VmId {
        self.vm
    }

    pub fn token(&self) -> Token {
        self.token
    }

    /// The log entry that authorizes the permit.
    pub fn log_index(&self) -> LogIndex {
        self.log_index
    }

    /// The deadline, on the host's `CLOCK_BOOTTIME`.
    pub fn lease_deadline_ns(&self) -> u64 {
        self.lease_deadline_ns
    }

    /// Identifies the monitor process that may use the permit.
    pub fn nonce(&self) -> u64 {
        self.nonce
    }
}

/// Returns whether the VM was re-keyed after the abort or disk switch of the migration in which this monitor reported
/// quiet.
fn token_is_after_abort(state: &ClusterState, vm: VmId, monitor: &MonitorView) -> bool {
    let Some(record) = state.vms.get(&vm).map(|vm| &vm.ownership) else {
        return false;
    };
    let migration = monitor
        .migration
        .as_ref()
        .and_then(|part| state.migrations.get(&part.id));
    record.cause == OwnershipCause::Rekey
        && match migration {
            Some(known) => known
                .source_bound_until()
                .is_some_and(|at| record.since > at),
            // The migration's record was pruned. A cutover would have changed the token, which the caller has compared.
            None => true,
        }
}

#[cfg(test)]
mod tests;
