//! Collects and checks the proofs that a flow (the steps of one node agent action) needs for a run permit.
//!
//! A guest runs only after its disks acknowledged the fencing token (the *claim*) and a quorum then showed that token
//! to be current (the *confirmation*), within the lease held before that confirmation. Branches for disabled safeguards
//! run only in the simulation.

use super::op::Nonce;
use super::{Failure, FailureKind, Flow, FlowContext, OpStart};
use crate::ids::Token;
use crate::node::agent::permit_allowed;
use crate::node::permit::{ClaimAck, Confirm, RunPermit};
use crate::safeguards::Safeguard;

impl Flow {
    /// The deadline for the broker's writes: the end of the lease that was held before the log was confirmed.
    pub(super) fn write_deadline(&self, seen: &FlowContext) -> Result<u64, Failure> {
        if !self.safeguards.hold(Safeguard::BrokerWritesExpire) {
            return Ok(u64::MAX);
        }
        let deadline_ns = self.proofs.confirm.as_ref().map(Confirm::lease_deadline_ns);
        let valid = deadline_ns.filter(|deadline_ns| *deadline_ns > seen.now_ns);
        valid.ok_or_else(|| Failure::new(FailureKind::Log, "the node's lease has expired"))
    }

    /// Checks that a quorum confirmed `token` as current, which must precede passing it to the monitor.
    pub(super) fn check_ownership(&self, token: Token) -> OpStart {
        let Some(confirm) = &self.proofs.confirm else {
            return OpStart::log("ownership was not confirmed by a quorum");
        };
        match permit_allowed(confirm.state(), self.work.vm, self.me, token) {
            Ok(_) => OpStart::Done,
            Err(refusal) => OpStart::log(&refusal),
        }
    }

    pub(super) fn select_monitor(&mut self, nonce: Nonce, seen: &FlowContext) -> OpStart {
        match seen.monitor(nonce) {
            Some(monitor) => {
                self.proofs.monitor = Some(monitor.clone());
                OpStart::Done
            }
            None => OpStart::host("its monitor process no longer exists"),
        }
    }

    pub(super) fn claim_from_paused_monitor(&mut self) -> OpStart {
        let monitor = self.proofs.monitor.as_ref();
        self.proofs.claim = monitor.and_then(ClaimAck::from_paused_monitor);
        // Without the safeguard, treat a source paused for a cutover like a frozen VM.
        if self.proofs.claim.is_none()
            && !self.safeguards.hold(Safeguard::QuietBinds)
            && let Some(monitor) = monitor
        {
            self.proofs.claim = Some(ClaimAck::acknowledged(monitor.vm, monitor.token, 0));
        }
        match self.proofs.claim {
            Some(_) => OpStart::Done,
            None => OpStart::host("the monitor's phase does not prove that its files were claimed"),
        }
    }

    /// Uses the applied cutover entry as both the claim and its confirmation.
    pub(super) fn claim_by_cutover(&mut self, token: Token, seen: &FlowContext) -> OpStart {
        let stands =
            Confirm::by_cutover(&seen.state, self.work.vm, self.me, seen.lease_deadline_ns);
        match stands.filter(|(claim, _)| claim.token() == token) {
            Some((claim, confirm)) => {
                self.proofs.claim = Some(claim);
                self.proofs.confirm = Some(confirm);
                OpStart::Done
            }
            None => OpStart::log("this node has not applied the cutover"),
        }
    }

    pub(super) fn permit(&self, seen: &FlowContext) -> Result<RunPermit, Failure> {
        let missing = |what: &str| Failure::new(FailureKind::Log, what);
        let proofs = &self.proofs;
        let monitor = proofs.monitor.as_ref();
        let monitor = monitor.ok_or_else(|| missing("the VM has no monitor"))?;
        let claim = match proofs.claim {
            None if !self.safeguards.hold(Safeguard::ClaimBeforeRun) => {
                ClaimAck::acknowledged(monitor.vm, monitor.token, 0)
            }
            claim => claim.ok_or_else(|| missing("the VM's disks were not claimed"))?,
        };
        let confirm = proofs.confirm.as_ref();
        let confirm = confirm.ok_or_else(|| missing("ownership was not confirmed by a quorum"))?;
        let outlived;
        let confirm = if self.safeguards.hold(Safeguard::LeaseOfTheConfirm) {
            confirm
        } else {
            outlived = confirm.with_lease(seen.lease_deadline_ns);
            &outlived
        };
        RunPermit::new(
            self.me,
            claim,
            confirm,
            monitor,
            seen.now_ns,
            self.safeguards,
        )
        .map_err(|error| {
            Failure::new(
                FailureKind::Log,
                format!("cannot issue a run permit: {error}"),
            )
        })
    }
}
