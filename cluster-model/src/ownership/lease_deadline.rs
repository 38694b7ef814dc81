//! Tracks one VM's lease deadline inside its monitor. All drivers (through `monitor-core`'s gate) and the simulation
//! use it.
//!
//! ```text
//!              admit (fresh permit)            stop
//!   idle ─────────────────────────► open ─────────────► draining ── rest ──► idle
//!    ▲  ▲                            ▲  │ close             │ close
//!    │  └────────────────────────────┼──┴───────────────────┘
//!    └─ admit (the permit that the stop gave back, if the lease has not run out since)
//! ```
//!
//! A permit that a stop returned stays valid only while the lease has no gap. It follows the current deadline,
//! whether that was extended or shortened, and is void once the deadline has passed, even if the lease is extended
//! later. The node must then confirm with the log again and issue a new permit.

pub mod permit;

use permit::RunPermit;

/// The permit's deadline passed on its way here.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the permit's lease expired before the guest could run; renew the lease first")]
pub struct TooLate;

/// Why the guest was not let go.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GateRefused {
    /// The lease ended first.
    #[error(transparent)]
    TooLate(#[from] TooLate),
    /// The permit is of a life of `clusterd` that has ended.
    #[error(transparent)]
    EarlierLife(#[from] StaleIncarnation),
}

/// A call from an earlier run of `clusterd`, after a later run has shortened the deadline.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the call comes from an earlier run of clusterd (registered at log entry {offered}); this monitor now follows the run registered at entry {known}"
)]
pub struct StaleIncarnation {
    /// The call's.
    pub offered: u64,
    /// Whom it obeys.
    pub known: u64,
}

/// One VM's lease deadline in its monitor. Times are nanoseconds of the host's `CLOCK_BOOTTIME`.
#[derive(Debug, Default)]
pub struct LeaseDeadline {
    deadline_ns: u64,
    /// The life of `clusterd` that last moved the deadline back: earlier ones are not obeyed any more.
    session: u64,
    phase: Phase,
    stops: u64,
    /// The stop whose permit may be used again.
    kept: Option<u64>,
}

#[derive(Debug, Default)]
enum Phase {
    #[default]
    Idle,
    /// The guest is let go, by that permit.
    Open(RunPermit),
    /// The vCPUs were stopped and the disks left to complete their I/O.
    Draining,
}

impl LeaseDeadline {
    /// Until when the guest may run; 0 before the first permit.
    pub fn deadline_ns(&self) -> u64 {
        self.deadline_ns
    }

    /// Whether the guest is let go.
    pub fn is_open(&self) -> bool {
        self.permit().is_some()
    }

    /// The permit that the guest runs under.
    pub fn permit(&self) -> Option<&RunPermit> {
        match &self.phase {
            Phase::Open(permit) => Some(permit),
            Phase::Idle | Phase::Draining => None,
        }
    }

    /// Whether the machine uses its lease: it executes, or its disks complete their I/O.
    pub fn is_used(&self) -> bool {
        !matches!(self.phase, Phase::Idle)
    }

    /// Whether a lease that is used has run out.
    pub fn is_due(&self, now_ns: u64) -> bool {
        self.is_used() && now_ns >= self.deadline_ns
    }

    /// The guest is about to be let go by `permit`; where it runs already, its deadline moves on.
    ///
    /// # Errors
    /// See [`GateRefused`].
    pub fn admit(&mut self, permit: RunPermit, now_ns: u64) -> Result<(), GateRefused> {
        match permit.stop {
            None => {
                self.check_session(permit.session)?;
                if now_ns >= permit.deadline_ns {
                    return Err(TooLate.into());
                }
                self.deadline_ns = self.deadline_ns.max(permit.deadline_ns);
            }
            Some(stop) => {
                self.spend_kept(now_ns);
                if self.kept != Some(stop) {
                    return Err(TooLate.into());
                }
            }
        }
        self.phase = Phase::Open(permit);
        self.kept = None;
        Ok(())
    }

