//! Implements `monitor-core`'s `Hypervisor` trait for the built-in VMM.

mod blank_disk;
mod memory;
pub mod platform;
mod post_copy;

use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use async_trait::async_trait;
use cluster_model::ids::Token;
use futures::future::join_all;
use host_util::lock::MutexExt;
use migration_core::tls::rdma::Devices;
use migration_core::{HostError, MemorySink, MemorySource, TransferTimes};
use monitor_core::hypervisor::{
    Disk, DrainError, GuestReport, HostUsage, Hypervisor, MachineEvent, WatchedDisk,
};
use monitor_core::monitor::{EventChannels, Monitor};
use storage_disk::disk::StorageRoutes;
use tokio::task::JoinSet;

use self::platform::Platform;
use crate::build_error::BuildError;
use crate::builtin::machine::Machine;
use crate::builtin::state::MachineState;
use crate::clock;
use crate::confine;
use crate::console::Console;
use crate::gate::Gate;
use crate::handles::Handles;
use crate::spec::{Measure, ValidatedSpec};
use crate::usage::usage;

/// Caps the downtime by which the guest's clocks advance. Real downtimes last milliseconds.
const DOWNTIME_MAX: Duration = Duration::from_secs(60);

/// The monitor's `Hypervisor` for the built-in VMM.
#[derive(Debug)]
struct KvmDriver {
    platform: Platform,
    /// The task that throttles the guest, if any.
    throttle: Mutex<JoinSet<()>>,
    /// The confinement of this process.
    measures: Vec<Measure>,
    rdma: Option<Devices>,
}

/// Builds the VM that `spec` describes, and starts its monitor. `measures` describe this process's confinement.
pub async fn start(
    spec: &ValidatedSpec,
    handles: Handles,
    measures: Vec<Measure>,
) -> Result<Arc<Monitor>, BuildError> {
    let events = EventChannels::default();
    let rdma = handles.rdma.clone();
    let (guest, lapsed) = (events.guest(), events.lapsed());
    let platform = platform::build(spec, handles, guest, lapsed).await?;
    host_util::spawn(watch_for_halt(Arc::downgrade(&platform.machine)));
    let driver = Arc::new(KvmDriver {
        platform,
        throttle: Mutex::default(),
        measures,
        rdma,
    });
    Ok(Monitor::start(spec.monitor_config(), driver, events)?)
}

/// The interval between checks for a permanently halted guest.
const HALT_EVERY: Duration = Duration::from_secs(1);

/// Reports a shutdown when all vCPUs have halted, which is how a kernel powers off without ACPI. Requires two checks in
/// a row, because a vCPU that is about to be started also looks halted.
async fn watch_for_halt(machine: Weak<Machine>) {
    let mut halted = false;
    loop {
        tokio::time::sleep(HALT_EVERY).await;
        let Some(machine) = machine.upgrade() else {
            return;
        };
        let was = std::mem::replace(&mut halted, machine.is_halted().await);
        if was && halted && machine.events().pending().is_none() {
            tracing::info!("all vCPUs have halted permanently");
            machine.events().tell(MachineEvent::ShutDown);
        }
    }
}

#[async_trait]
impl Hypervisor for KvmDriver {
    fn gate(&self) -> &Arc<Gate> {
        self.platform.machine.gate()
    }

    fn disks(&self) -> &[Arc<WatchedDisk>] {
        self.platform.machine.disks()
    }

    fn take_copies(&self) -> Vec<Arc<dyn Disk>> {
        std::mem::take(&mut *self.platform.copies.locked())
    }

    fn disk_files(&self) -> Option<&dyn monitor_core::hypervisor::DiskFiles> {
        Some(&self.platform.snapshots)
    }

    async fn open_snapshot(
        &self,
        disk: usize,
        path: &str,
        token: Token,
        routes: Option<&StorageRoutes>,
    ) -> Result<Arc<dyn Disk>, HostError> {
        self.platform
            .snapshots
            .open(disk, path, token, routes)
            .await
    }

    async fn disk_has_grown(&self, disk: usize) -> Result<(), HostError> {
        if let Some(block) = self.platform.blocks.get(disk) {
            block.has_grown();
        }
        Ok(())
    }

    fn console(&self) -> &Arc<Console> {
        &self.platform.console
    }

    async fn drain(&self, timeout: Duration) -> Result<(), DrainError> {
        self.platform.machine.drain(timeout).await
    }

    fn save(&self) -> Result<Vec<u8>, HostError> {
        Ok(self.platform.machine.save()?.to_bytes())
    }

    fn restore(&self, state: &[u8], passage: &TransferTimes) -> Result<(), HostError> {
        let state = MachineState::from_bytes(state)?;
        let away_ns = passage.elapsed_ns(state.saved_at_ns, clock::monotonic_ns());
        let away = Duration::from_nanos(away_ns).min(DOWNTIME_MAX);
        Ok(self.platform.machine.restore(&state, away)?)
    }

    fn asked(&self) -> Option<MachineEvent> {
        self.platform.machine.events().pending()
    }

    fn reset(&self) -> Result<(), HostError> {
        Ok(self.platform.reset()?)
    }

    fn source(&self) -> Arc<dyn MemorySource> {
        Arc::new(memory::OutgoingMemory::new(self.platform.machine.clone()))
    }

    fn sink(&self) -> Arc<dyn MemorySink> {
        let faults = self.platform.user_faults.clone();
        Arc::new(memory::IncomingMemory::new(
            self.platform.machine.clone(),
            faults,
        ))
    }

    fn slow_down(&self, percent: u8) {
        let mut throttle = self.throttle.locked();
        // Dropping the old set aborts its task.
        *throttle = JoinSet::new();
        if percent != 0 {
            let machine = self.platform.machine.clone();
            throttle.spawn(async move { machine.slow_down(percent).await });
        }
    }

    async fn announce(&self) {
        join_all(self.platform.nics.iter().map(|nic| async move {
            if let Err(error) = nic.announce().await {
                tracing::warn!(%error, "cannot announce the VM on the network");
            }
        }))
        .await;
    }

    fn guest_report(&self) -> Option<GuestReport> {
        let report = self.platform.selfcheck.as_ref()?.report();
        let last = report.last?;
        Some(GuestReport {
            steps: last.steps,
            flushed: last.flushed,
            memory_checks: last.memory_checks,
            disk_checks: last.disk_checks,
            errors: report.errors(),
            error: report.error().unwrap_or_default(),
            longest_gap_ns: last.gap_ever_ns,
            found_at_boot: report.found_at_boot().unwrap_or(0),
        })
    }

    fn usage(&self) -> HostUsage {
        usage(self.platform.memory_counts.as_ref())
    }

    fn rdma(&self) -> Option<&Devices> {
        self.rdma.as_ref()
    }

    fn measures(&self) -> Vec<Measure> {
        confine::current_measures(&self.measures)
    }
}
