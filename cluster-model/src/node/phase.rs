//! Defines the phases of a monitor, the process that runs one VM. Only a run permit leads to RUNNING.
//!
//! *Quiet* is a migration source's promise that its guest is paused and its disks are flushed. A *re-key* switches the
//! disks to a new fencing token.
//!
//! ```text
//!            permit              lease lapsed, memory cut off
//!   READY ────────────► RUNNING ─────────────► FROZEN ── permit ──► RUNNING
//!                       ▲  │  │  disk refused
//!   INCOMING            │  │  └──────────────► REFUSED ── re-key, permit ──► RUNNING
//!     │ arrived         │  │ stopping for the cutover
//!     ▼                 │  ▼
//!   COMPLETE ── permit ─┤ STOPPING ── said quiet ──► QUIET ── re-key, permit ──► RUNNING
//!                       │  │ given up
//!                       │  ▼
//!              permit   └ FROZEN
//! ```
//!
//! A shutdown leads to STOPPED, but is refused in QUIET, INCOMING, COMPLETE and FAILED. A failure leads to FAILED, except
//! from STOPPED.
//!
//! A lease that expires during STOPPING leads to FROZEN, because draining disks are still being written. QUIET is
//! binding: lease expiry, a lease extension or a permit without a re-key does not leave it. Both phases retain a
//! shutdown or reset that the guest requested just before it was paused ([`GuestEnd`]).
//!
//! The monitors of `vmm` and of the simulation share this table.

use crate::node::agent::MonitorPhase;

/// A monitor's lifecycle state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Phase {
    /// Built, waiting for its first permit.
    Ready,
    /// The guest runs.
    Running,
    /// The lease ran out: vCPUs stopped, I/O held.
    Frozen,
    /// A disk needs a new fencing token. The vCPUs may still run, unless the storage has rejected the old one.
    Refused {
        /// The disks have the new token, so a permit may follow.
        rekeyed: bool,
    },
    /// Source of a migration: vCPUs stopped, disks draining; nothing is promised yet.
    Stopping,
    /// Source of a migration, stopped for the cutover by its own promise.
    Quiet {
        /// The migration was aborted and the disks have a new token, so a permit may follow.
        rekeyed: bool,
    },
    /// Destination of a migration: memory is arriving.
    Incoming,
    /// Destination: all arrived and verified.
    Complete,
    /// The VM was stopped or shut itself down; disks are flushed.
    Stopped,
    /// The guest or the monitor failed.
    Failed,
}

/// An input to [`Phase::after`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Event {
    /// A valid permit.
    Permitted,
    /// The deadline passed.
    LeaseLapsed,
    /// The post-copy source is unreachable.
    MemoryCutOff,
    /// A disk needs a re-key.
    DiskRefused,
    /// All disks have taken up a fresh token.
    Rekeyed,
    /// The vCPUs are being stopped for the cutover.
    StopForCutover,
    /// The promise is given: *quiet* is about to be sent.
    SaidQuiet,
    /// The cutover was given up before *quiet*.
    GaveUp,
    /// The memory and the devices' state are here and verified.
    Arrived,
    /// The guest ended, or was stopped.
    ShutDown,
    Failed,
}

/// The point at which a guest's shutdown, reset or failure takes effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GuestEnd {
    /// Immediately, in this monitor.
    Now,
    /// On the side that resumes the guest. Neither side may end the VM until the cutover is decided.
    WhereItRunsNext,
    /// The VM has already ended.
    Over,
}

/// An event that is not allowed in the monitor's current phase.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{event} is not possible while the VM is {phase}")]
pub struct InvalidTransition {
    pub phase: Phase,
    pub event: Event,
}

