//! The source side: provides the driver's memory, pauses the VM for the cutover, makes the *quiet* promise and saves the state.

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

/// How long the disks may take to complete and commit: beyond it the blackout is worth less than the migration.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(8);

/// Why a disk's server does not take what the guest was told is written, if one does not.
fn refuses_promised(disks: &[Arc<WatchedDisk>]) -> Option<String> {
    let mut states = disks.iter().map(|disk| disk.watch().borrow().state.clone());
    states.find_map(|state| match state {
        DiskState::Stalled {
            reason,
            unpromised: false,
        } => Some(reason),
        _ => None,
    })
}

/// While it is there, a write that a server refuses does not hold up the drain: the machine takes the guest's request along.
struct TakenAlong<'a>(&'a [Arc<WatchedDisk>]);

impl TakenAlong<'_> {
    fn new(disks: &[Arc<WatchedDisk>]) -> TakenAlong<'_> {
        disks.iter().for_each(|disk| disk.give_back(true));
        TakenAlong(disks)
    }
}

impl Drop for TakenAlong<'_> {
    fn drop(&mut self) {
        self.0.iter().for_each(|disk| disk.give_back(false));
    }
}

/// One attempt's view of the VM. `M` is its pages, or `()` if the hypervisor sends those itself.
pub(super) struct Source<M> {
    monitor: Arc<Monitor>,
    memory: M,
    /// Whether it has slowed the guest down, and nobody has let it go again.
    slowed: AtomicBool,
    /// Disks that go along, where some do.
    along: Option<Arc<StorageCopy>>,
}

impl<M> Source<M> {
    pub(super) fn new(monitor: Arc<Monitor>, memory: M, along: Option<Arc<StorageCopy>>) -> Self {
        let slowed = AtomicBool::new(false);
        Source {
            monitor,
            memory,
            slowed,
            along,
        }
    }

    /// Everything written is on the machine's disks, and on those that go along.
    async fn rest_disks(&self) -> Result<(), HostError> {
        self.monitor.machine.drain(DRAIN_TIMEOUT).await?;
        match &self.along {
            Some(along) => along.finish().await,
            None => Ok(()),
        }
    }

    /// Waits until something else than the attempt has moved the machine on since it was stopped.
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
    /// An attempt that was dropped half way leaves no guest slow.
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
            // A blocking thread of the engine's: waiting on the runtime is allowed here.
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
        self.along
            .as_ref()
            .map_or_else(none, |along| along.status())
    }

    async fn pause(&self) -> Result<u64, HostError> {
        let monitor = &self.monitor;
        let _operation = monitor.operation.lock().await;
        // What was promised to the guest is written from here or nowhere, and as long as that is refused it stood still.
        if let Some(says) = refuses_promised(&monitor.machine.current_disks()) {
            return Err(
                format!("the guest is waiting for storage, so it was not paused: {says}").into(),
            );
        }
        monitor.step(Event::StopForCutover)?;
        let gate = monitor.machine.gate().clone();
        match blocking(move || gate.stop_vcpus()).await {
            Ok((Some(permit), stopped_ns)) => {
                monitor.lock().cutover_permit = Some(permit);
                Ok(stopped_ns)
            }
            // The caller gives the cutover up, and that leaves the machine frozen, as it should be.
            Ok((None, _)) => Err("the lease expired while the VM was being paused".into()),
            Err(error) => Err(error.into()),
        }
    }

    async fn drain_disks(&self) -> Result<(), HostError> {
        let machine = &self.monitor.machine;
        let disks = machine.current_disks();
        let _taken_along = TakenAlong::new(&disks);
        tokio::select! {
            biased;
            // A re-key lets the machine go on while its disks drain: they are the guest's again.
            left = self.left_stopping() => return Err(left.into()),
            rested = self.rest_disks() => rested?,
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
