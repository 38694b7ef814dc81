//! A hypervisor that is not ours: when it lets its guest run without a permit, and what becomes of the frame that the guest
//! sends then. What it writes is with the other writes, in `machines.rs`.

use crate::invariants::frames;
use crate::mutants::Mutant;
use crate::world::World;

/// Why a guest runs without a permit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// By a fault of its hypervisor's own.
    Fault,
    /// Its hypervisor saw the stream fail that it had stopped it for.
    FailedStream,
    /// Its hypervisor was told `cont` while it received, and has all now.
    EarlyCont,
}

/// Whether the monitor with that nonce has such a hypervisor: every fourth has.
pub fn is_foreign(nonce: u64) -> bool {
    nonce.is_multiple_of(4)
}

impl World {
    /// It lets a guest run that has just been stopped.
    pub(crate) fn hypervisor_fails(&mut self, node: usize, nonce: u64) {
        self.sends_frame(node, nonce, Cause::Fault);
    }

    /// The stream has broken. After *quiet* the monitor swallows the rest, and the hypervisor does not learn of it.
    pub(crate) fn hypervisor_loses_stream(&mut self, node: usize, nonce: u64) {
        let monitor = self.hosts[node].monitors.get(&nonce);
        let quiet = monitor.is_some_and(|monitor| monitor.said_quiet);
        if quiet && self.mutant == Some(Mutant::NoSwallow) {
            self.sends_frame(node, nonce, Cause::FailedStream);
        }
    }

    /// All of the machine has arrived, and waits for the cutover.
    pub(crate) fn hypervisor_has_received(&mut self, node: usize, nonce: u64) {
        let cause = match self.mutant {
            Some(Mutant::ContBeforeCompleted) => Cause::EarlyCont,
            _ => Cause::Fault,
        };
        self.sends_frame(node, nonce, cause);
    }

    fn sends_frame(&mut self, node: usize, nonce: u64, cause: Cause) {
        let monitor = self.hosts[node].monitors.get(&nonce);
        let Some(monitor) = monitor.filter(|_| is_foreign(nonce)) else {
            return;
        };
        let left_on = monitor.said_quiet && self.mutant == Some(Mutant::CarrierLeftOn);
        // Whoever says `cont` has switched the carrier on for it.
        let wrong = match left_on || cause == Cause::EarlyCont {
            true => frames::on_the_network(self, node, monitor),
            false => frames::kept_in(node, monitor, cause),
        };
        if let Some((invariant, what)) = wrong {
            self.violate(invariant, what);
        }
    }
}
