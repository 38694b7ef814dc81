//! Tracks one VM's lease deadline inside its monitor, the process that runs the VM. All drivers (through
//! `monitor-core`'s gate) and the simulation use it. The guest must pause at the deadline even if `clusterd` has died,
//! because another node may then take over. This type only keeps the state: the gate pauses the guest when
//! [`LeaseDeadline::is_due`]. A *permit* is the authorization from `clusterd` to run the guest until a deadline.
//!
//! A *session* identifies a run of `clusterd` by the log index of its registration. Once a session has shortened the
//! deadline, delayed calls from earlier sessions cannot extend it again.
//!
//! ```text
//!   idle ── admit ──► open ── stop ──► draining ── rest ──► idle
//!
//!   admit   any phase ──► open, with a fresh permit or the one that the last stop returned
//!   close   any phase ──► idle, and voids the returned permit
//!   expire  open ──► suspended ── resume ──► open; otherwise like close
//!
//!   await_token   open ──► open without disks, until the next permit; a stop or an expiry is then like close
//! ```
//!
//! A permit that a stop returned stays valid only while the lease has no gap. It follows the current deadline,
//! whether that was extended or shortened, and is void once the deadline has passed, even if the lease is extended
//! later. The node must then confirm with the log again and issue a new permit.
//!
//! A [storage lease](super::storage_lease) extends the deadline too. It also resumes a guest that was paused only
//! because the deadline passed: the storage has then shown that nobody else has run the VM.

pub mod permit;

use permit::RunPermit;

use super::storage_lease::{PERIOD_MS, PROBE_BELOW_MS};

const PERIOD_NS: u64 = PERIOD_MS as u64 * 1_000_000;

/// The lease expired, or the permit became void, before the permit was used.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the permit's lease expired before the guest could run; renew the lease first")]
pub struct TooLate;

/// The reason that the guest may not run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GateRefused {
    /// The lease ended first.
    #[error(transparent)]
    TooLate(#[from] TooLate),
    /// The permit comes from an earlier run of `clusterd`.
    #[error(transparent)]
    EarlierLife(#[from] StaleIncarnation),
}

/// A call from an earlier run of `clusterd`, after a later run has shortened the deadline.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the call comes from an earlier run of clusterd (registered at log entry {offered}); this monitor now follows the run registered at entry {known}"
)]
pub struct StaleIncarnation {
    /// The caller's session.
    pub offered: u64,
    /// The session that last shortened the deadline.
    pub known: u64,
}

/// One VM's lease deadline in its monitor. Times are nanoseconds of the host's `CLOCK_BOOTTIME`.
#[derive(Debug, Default)]
pub struct LeaseDeadline {
    deadline_ns: u64,
    /// The session that last shortened the deadline. Earlier sessions are rejected.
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
    /// The guest may run under this permit.
    Open(RunPermit),
    /// The guest may run under this permit, but its disks wait for a new token.
    AwaitsToken(RunPermit),
    /// The vCPUs were stopped and the disks left to complete their I/O.
    Draining,
    /// The deadline passed while the guest ran under this permit, and nothing else has happened since.
    Suspended(RunPermit),
}

impl LeaseDeadline {
    /// Returns the time until which the guest may run; initially 0.
    pub fn deadline_ns(&self) -> u64 {
        self.deadline_ns
    }

    /// Returns whether the guest has been admitted and not stopped since.
    pub fn is_open(&self) -> bool {
        self.permit().is_some()
    }

    /// The permit that the guest runs under.
    pub fn permit(&self) -> Option<&RunPermit> {
        match &self.phase {
            Phase::Open(permit) | Phase::AwaitsToken(permit) => Some(permit),
            Phase::Idle | Phase::Draining | Phase::Suspended(_) => None,
        }
    }

    /// Returns whether the VM needs its lease, because it runs or its disks are draining.
    pub fn is_used(&self) -> bool {
        self.is_open() || matches!(self.phase, Phase::Draining)
    }

    /// Returns whether the lease has expired while in use.
    pub fn is_due(&self, now_ns: u64) -> bool {
        self.is_used() && now_ns >= self.deadline_ns
    }

    /// Admits the guest under `permit`. A fresh permit can also extend the deadline of a running guest.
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

    /// Extends the deadline. A lease that expired while in use stays expired, even if the extension arrives before the
    /// monitor notices, unless the guest may run until the storage server fences it (`outlasts`).
    ///
    /// # Errors
    /// Fails if a later session has shortened the deadline.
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

