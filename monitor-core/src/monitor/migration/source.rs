//! The source side: provides the driver's memory, pauses the VM for the cutover, makes the *quiet* promise and saves the state.
//!
//! The migration engine calls `pause`, `drain_disks`, `mark_quiet` and `save_device_state`, in that order. *Quiet*
//! promises that the guest is paused, its writes are durable, and it will not resume unless the Raft log aborts the
//! migration. The destination then takes over the disks. The promise therefore fails if a lease expiry or a re-key (a
//! new fencing token) has changed the phase since the pause.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use host_util::failpoint;
use migration_core::{
    CopyStage, CopyStatus, HostError, MachineSource, MemorySource, OwnStream, Region,
};
use tokio::sync::watch;

use super::super::{Monitor, blocking, wants_rekey};
use super::storage::StorageCopy;
use crate::hypervisor::{Disk, DiskState, WatchedDisk};
use crate::phase::{Event, InvalidTransition, Phase};

/// The timeout for draining the disks. A migration is not worth a longer downtime.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(8);

/// Returns the reason if a storage server is refusing a write that was already acknowledged to the guest.
fn stalled_acknowledged_write(disks: &[Arc<WatchedDisk>]) -> Option<String> {
    let mut states = disks.iter().map(|disk| disk.watch().borrow().state.clone());
    states.find_map(|state| match state {
        DiskState::Stalled {
            reason,
            unpromised: false,
        } => Some(reason),
        _ => None,
    })
}

/// Makes the disks hand refused writes back until this is dropped. Those requests migrate with the VM instead of
/// blocking the drain.
struct ReturnRefusedWrites<'a>(&'a [Arc<WatchedDisk>]);

impl ReturnRefusedWrites<'_> {
    fn new(disks: &[Arc<WatchedDisk>]) -> ReturnRefusedWrites<'_> {
        disks.iter().for_each(|disk| disk.give_back(true));
        ReturnRefusedWrites(disks)
    }
}

impl Drop for ReturnRefusedWrites<'_> {
    fn drop(&mut self) {
        self.0.iter().for_each(|disk| disk.give_back(false));
    }
}

/// One attempt's view of the VM. `M` is its pages, or `()` if the hypervisor sends those itself.
pub(super) struct Source<M> {
    monitor: Arc<Monitor>,
    memory: M,
    /// Whether this attempt is throttling the guest.
    slowed: AtomicBool,
    storage_copy: Option<Arc<StorageCopy>>,
}

impl<M> Source<M> {
    pub(super) fn new(
        monitor: Arc<Monitor>,
        memory: M,
        storage_copy: Option<Arc<StorageCopy>>,
    ) -> Self {
        let slowed = AtomicBool::new(false);
        Source {
            monitor,
            memory,
            slowed,
            storage_copy,
        }
    }

    /// Waits until all writes are durable on the VM's disks and on their copies.
    async fn drain_and_finish_copy(&self) -> Result<(), HostError> {
        self.monitor.machine.drain(DRAIN_TIMEOUT).await?;
        match &self.storage_copy {
            Some(storage_copy) => storage_copy.finish().await,
            None => Ok(()),
        }
    }

    /// Waits until something other than this attempt changes the phase from `Stopping`.
    async fn left_stopping(&self) -> InvalidTransition {
        let mut changes = self.monitor.watch();
        loop {
            let phase = self.monitor.lock().phase;
            if phase != Phase::Stopping {
                let event = Event::SaidQuiet;
                return InvalidTransition { phase, event };
            }
            // The monitor, and with it the sender, outlives this attempt.
            if changes.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }
}

impl<M> Drop for Source<M> {
    /// Ends throttling if the attempt is dropped early.
    fn drop(&mut self) {
        if *self.slowed.get_mut() {
            self.monitor.machine.slow_down(0);
        }
    }
}

impl MemorySource for Source<Arc<dyn MemorySource>> {
    fn regions(&self) -> Vec<Region> {
        self.memory.regions()
    }

    fn start_dirty_log(&self) -> Result<(), HostError> {
        self.memory.start_dirty_log()
    }