impl Phase {
    /// The phase after `event`.
    pub fn after(self, event: Event) -> Result<Phase, InvalidTransition> {
        use Phase::{
            Complete, Failed, Frozen, Incoming, Quiet, Ready, Refused, Running, Stopped, Stopping,
        };
        let refused = Err(InvalidTransition { phase: self, event });
        match event {
            Event::Permitted => match self {
                Ready | Frozen | Complete | Running => Ok(Running),
                Refused { rekeyed: true } | Quiet { rekeyed: true } => Ok(Running),
                Refused { rekeyed: false } | Quiet { rekeyed: false } => refused,
                Stopping | Incoming | Stopped | Failed => refused,
            },
            Event::LeaseLapsed => match self {
                Running | Stopping => Ok(Frozen),
                Ready
                | Frozen
                | Refused { .. }
                | Quiet { .. }
                | Incoming
                | Complete
                | Stopped
                | Failed => Ok(self),
            },
            Event::MemoryCutOff => match self {
                Running => Ok(Frozen),
                Ready
                | Frozen
                | Refused { .. }
                | Stopping
                | Quiet { .. }
                | Incoming
                | Complete
                | Stopped
                | Failed => Ok(self),
            },
            Event::DiskRefused => match self {
                Running | Frozen | Ready | Stopping | Refused { .. } => {
                    Ok(Refused { rekeyed: false })
                }
                Quiet { .. } => Ok(Quiet { rekeyed: false }),
                // A destination does not own its disks yet, so their refusals count only once it runs.
                Incoming | Complete | Stopped | Failed => Ok(self),
            },
            Event::Rekeyed => match self {
                Ready | Frozen | Incoming | Complete => Ok(self),
                Refused { .. } => Ok(Refused { rekeyed: true }),
                Quiet { .. } => Ok(Quiet { rekeyed: true }),
                Running | Stopping | Stopped | Failed => refused,
            },
            Event::StopForCutover => match self {
                Running => Ok(Stopping),
                Ready
                | Frozen
                | Refused { .. }
                | Stopping
                | Quiet { .. }
                | Incoming
                | Complete
                | Stopped
                | Failed => refused,
            },
            Event::SaidQuiet => match self {
                // In any other phase, especially after a re-key, the guest may have resumed since the pause.
                Stopping => Ok(Quiet { rekeyed: false }),
                Ready
                | Running
                | Frozen
                | Refused { .. }
                | Quiet { .. }
                | Incoming
                | Complete
                | Stopped
                | Failed => refused,
            },
            Event::GaveUp => match self {
                Stopping => Ok(Frozen),
                Ready
                | Running
                | Frozen
                | Refused { .. }
                | Quiet { .. }
                | Incoming
                | Complete
                | Stopped
                | Failed => Ok(self),
            },
            Event::Arrived => match self {
                Incoming => Ok(Complete),
                Ready
                | Running
                | Frozen
                | Refused { .. }
                | Stopping
                | Quiet { .. }
                | Complete
                | Stopped
                | Failed => refused,
            },
            Event::ShutDown => match self {
                Ready | Running | Frozen | Stopping | Refused { .. } | Stopped => Ok(Stopped),
                // A quiet source and a destination that never ran have no right to flush.
                Quiet { .. } | Incoming | Complete | Failed => refused,
            },
            Event::Failed => match self {
                Stopped => Ok(Stopped),
                Ready
                | Running
                | Frozen
                | Refused { .. }
                | Stopping
                | Quiet { .. }
                | Incoming
                | Complete
                | Failed => Ok(Failed),
            },
        }
    }

    /// Returns when a guest's shutdown, reset or failure takes effect in this phase.
    pub fn guest_end(self) -> GuestEnd {
        match self {
            Phase::Stopping | Phase::Quiet { .. } => GuestEnd::WhereItRunsNext,
            Phase::Ready
            | Phase::Running
            | Phase::Frozen
            | Phase::Refused { .. }
            | Phase::Incoming
            | Phase::Complete => GuestEnd::Now,
            Phase::Stopped | Phase::Failed => GuestEnd::Over,
        }
    }

    /// Returns whether the vCPUs may run.
    pub fn is_running(self) -> bool {
        self == Phase::Running
    }

    /// Returns the phase as reported to the node agent.
    pub fn seen(self) -> MonitorPhase {
        match self {
            Phase::Ready => MonitorPhase::Ready,
            // A stopping source has promised nothing, and resumes if the cutover is abandoned.
            Phase::Running | Phase::Stopping => MonitorPhase::Running,
            Phase::Frozen => MonitorPhase::Frozen,
            Phase::Refused { .. } => MonitorPhase::Refused,
            Phase::Quiet { .. } => MonitorPhase::Quiet,
            Phase::Incoming => MonitorPhase::Incoming,
            Phase::Complete => MonitorPhase::Complete,
            Phase::Stopped => MonitorPhase::Stopped,
            Phase::Failed => MonitorPhase::Failed,
        }
    }
}

impl std::fmt::Display for Phase {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Phase::Ready => "ready",
            Phase::Running => "running",
            Phase::Frozen => "frozen",
            Phase::Refused { rekeyed: false } => "fenced off by its storage",
            Phase::Refused { rekeyed: true } => "re-keyed",
            Phase::Stopping => "pausing for its cutover",
            Phase::Quiet { rekeyed: false } => "quiet",
            Phase::Quiet { rekeyed: true } => "quiet and re-keyed",
            Phase::Incoming => "incoming",
            Phase::Complete => "complete",
            Phase::Stopped => "stopped",
            Phase::Failed => "failed",
        })
    }
}

impl std::fmt::Display for Event {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Event::Permitted => "running",
            Event::LeaseLapsed => "a lease expiry",
            Event::MemoryCutOff => "pausing for missing memory",
            Event::DiskRefused => "a rejection by the storage",
            Event::Rekeyed => "a re-key",
            Event::StopForCutover => "pausing for a cutover",
            Event::SaidQuiet => "reporting quiet",
            Event::GaveUp => "abandoning a cutover",
            Event::Arrived => "completing an incoming migration",
            Event::ShutDown => "stopping",
            Event::Failed => "a failure",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PHASES: [Phase; 12] = [
        Phase::Ready,
        Phase::Running,
        Phase::Frozen,
        Phase::Refused { rekeyed: false },
        Phase::Refused { rekeyed: true },
        Phase::Stopping,
        Phase::Quiet { rekeyed: false },
        Phase::Quiet { rekeyed: true },
        Phase::Incoming,
        Phase::Complete,
        Phase::Stopped,
        Phase::Failed,
    ];