    /// Moves the deadline on. One that has passed while the lease was used is not saved by an extension that came
    /// first to the lock, unless the guest runs on without a lease (`outlasts`).
    ///
    /// # Errors
    /// When a later life of `clusterd` than `session` has moved the deadline back.
    pub fn extend(
        &mut self,
        deadline_ns: u64,
        session: u64,
        now_ns: u64,
        outlasts: bool,
    ) -> Result<(), StaleIncarnation> {
        self.check_session(session)?;
        self.spend_kept(now_ns);
        if !self.is_due(now_ns) || outlasts {
            self.deadline_ns = self.deadline_ns.max(deadline_ns);
        }
        Ok(())
    }

    /// Moves the deadline back, if it is later, and obeys no earlier life than `session` from now on.
    ///
    /// # Errors
    /// When it obeys a later one already.
    pub fn shorten(
        &mut self,
        deadline_ns: u64,
        session: u64,
        now_ns: u64,
    ) -> Result<(), StaleIncarnation> {
        self.check_session(session)?;
        self.session = session;
        // Time that has passed was the guest's by the earlier deadline.
        self.deadline_ns = self.deadline_ns.min(deadline_ns.max(now_ns));
        Ok(())
    }

    /// The vCPUs are about to be stopped, the disks not yet; gives the permit back, if the guest was let go.
    pub fn stop(&mut self) -> Option<RunPermit> {
        let mut permit = match std::mem::take(&mut self.phase) {
            Phase::Open(permit) => permit,
            closed => {
                self.phase = closed;
                return None;
            }
        };
        self.phase = Phase::Draining;
        self.stops += 1;
        self.kept = Some(self.stops);
        permit.stop = self.kept;
        Some(permit)
    }

    /// The disks are drained; what the stop gave back stays good.
    pub fn rest(&mut self) {
        self.phase = Phase::Idle;
    }

    /// Everything stops, and only a fresh permit undoes it.
    pub fn close(&mut self) {
        self.phase = Phase::Idle;
        self.kept = None;
    }

    fn spend_kept(&mut self, now_ns: u64) {
        if now_ns >= self.deadline_ns {
            self.kept = None;
        }
    }

    fn check_session(&self, session: u64) -> Result<(), StaleIncarnation> {
        if session < self.session {
            return Err(StaleIncarnation {
                offered: session,
                known: self.session,
            });
        }
        Ok(())
    }
}

// Public paths of earlier releases.
#[doc(hidden)]
pub use self::{LeaseDeadline as Fuse, StaleIncarnation as EarlierLife};

#[cfg(test)]
mod tests {
    use super::permit::{Expected, Offered};
    use super::*;
    use crate::ids::{LogIndex, Token, VmId};

    /// A permit until `deadline_ns`, of the life that registered by entry `session`.
    fn permit_of(session: u64, deadline_ns: u64) -> RunPermit {
        let offered = Offered {
            vm: VmId(1),
            token: Token(5),
            log_index: LogIndex(1),
            deadline_ns,
            nonce: 3,
            session,
        };
        let expected = Expected {
            vm: VmId(1),
            nonce: 3,
            highest_token: Token(5),
            disk_token: Token(5),
        };
        RunPermit::new(&offered, &expected, 0).unwrap()
    }

    /// A permit until `deadline_ns`.
    fn permit_until(deadline_ns: u64) -> RunPermit {
        permit_of(1, deadline_ns)
    }

    /// One that was let go at 0 until 100, and stopped.
    fn stopped() -> (LeaseDeadline, RunPermit) {
        let mut fuse = LeaseDeadline::default();
        fuse.admit(permit_until(100), 0).unwrap();
        let permit = fuse.stop().unwrap();
        (fuse, permit)
    }

    #[test]
    fn a_permit_of_an_earlier_life_than_the_one_that_shortened_is_refused() {
        let mut fuse = LeaseDeadline::default();
        fuse.admit(permit_of(3, 1_000), 0).unwrap();
        fuse.shorten(100, 7, 10).unwrap();
        for earlier in [0, 3, 6] {
            let refused = fuse.admit(permit_of(earlier, 1_000), 20);
            let offered = earlier;
            assert_eq!(
                refused,
                Err(GateRefused::EarlierLife(StaleIncarnation {
                    offered,
                    known: 7
                }))
            );
            assert_eq!(fuse.deadline_ns(), 100);
        }
        for not_earlier in [7, 8] {
            fuse.admit(permit_of(not_earlier, 200), 20).unwrap();
        }
        assert_eq!(fuse.deadline_ns(), 200);
    }

