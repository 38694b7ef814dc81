//! Starts or resumes the guest under a run permit, and announces it on the network.
//!
//! `clusterd` offers a permit once this node owns the VM and has claimed its disks. The monitor accepts it only if it
//! names this VM and this process (the *nonce*), has an unexpired lease, and carries the disks' fencing token, with no
//! newer token seen. A delayed permit therefore cannot start a VM that another node owns. The gate then starts the
//! vCPUs and enforces the lease deadline.

use std::sync::Arc;
use std::time::Duration;

use host_util::failpoint::{self, Tripped};
use storage_disk::disk::{Allocation, RekeyReason};

use super::Monitor;
use super::events::MonitorEvent;
use crate::clock;
use crate::gate::GateRefused;
use crate::hypervisor::{Disk, DiskState};
use crate::permit::{Expected, Offered, PermitRefused, RunPermit};
use crate::phase::{Event, InvalidTransition, Phase};

/// The delays before each network announcement. They repeat because frames may be lost, and a port forwards nothing
/// just after its link comes up.
const ANNOUNCED_AFTER: [Duration; 6] = [
    Duration::ZERO,
    Duration::from_millis(2),
    Duration::from_millis(50),
    Duration::from_millis(150),
    Duration::from_millis(250),
    Duration::from_millis(350),
];

#[derive(Debug, thiserror::Error)]
pub enum RunError {
    #[error(transparent)]
    Permit(#[from] PermitRefused),
    /// The current phase does not allow the guest to run.
    #[error(transparent)]
    NotNow(#[from] InvalidTransition),
    /// The lease expired in transit, or the permit comes from an earlier incarnation of `clusterd`.
    #[error(transparent)]
    Gate(#[from] GateRefused),
    /// A test injected a failure.
    #[error(transparent)]
    Tripped(#[from] Tripped),
}

impl Monitor {
    /// Starts, resumes or thaws the guest. Returns the start time (CLOCK_MONOTONIC ns).
    pub async fn run(&self, offered: &Offered) -> Result<u64, RunError> {
        let _operation = self.operation.lock().await;
        failpoint::reach("run.before").await?;
        // Wait only after *quiet*, when the disks are idle. A frozen VM's hypervisor may be blocked on its held disks.
        if matches!(self.lock().phase, Phase::Quiet { .. }) {
            self.machine.settled().await;
        }
        let permit_ns = clock::monotonic_ns();
        let (permit, was) = {
            let mut state = self.lock();
            let expected = Expected {
                vm: self.config.vm,
                nonce: self.nonce,
                highest_token: state.highest_token,
                disk_token: state.disk_token,
            };
            let made = RunPermit::new(offered, &expected, clock::boottime_ns());
            if offered.vm == expected.vm && offered.nonce == expected.nonce {
                state.highest_token = state.highest_token.max(offered.token);
            }
            let made = made?;
            state.phase.after(Event::Permitted)?;
            (made, state.phase)
        };
        for allocation in self.allocations() {
            allocation.maintain();
        }
        let log_index = permit.log_index();
        let running_ns = self.machine.gate().run(permit)?;
        {
            let mut state = self.lock();
            state.said_quiet = false;
            state.serving = None;
            state.disk_copies.clear();
            if let Some(migration) = &mut state.migration {
                migration.ran(was, permit_ns, running_ns);
            }
        }
        self.step(Event::Permitted)?;
        tracing::info!(%log_index, from = %was, "the guest is running");
        self.announce();
        self.check_disks();
        if self.machine.asked().is_some() {
            let events = self.events.clone();
            host_util::spawn(async move { drop(events.send(MonitorEvent::Guest).await) });
        }
        failpoint::reach("run.after").await?;
        Ok(running_ns)
    }

    /// Returns the allocation maps of the disks that are on NFS.
    pub(super) fn allocations(&self) -> Vec<Arc<Allocation>> {
        let disks = self.machine.current_disks();
        disks.iter().filter_map(|disk| disk.allocation()).collect()
    }

    /// Announces the VM's location while it runs here. Bridges need this after a migration, and after a pause that took
    /// the links down.
    pub(super) fn announce(&self) {
        let machine = self.machine.clone();
        host_util::spawn(async move {
            for pause in ANNOUNCED_AFTER {
                tokio::time::sleep(pause).await;
                if !machine.gate().is_open() || machine.gate().stands_still() {
                    return;
                }
                machine.announce().await;
            }
        });
    }

    /// Holds the disks if one needs a new token. That event is ignored while the VM is still incoming.
    ///
    /// The guest runs on under the node lease, unless the storage has rejected the token: another cluster may then have
    /// taken the VM over.
    pub(super) fn check_disks(&self) {
        let disks = self.machine.current_disks().into_iter();
        let rejections = disks.filter_map(|disk| match &disk.watch().borrow().state {
            DiskState::NeedsRekey { reason, .. } => {
                Some(matches!(reason, RekeyReason::Refused { .. }))
            }
            _ => None,
        });
        let Some(is_rejected) = rejections.max() else {
            return;
        };
        let is_expected = {
            let state = self.lock();
            state.replaced_token == Some(state.disk_token)
        };
        if is_rejected && !is_expected {
            self.freeze(Event::DiskRefused);
        } else {
            self.hold_for_rekey();
        }
    }

    pub(super) fn hold_for_rekey(&self) {
        if !self.machine.gate().await_token() {
            self.freeze(Event::DiskRefused);
        } else if let Err(error) = self.step(Event::DiskRefused) {
            tracing::error!(%error, "cannot record the need for a token in this phase");
        }
    }
}
