//! Validates a run permit inside the monitor. A guest runs only with a permit, and each permit is used once.
//!
//! A [`RunPermit`] has private fields and one constructor, which compares the request from the control socket with
//! the monitor's own state. It is not `Clone`, and [`super::LeaseDeadline::admit`] consumes it.

use crate::ids::{LogIndex, Token, VmId};

/// The unvalidated fields of a [`crate::node::permit::RunPermit`], as sent by `clusterd`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Offered {
    pub vm: VmId,
    /// The fencing token, which increases with every change of ownership.
    pub token: Token,
    /// The log entry that authorizes the permit.
    pub log_index: LogIndex,
    /// The lease deadline, on the host's `CLOCK_BOOTTIME`.
    pub deadline_ns: u64,
    /// Identifies the monitor process that may use the permit.
    pub nonce: u64,
    /// Identifies the issuing run of `clusterd` by the log index of its registration.
    pub session: u64,
}

/// The monitor's own state, which a permit must match.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Expected {
    pub vm: VmId,
    /// A random number chosen when this monitor started.
    pub nonce: u64,
    /// The highest token that any call has shown this monitor.
    pub highest_token: Token,
    /// The token that the VM's disks use for I/O.
    pub disk_token: Token,
}

/// The right to let the guest run, once, under one token and until one deadline.
#[derive(Debug, PartialEq, Eq)]
pub struct RunPermit {
    log_index: LogIndex,
    pub(super) deadline_ns: u64,
    pub(super) session: u64,
    /// The number of the stop that returned this permit for reuse; `None` for a fresh permit.
    pub(super) stop: Option<u64>,
}

/// The reason that a monitor refuses a permit.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PermitRefused {
    #[error("the permit is for {permit}, but this monitor runs {here}")]
    OtherMachine { permit: VmId, here: VmId },
    /// The permit is for another monitor process of the same VM.
    #[error("the permit has another monitor's nonce; get this monitor's nonce with Describe")]
    OtherMonitor,
    /// A newer token has been seen.
    #[error(
        "the permit is for {permit}, but this monitor has seen the newer fencing token {highest}"
    )]
    OlderToken { permit: Token, highest: Token },
    /// The disks have not been switched to the permit's token.
    #[error("the permit is for {permit}, but the disks use {disks}; re-key first")]
    NotRekeyed { permit: Token, disks: Token },
    /// The permit's lease has expired.
    #[error("the permit's lease expired {late_ns} ns ago; renew it first")]
    DeadlinePassed { late_ns: u64 },
}

impl RunPermit {
    /// Validates a permit received on the control socket.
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

    /// The log entry that authorizes the permit.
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
    fn matching_permit_is_accepted() {
        let accepted = RunPermit::new(&permit(), &EXPECTED, 999).unwrap();
        assert_eq!(
            (accepted.log_index(), accepted.deadline_ns, accepted.session),
            (LogIndex(40), 1_000, 3)
        );
    }

    #[test]
    fn permit_for_another_vm_is_refused() {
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
    fn newer_token_voids_the_permit() {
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
    fn permit_must_match_the_disk_token() {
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