    #[test]
    fn an_extension_of_an_earlier_life_than_the_one_that_shortened_is_refused() {
        let mut fuse = LeaseDeadline::default();
        fuse.admit(permit_of(3, 1_000), 0).unwrap();
        fuse.shorten(100, 7, 10).unwrap();
        assert!(fuse.extend(900, 3, 20, false).is_err());
        assert!(fuse.shorten(50, 3, 20).is_err());
        assert_eq!(fuse.deadline_ns(), 100);
    }

    #[test]
    fn an_extension_while_the_disks_drain_counts_for_the_permit_that_came_back() {
        for drained_at in [None, Some(50), Some(150)] {
            let (mut fuse, permit) = stopped();
            fuse.extend(300, 1, 40, false).unwrap();
            if drained_at.is_some() {
                fuse.rest();
            }
            // Beyond what the permit was made for, within what was extended.
            fuse.admit(permit, 200).unwrap();
            assert!(fuse.is_open());
            assert_eq!(fuse.deadline_ns(), 300);
        }
    }

    #[test]
    fn a_permit_that_came_back_goes_never_past_what_was_shortened_meanwhile() {
        for (life, extended) in [(1, None), (9, None), (9, Some(1))] {
            let (mut fuse, permit) = stopped();
            fuse.extend(300, 1, 10, false).unwrap();
            fuse.shorten(60, life, 20).unwrap();
            if let Some(earlier) = extended {
                // On its way since before the shortening.
                assert!(fuse.extend(300, earlier, 30, false).is_err());
            }
            assert_eq!(fuse.admit(permit, 60), Err(GateRefused::TooLate(TooLate)));
            let (mut fuse, permit) = stopped();
            fuse.shorten(60, life, 20).unwrap();
            fuse.admit(permit, 59).unwrap();
            assert_eq!(fuse.deadline_ns(), 60);
            assert!(fuse.is_due(60));
        }
    }

    #[test]
    fn no_extension_gives_life_back_to_a_permit_whose_lease_had_a_gap() {
        for drained in [false, true] {
            let (mut fuse, permit) = stopped();
            if drained {
                fuse.rest();
            }
            fuse.extend(300, 1, 100, false).unwrap();
            assert_eq!(fuse.admit(permit, 110), Err(GateRefused::TooLate(TooLate)));
        }
        // Nor one after a freeze, for whatever reason.
        let (mut fuse, permit) = stopped();
        fuse.close();
        fuse.extend(300, 1, 50, false).unwrap();
        assert_eq!(fuse.admit(permit, 60), Err(GateRefused::TooLate(TooLate)));
    }

    #[test]
    fn a_permit_that_came_back_of_an_earlier_stop_is_void() {
        let (mut fuse, earlier) = stopped();
        fuse.admit(permit_until(100), 10).unwrap();
        let later = fuse.stop().unwrap();
        assert_eq!(fuse.admit(earlier, 20), Err(GateRefused::TooLate(TooLate)));
        fuse.admit(later, 20).unwrap();
    }

    #[test]
    fn a_lease_that_is_used_runs_out_and_one_that_is_not_does_not() {
        let (mut fuse, permit) = stopped();
        assert!(!fuse.is_due(99) && fuse.is_due(100), "draining");
        fuse.rest();
        assert!(!fuse.is_due(100));
        fuse.admit(permit, 50).unwrap();
        assert!(!fuse.is_due(99) && fuse.is_due(100), "open");
        // An extension that comes too late changes nothing, but where the guest outlasts its lease.
        fuse.extend(200, 1, 100, false).unwrap();
        assert!(fuse.is_due(100));
        fuse.extend(200, 1, 100, true).unwrap();
        assert!(!fuse.is_due(100));
    }
}
