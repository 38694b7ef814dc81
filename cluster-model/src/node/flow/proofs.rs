//! Collects and checks the proofs for a run permit: the claim, the confirmation and the lease.

use super::{Begun, Failure, FailureKind, Flow, Seen};
use crate::ids::Token;
use crate::node::agent::permit_allowed;
use crate::ownership::permit::{ClaimAck, Confirm, RunPermit};
use crate::safeguards::Safeguard;

impl Flow {
    /// The deadline for the broker's writes: the end of the lease that was held before the log was confirmed.
    pub(super) fn write_deadline(&self, seen: &Seen) -> Result<u64, Failure> {
        if !self.safeguards.hold(Safeguard::BrokerWritesExpire) {
            return Ok(u64::MAX);
        }
        let deadline_ns = self.proofs.confirm.as_ref().map(Confirm::lease_deadline_ns);
        let valid = deadline_ns.filter(|deadline_ns| *deadline_ns > seen.now_ns);
        valid.ok_or_else(|| Failure::new(FailureKind::Log, "the node's lease has expired"))
    }

    /// The monitor is told a token only after the log said that it is current.
    pub(super) fn allowed(&self, token: Token) -> Begun {
        let Some(confirm) = &self.proofs.confirm else {
            return Begun::log("ownership was not confirmed by a quorum");
        };
        match permit_allowed(confirm.state(), self.work.vm, self.me, token) {
            Ok(_) => Begun::Done,
            Err(refusal) => Begun::log(&refusal),
        }
    }

    pub(super) fn find_monitor(&mut self, nonce: u64, seen: &Seen) -> Begun {
        match seen.monitor(nonce) {
            Some(monitor) => {
                self.proofs.monitor = Some(monitor.clone());
                Begun::Done
            }
            None => Begun::host("its monitor process no longer exists"),
        }
    }

    pub(super) fn claim_of_one_that_ran(&mut self) -> Begun {
        let monitor = self.proofs.monitor.as_ref();
        self.proofs.claim = monitor.and_then(ClaimAck::of_a_machine_that_ran);
        // The mutant's quiet source is taken for a frozen one.
        if self.proofs.claim.is_none()
            && !self.safeguards.hold(Safeguard::QuietBinds)
            && let Some(monitor) = monitor
        {
            self.proofs.claim = Some(ClaimAck::acknowledged(monitor.vm, monitor.token, 0));
        }
        match self.proofs.claim {
            Some(_) => Begun::Done,
            None => Begun::host("the monitor's phase does not prove that its files were claimed"),
        }
    }

    /// The cutover is applied here; it is the confirm of the claim that it names.
    pub(super) fn claim_by_cutover(&mut self, token: Token, seen: &Seen) -> Begun {
        let stands =
            Confirm::by_cutover(&seen.state, self.work.vm, self.me, seen.lease_deadline_ns);
        match stands.filter(|(claim, _)| claim.token() == token) {
            Some((claim, confirm)) => {
                self.proofs.claim = Some(claim);
                self.proofs.confirm = Some(confirm);
                Begun::Done
            }
            None => Begun::log("this node has not applied the cutover"),
        }
    }

    pub(super) fn permit(&self, seen: &Seen) -> Result<RunPermit, Failure> {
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