    /// Shortens the deadline if it is later than `deadline_ns`, and rejects earlier sessions from now on.
    ///
    /// # Errors
    /// Fails if a later session has shortened the deadline.
    pub fn shorten(
        &mut self,
        deadline_ns: u64,
        session: u64,
        now_ns: u64,
    ) -> Result<(), StaleIncarnation> {
        self.check_session(session)?;
        self.session = session;
        // Do not move the deadline into the past: the previous deadline covered that time.
        self.deadline_ns = self.deadline_ns.min(deadline_ns.max(now_ns));
        Ok(())
    }

    /// Starts draining, just before the vCPUs stop. Returns the permit for reuse if the guest was admitted.
    pub fn stop(&mut self) -> Option<RunPermit> {
        let mut permit = match std::mem::take(&mut self.phase) {
            Phase::Open(permit) => permit,
            Phase::Suspended(_) | Phase::AwaitsToken(_) => return None,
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

    /// Ends I/O until the next permit. A running guest continues for as long as the node lease does.
    pub fn await_token(&mut self) {
        match std::mem::take(&mut self.phase) {
            Phase::Open(permit) | Phase::AwaitsToken(permit) => {
                self.phase = Phase::AwaitsToken(permit)
            }
            Phase::Idle | Phase::Draining | Phase::Suspended(_) => self.close(),
        }
    }

    /// Whether the guest runs without its disks.
    pub fn awaits_token(&self) -> bool {
        matches!(self.phase, Phase::AwaitsToken(_))
    }

    /// Records that the disks are drained. The permit returned by the stop stays valid.
    pub fn rest(&mut self) {
        self.phase = Phase::Idle;
    }

    /// Ends execution and I/O. Only a fresh permit admits the guest again.
    pub fn close(&mut self) {
        self.phase = Phase::Idle;
        self.kept = None;
    }

    /// Like [`LeaseDeadline::close`], because the deadline has passed. A storage lease can resume a guest that was
    /// running.
    pub fn expire(&mut self) {
        self.phase = match std::mem::take(&mut self.phase) {
            Phase::Open(permit) | Phase::Suspended(permit) => Phase::Suspended(permit),
            Phase::Idle | Phase::Draining | Phase::AwaitsToken(_) => Phase::Idle,
        };
        self.kept = None;
    }

    /// Whether only the deadline keeps the guest from running.
    pub fn is_suspended(&self) -> bool {
        matches!(self.phase, Phase::Suspended(_))
    }

    /// Returns the time from which the disks should be probed, or `None` if a storage lease would be of no use.
    pub fn probe_at_ns(&self) -> Option<u64> {
        let ahead_ns = u64::from(PROBE_BELOW_MS) * 1_000_000;
        match self.phase {
            Phase::Idle | Phase::AwaitsToken(_) => None,
            Phase::Open(_) | Phase::Draining => Some(self.deadline_ns.saturating_sub(ahead_ns)),
            Phase::Suspended(_) => Some(0),
        }
    }

    /// Extends a deadline that has not passed, because all disks accepted probes that were sent at `sent_ns` or later.
    pub fn probed(&mut self, sent_ns: u64, now_ns: u64) {
        if self.is_used() && !self.is_due(now_ns) {
            self.deadline_ns = self.deadline_ns.max(sent_ns.saturating_add(PERIOD_NS));
        }
    }

    /// Admits a suspended guest after such probes, and returns whether it did. Half of the period must be left, so
    /// that slow storage does not start and stop the guest in turn.
    pub fn resume(&mut self, sent_ns: u64, now_ns: u64) -> bool {
        let is_recent = now_ns < sent_ns.saturating_add(PERIOD_NS / 2);
        match std::mem::take(&mut self.phase) {
            Phase::Suspended(permit) if is_recent => {
                self.deadline_ns = self.deadline_ns.max(sent_ns.saturating_add(PERIOD_NS));
                self.phase = Phase::Open(permit);
                true
            }
            other => {
                self.phase = other;
                false
            }
        }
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

#[cfg(test)]
mod tests {
    use super::permit::{Expected, Offered};
    use super::*;
    use crate::ids::{LogIndex, Token, VmId};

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

    fn permit_until(deadline_ns: u64) -> RunPermit {
        permit_of(1, deadline_ns)
    }

    /// Returns a deadline of 100 whose guest was admitted at 0 and then stopped.
    fn stopped() -> (LeaseDeadline, RunPermit) {
        let mut fuse = LeaseDeadline::default();
        fuse.admit(permit_until(100), 0).unwrap();
        let permit = fuse.stop().unwrap();
        (fuse, permit)
    }

    #[test]
    fn stale_session_cannot_admit() {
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
    fn stale_session_cannot_move_the_deadline() {
        let mut fuse = LeaseDeadline::default();
        fuse.admit(permit_of(3, 1_000), 0).unwrap();
        fuse.shorten(100, 7, 10).unwrap();
        assert!(fuse.extend(900, 3, 20, false).is_err());
        assert!(fuse.shorten(50, 3, 20).is_err());
        assert_eq!(fuse.deadline_ns(), 100);
    }

    #[test]
    fn returned_permit_follows_an_extension() {
        for drained_at in [None, Some(50), Some(150)] {
            let (mut fuse, permit) = stopped();
            fuse.extend(300, 1, 40, false).unwrap();
            if drained_at.is_some() {
                fuse.rest();
            }
            // After the permit's original deadline, but within the extension.
            fuse.admit(permit, 200).unwrap();
            assert!(fuse.is_open());
            assert_eq!(fuse.deadline_ns(), 300);
        }
    }

    #[test]
    fn returned_permit_follows_a_shortening() {
        for (life, extended) in [(1, None), (9, None), (9, Some(1))] {
            let (mut fuse, permit) = stopped();
            fuse.extend(300, 1, 10, false).unwrap();
            fuse.shorten(60, life, 20).unwrap();
            if let Some(earlier) = extended {
                // A delayed call, sent before the shortening.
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
    fn lease_gap_voids_a_returned_permit() {
        for drained in [false, true] {
            let (mut fuse, permit) = stopped();
            if drained {
                fuse.rest();
            }
            fuse.extend(300, 1, 100, false).unwrap();
            assert_eq!(fuse.admit(permit, 110), Err(GateRefused::TooLate(TooLate)));
        }
        // Any freeze also voids the permit.
        let (mut fuse, permit) = stopped();
        fuse.close();
        fuse.extend(300, 1, 50, false).unwrap();
        assert_eq!(fuse.admit(permit, 60), Err(GateRefused::TooLate(TooLate)));
    }

    #[test]
    fn permit_from_an_earlier_stop_is_void() {
        let (mut fuse, earlier) = stopped();
        fuse.admit(permit_until(100), 10).unwrap();
        let later = fuse.stop().unwrap();
        assert_eq!(fuse.admit(earlier, 20), Err(GateRefused::TooLate(TooLate)));
        fuse.admit(later, 20).unwrap();
    }

    #[test]
    fn storage_lease_counts_from_the_sending_of_the_probe() {
        let mut lease = LeaseDeadline::default();
        lease.admit(permit_until(100), 0).unwrap();
        lease.probed(10, 90);
        assert_eq!(lease.deadline_ns(), 10 + PERIOD_NS);
        lease.probed(5, 95);
        assert_eq!(lease.deadline_ns(), 10 + PERIOD_NS);
        lease.probed(PERIOD_NS, 10 + PERIOD_NS);
        assert!(lease.is_due(10 + PERIOD_NS), "the answer came too late");
    }

    #[test]
    fn only_an_expiry_is_undone_by_a_recent_probe() {
        let expired = || {
            let mut lease = LeaseDeadline::default();
            lease.admit(permit_until(100), 0).unwrap();
            lease.expire();
            lease
        };
        let mut lease = expired();
        assert!(!lease.is_open() && !lease.resume(200, 200 + PERIOD_NS / 2));
        assert!(lease.resume(200, 300) && lease.is_open());
        assert_eq!(lease.deadline_ns(), 200 + PERIOD_NS);
        let ends: [fn(&mut LeaseDeadline); 3] =
            [LeaseDeadline::close, LeaseDeadline::rest, |lease| {
                assert_eq!(lease.stop(), None)
            }];
        for end in ends {
            let mut lease = expired();
            end(&mut lease);
            assert!(!lease.resume(200, 300) && lease.probe_at_ns().is_none());
        }
        // A source that has stopped for a cutover may have reported quiet.
        let (mut lease, _permit) = stopped();
        lease.expire();
        assert!(!lease.resume(200, 300));
    }

    #[test]
    fn only_a_lease_in_use_becomes_due() {
        let (mut fuse, permit) = stopped();
        assert!(!fuse.is_due(99) && fuse.is_due(100), "draining");
        fuse.rest();
        assert!(!fuse.is_due(100));
        fuse.admit(permit, 50).unwrap();
        assert!(!fuse.is_due(99) && fuse.is_due(100), "open");
        // A late extension has no effect unless the guest may outlast its lease.
        fuse.extend(200, 1, 100, false).unwrap();
        assert!(fuse.is_due(100));
        fuse.extend(200, 1, 100, true).unwrap();
        assert!(!fuse.is_due(100));
    }
}