    const EVENTS: [Event; 11] = [
        Event::Permitted,
        Event::LeaseLapsed,
        Event::MemoryCutOff,
        Event::DiskRefused,
        Event::Rekeyed,
        Event::StopForCutover,
        Event::SaidQuiet,
        Event::GaveUp,
        Event::Arrived,
        Event::ShutDown,
        Event::Failed,
    ];

    #[test]
    fn transitions_match_the_diagram() {
        use Phase::{
            Complete, Failed, Frozen, Incoming, Quiet, Ready, Refused, Running, Stopped, Stopping,
        };
        let table = [
            (Ready, Event::Permitted, Running),
            (Running, Event::LeaseLapsed, Frozen),
            (Frozen, Event::Permitted, Running),
            (Running, Event::MemoryCutOff, Frozen),
            (Running, Event::DiskRefused, Refused { rekeyed: false }),
            (Frozen, Event::DiskRefused, Refused { rekeyed: false }),
            (
                Refused { rekeyed: false },
                Event::Rekeyed,
                Refused { rekeyed: true },
            ),
            (
                Refused { rekeyed: true },
                Event::DiskRefused,
                Refused { rekeyed: false },
            ),
            (Refused { rekeyed: true }, Event::Permitted, Running),
            (Running, Event::StopForCutover, Stopping),
            (Stopping, Event::SaidQuiet, Quiet { rekeyed: false }),
            (Stopping, Event::GaveUp, Frozen),
            (Stopping, Event::LeaseLapsed, Frozen),
            (Stopping, Event::DiskRefused, Refused { rekeyed: false }),
            (
                Quiet { rekeyed: false },
                Event::Rekeyed,
                Quiet { rekeyed: true },
            ),
            (Quiet { rekeyed: true }, Event::Permitted, Running),
            (Incoming, Event::Arrived, Complete),
            (Complete, Event::Permitted, Running),
            (Frozen, Event::ShutDown, Stopped),
            (Incoming, Event::Failed, Failed),
        ];
        for (phase, event, next) in table {
            assert_eq!(phase.after(event), Ok(next), "{phase} after {event}");
        }
    }

    #[test]
    fn only_a_permit_leads_to_running() {
        for phase in PHASES {
            for event in EVENTS {
                if phase.after(event) == Ok(Phase::Running) && phase != Phase::Running {
                    assert_eq!(event, Event::Permitted, "{phase}");
                }
            }
        }
    }

    #[test]
    fn quiet_needs_a_rekey_and_a_permit_to_run() {
        // Every sequence of three events from QUIET: one that runs has a re-key before its permit.
        for first in EVENTS {
            for second in EVENTS {
                for third in EVENTS {
                    let mut phase = Phase::Quiet { rekeyed: false };
                    let mut rekeyed = false;
                    for event in [first, second, third] {
                        if let Ok(next) = phase.after(event) {
                            phase = next;
                        }
                        rekeyed |= event == Event::Rekeyed;
                        assert!(
                            phase != Phase::Running || rekeyed,
                            "{first}, {second}, {third}"
                        );
                    }
                }
            }
        }
    }

    #[test]
    fn only_stopping_leads_to_quiet() {
        for phase in PHASES {
            let quiet = phase.after(Event::SaidQuiet);
            assert_eq!(quiet.is_ok(), phase == Phase::Stopping, "{phase}");
        }
        // And one that left that phase comes back to it by running first.
        for phase in PHASES {
            for event in EVENTS {
                if phase != Phase::Stopping && phase.after(event) == Ok(Phase::Stopping) {
                    assert_eq!((phase, event), (Phase::Running, Event::StopForCutover));
                }
            }
        }
    }

    #[test]
    fn guest_end_is_deferred_during_a_cutover() {
        for phase in PHASES {
            let expected = match phase {
                Phase::Stopping | Phase::Quiet { .. } => GuestEnd::WhereItRunsNext,
                Phase::Stopped | Phase::Failed => GuestEnd::Over,
                _ => GuestEnd::Now,
            };
            assert_eq!(phase.guest_end(), expected, "{phase}");
            // From these phases, only a permit leads to RUNNING, and nothing leads to READY.
            if expected == GuestEnd::WhereItRunsNext {
                for event in EVENTS {
                    let next = phase.after(event).unwrap_or(phase);
                    assert!(
                        next != Phase::Running || event == Event::Permitted,
                        "{event}"
                    );
                    assert_ne!(next, Phase::Ready, "{event}");
                }
            }
        }
    }

    #[test]
    fn stopped_and_failed_are_final() {
        for phase in [Phase::Stopped, Phase::Failed] {
            for event in EVENTS {
                let next = phase.after(event).unwrap_or(phase);
                assert_eq!(next, phase, "{event}");
            }
        }
    }
}
