//! Validates a run permit inside the monitor. A guest runs only with a permit, and each permit is used once.
//!
//! A [`RunPermit`] has private fields and one constructor, which compares the request from the control socket with
//! the monitor's own state. It is not `Clone`, and [`super::LeaseDeadline::admit`] consumes it.

use crate::ids::{LogIndex, Token, VmId};

/// What `clusterd` sends of the permit that it has ([`crate::node::permit::RunPermit`]).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Offered {
    /// For which machine.
    pub vm: VmId,
    /// Under which token.
    pub token: Token,
    /// The log entry it rests on.
    pub log_index: LogIndex,
    /// Until when, ns on the host's clock that never stops.
    pub deadline_ns: u64,
    /// For which monitor.
    pub nonce: u64,
    /// Which life of `clusterd` made it, by the entry that it registered by.
    pub session: u64,
}

/// What a permit must agree with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Expected {
    /// This monitor's machine.
    pub vm: VmId,
    /// Drawn when this monitor started.
    pub nonce: u64,
    /// The highest token that any call has shown this monitor.
    pub highest_token: Token,
    /// The token that this machine's disks are under.
    pub disk_token: Token,
}

/// The right to let the guest run, once, under one token and until one deadline.
#[derive(Debug, PartialEq, Eq)]
pub struct RunPermit {
    log_index: LogIndex,
    pub(super) deadline_ns: u64,
    pub(super) session: u64,
    /// It let the guest run before, and came back when that was stopped for the so-many-th time.
    pub(super) stop: Option<u64>,
}

/// Why a permit was refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PermitRefused {
    /// It is for another machine.
    #[error("the permit is for {permit}, but this monitor runs {here}")]
    OtherMachine {
        /// Whose it is.
        permit: VmId,
        /// This monitor's.
        here: VmId,
    },
    /// It is for another life of this machine's monitor.
    #[error("the permit has another monitor's nonce; get this monitor's nonce with Describe")]
    OtherMonitor,
    /// A newer token has been seen.
    #[error(
        "the permit is for {permit}, but this monitor has seen the newer fencing token {highest}"
    )]
    OlderToken {
        /// The permit's token.
        permit: Token,
        /// The highest seen.
        highest: Token,
    },
    /// The disks are not under its token yet.
    #[error("the permit is for {permit}, but the disks use {disks}; re-key first")]
    NotRekeyed {
        /// The permit's token.
        permit: Token,
        /// The disks' token.
        disks: Token,
    },
    /// Its lease has run out already.
    #[error("the permit's lease expired {late_ns} ns ago; renew it first")]
    DeadlinePassed {
        /// By how much.
        late_ns: u64,
    },
}

impl RunPermit {
    /// Makes a permit of what came from the control socket, at `now_ns`.
    ///
    /// # Errors
    /// See [`PermitRefused`].
    pub fn new(
        offered: &Offered,
        expected: &Expected,
        now_ns: u64,
    ) -> Result<RunPermit, PermitRefused> {
        let Offered {
            vm,
            token,
            log_index,
            deadline_ns,
            nonce,
            session,
        } = *offered;
        if vm != expected.vm {
            return Err(PermitRefused::OtherMachine {
                permit: vm,
                here: expected.vm,
            });
        }
        if nonce != expected.nonce {
            return Err(PermitRefused::OtherMonitor);
        }
        if token < expected.highest_token {
            return Err(PermitRefused::OlderToken {
                permit: token,
                highest: expected.highest_token,
            });
        }
        if token != expected.disk_token {
            return Err(PermitRefused::NotRekeyed {
                permit: token,
                disks: expected.disk_token,
            });
        }
        if now_ns >= deadline_ns {
            return Err(PermitRefused::DeadlinePassed {
                late_ns: now_ns - deadline_ns,
            });
        }
        Ok(RunPermit {
            log_index,
            deadline_ns,
            session,
            stop: None,
        })
    }

    /// The log entry it rests on.
    pub fn log_index(&self) -> LogIndex {
        self.log_index
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const EXPECTED: Expected = Expected {
        vm: VmId(7),
        nonce: 99,
        highest_token: Token(12),
        disk_token: Token(12),
    };

    fn permit() -> Offered {
        Offered {
            vm: VmId(7),
            token: Token(12),
            log_index: LogIndex(40),
            deadline_ns: 1_000,
            nonce: 99,
            session: 3,
        }
    }

    #[test]
    fn a_permit_that_agrees_is_accepted() {
        let accepted = RunPermit::new(&permit(), &EXPECTED, 999).unwrap();
        assert_eq!(
            (accepted.log_index(), accepted.deadline_ns, accepted.session),
            (LogIndex(40), 1_000, 3)
        );
    }

    #[test]
    fn a_permit_for_another_machine_is_refused() {
        let wrong = Offered {
            vm: VmId(8),
            ..permit()
        };
        let refused = PermitRefused::OtherMachine {
            permit: VmId(8),
            here: VmId(7),
        };
        assert_eq!(RunPermit::new(&wrong, &EXPECTED, 0), Err(refused));
    }

    #[test]
    fn a_permit_for_another_monitor_is_refused() {
        let wrong = Offered {
            nonce: 98,
            ..permit()
        };
        assert_eq!(
            RunPermit::new(&wrong, &EXPECTED, 0),
            Err(PermitRefused::OtherMonitor)
        );
    }

    #[test]
    fn a_permit_with_an_older_token_is_refused() {
        let wrong = Offered {
            token: Token(11),
            ..permit()
        };
        let refused = PermitRefused::OlderToken {
            permit: Token(11),
            highest: Token(12),
        };
        assert_eq!(RunPermit::new(&wrong, &EXPECTED, 0), Err(refused));
    }

    #[test]
    fn a_permit_for_the_disks_token_is_refused_once_a_newer_token_was_seen() {
        let expected = Expected {
            highest_token: Token(13),
            ..EXPECTED
        };
        let refused = PermitRefused::OlderToken {
            permit: Token(12),
            highest: Token(13),
        };
        assert_eq!(RunPermit::new(&permit(), &expected, 0), Err(refused));
    }

    #[test]
    fn a_permit_whose_token_the_disks_do_not_bear_is_refused() {
        let wrong = Offered {
            token: Token(13),
            ..permit()
        };
        let refused = PermitRefused::NotRekeyed {
            permit: Token(13),
            disks: Token(12),
        };
        assert_eq!(RunPermit::new(&wrong, &EXPECTED, 0), Err(refused));
    }

    #[test]
    fn a_permit_past_its_deadline_is_refused() {
        for (now, late_ns) in [(1_000, 0), (1_500, 500)] {
            assert_eq!(
                RunPermit::new(&permit(), &EXPECTED, now),
                Err(PermitRefused::DeadlinePassed { late_ns })
            );
        }
    }
}