    fn harvest_dirty(&self, region: usize) -> Result<Vec<u64>, HostError> {
        if region == 0 {
            // The engine calls this on a blocking thread, so `block_on` is allowed.
            tokio::runtime::Handle::current().block_on(failpoint::reach("source.round"))?;
        }
        self.memory.harvest_dirty(region)
    }

    fn clear_dirty(&self, region: usize, first_page: u64, bits: &[u64]) -> Result<(), HostError> {
        self.memory.clear_dirty(region, first_page, bits)
    }

    fn read_pages(
        &self,
        region: usize,
        first_page: u64,
        buffer: &mut [u8],
    ) -> Result<(), HostError> {
        self.memory.read_pages(region, first_page, buffer)
    }

    fn stop_dirty_log(&self) -> Result<(), HostError> {
        self.memory.stop_dirty_log()
    }

    fn stream(&self) -> Option<Arc<dyn OwnStream>> {
        self.memory.stream()
    }
}

#[async_trait]
impl<M: Send + Sync + 'static> MachineSource for Source<M> {
    fn slow_down(&self, percent: u8) {
        self.slowed.store(percent != 0, Ordering::Relaxed);
        self.monitor.machine.slow_down(percent);
    }

    fn disks(&self) -> watch::Receiver<CopyStatus> {
        let whole = CopyStatus {
            stage: CopyStage::Whole,
            ..CopyStatus::default()
        };
        let none = || watch::Sender::new(whole).subscribe();
        self.storage_copy
            .as_ref()
            .map_or_else(none, |storage_copy| storage_copy.status())
    }

    async fn pause(&self) -> Result<u64, HostError> {
        let monitor = &self.monitor;
        let _operation = monitor.operation.lock().await;
        // Only this host can complete an acknowledged write, so the guest would stay paused for as long as the server
        // refuses it.
        if let Some(reason) = stalled_acknowledged_write(&monitor.machine.current_disks()) {
            return Err(format!(
                "the guest is waiting for storage, so it was not paused: {reason}"
            )
            .into());
        }
        monitor.step(Event::StopForCutover)?;
        let gate = monitor.machine.gate().clone();
        match blocking(move || gate.stop_vcpus()).await {
            Ok((Some(permit), stopped_ns)) => {
                monitor.lock().cutover_permit = Some(permit);
                Ok(stopped_ns)
            }
            // The caller abandons the cutover, which correctly leaves the VM frozen.
            Ok((None, _)) => Err("the lease expired while the VM was being paused".into()),
            Err(error) => Err(error.into()),
        }
    }

    async fn drain_disks(&self) -> Result<(), HostError> {
        let machine = &self.monitor.machine;
        let disks = machine.current_disks();
        let _return_refused = ReturnRefusedWrites::new(&disks);
        tokio::select! {
            biased;
            // A re-key and permit can resume the VM during the drain. The guest then uses its disks again.
            left = self.left_stopping() => return Err(left.into()),
            rested = self.drain_and_finish_copy() => rested?,
        }
        if !machine.gate().hold() {
            return Err("the VM is still running".into());
        }
        if machine
            .current_disks()
            .iter()
            .any(|disk| wants_rekey(&disk.watch().borrow().state))
        {
            return Err("a disk needs a new fencing token".into());
        }
        failpoint::reach("source.before_quiet").await?;
        Ok(())
    }

    fn mark_quiet(&self) -> Result<(), HostError> {
        let mut state = self.monitor.lock();
        state.phase = state.phase.after(Event::SaidQuiet)?;
        state.said_quiet = true;
        state.cutover_permit = None;
        drop(state);
        self.monitor.notify();
        tracing::info!("quiesced; the VM resumes here only if the cluster aborts the migration");
        Ok(())
    }

    async fn save_device_state(&self) -> Result<Vec<u8>, HostError> {
        failpoint::reach("source.after_quiet").await?;
        let monitor = self.monitor.clone();
        blocking(move || monitor.machine.save()).await
    }
}
