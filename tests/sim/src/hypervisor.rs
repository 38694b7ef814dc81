//! Models an external hypervisor that runs its guest without a permit, and the network frames that the guest then
//! sends. `guests/io.rs` models its disk writes.

use crate::invariants::frames;
use crate::mutants::Mutant;
use crate::world::World;

/// The reason why a guest runs without a permit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// A bug in the hypervisor.
    Fault,
    /// The hypervisor saw the migration stream fail after it had paused the guest.
    FailedStream,
    /// The hypervisor got `cont` during an incoming migration, which is now complete.
    EarlyCont,
}

/// Whether this monitor has an external hypervisor. Every fourth one does.
pub fn is_foreign(nonce: u64) -> bool {
    nonce.is_multiple_of(4)
}

impl World {
    /// Runs a guest that has just been paused.
    pub(crate) fn hypervisor_fails(&mut self, node: usize, nonce: u64) {
        self.sends_frame(node, nonce, Cause::Fault);
    }

    /// Handles a broken stream. After *quiet*, the monitor discards the rest and hides the failure from the hypervisor.
    pub(crate) fn hypervisor_loses_stream(&mut self, node: usize, nonce: u64) {
        let monitor = self.hosts[node].monitors.get(&nonce);
        let quiet = monitor.is_some_and(|monitor| monitor.said_quiet);
        if quiet && self.mutant == Some(Mutant::NoSwallow) {
            self.sends_frame(node, nonce, Cause::FailedStream);
        }
    }

    /// Handles a fully received VM that awaits its cutover.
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
        // The monitor enables the carrier before it sends `cont`.
        let wrong = if left_on || cause == Cause::EarlyCont {
            frames::on_the_network(self, node, monitor)
        } else {
            frames::kept_in(node, monitor, cause)
        };
        if let Some((invariant, what)) = wrong {
            self.violate(invariant, what);
        }
    }
}
