//! Checks that under any lasting fault of one host or path, the guest flushes writes again within a minute.

use rand::RngExt;

use crate::world::{Event, S, World};

/// The limit on the recovery.
const RECOVERY: u64 = 60 * S;
/// The last part of that time, in which the guest must flush a write.
const WINDOW: u64 = 5 * S;

/// A fault of the VM's host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LastingFault {
    /// It loses either direction of the cluster network, or its storage network.
    Links {
        out: bool,
        into: bool,
        storage: bool,
    },
    SuspendedDaemon,
    HungReplica,
}

/// An event of the scenario.
#[derive(Clone, Copy, Debug)]
pub enum LastingStep {
    Begin(LastingFault),
    Count,
    /// With the number of writes that were flushed at the count.
    Check(u64),
}

impl World {
    pub(super) fn begin_lasting(&mut self, fault: LastingFault) {
        let at = self.now + self.rng.random_range(10 * S..12 * S);
        self.at(at, Event::Lasting(LastingStep::Begin(fault)));
        self.end_at = at + RECOVERY + 30 * S;
    }

    pub(crate) fn lasting_step(&mut self, step: LastingStep) {
        let flushed: u64 = self.truth.witness.values().sum();
        match step {
            LastingStep::Begin(fault) => self.inject_lasting(fault),
            LastingStep::Count => self.at(
                self.now + WINDOW,
                Event::Lasting(LastingStep::Check(flushed)),
            ),
            LastingStep::Check(before) if flushed > before => {}
            LastingStep::Check(_) => self.violate(
                "service returns",
                format!("the guest has flushed no write after number {flushed}"),
            ),
        }
    }

    fn inject_lasting(&mut self, fault: LastingFault) {
        let runs_on = self.executing().next().map(|(node, _)| node);
        let (node, lasts) = (runs_on.expect("the guest runs"), RECOVERY + S);
        match fault {
            LastingFault::Links { out, into, storage } => {
                self.cut("lastingly", node, out, into, storage, lasts)
            }
            LastingFault::SuspendedDaemon => self.hosts[node].paused_until = self.now + lasts,
            LastingFault::HungReplica => self.hosts[node].hangs_until = self.now + lasts,
        }
        self.at(
            self.now + RECOVERY - WINDOW,
            Event::Lasting(LastingStep::Count),
        );
    }
}
