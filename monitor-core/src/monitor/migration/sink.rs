//! The destination side: receives memory into the driver and loads the device state.
//!
//! The migration engine calls [`Sink`]. Loading the state moves the monitor to the phase *complete*, in which
//! `clusterd` may propose the cutover: the Raft entry that transfers ownership. The guest stays paused until a run
//! permit follows.

use std::sync::Arc;

use async_trait::async_trait;
use host_util::failpoint;
use migration_core::{
    DiskStreams, HostError, MachineSink, MemorySink, PostCopyPages, Region, TransferTimes,
};

use super::super::{Monitor, blocking};
use crate::phase::Event;

/// The incoming VM. `M` is its pages, or `()` if the hypervisor receives those itself.
pub(super) struct Sink<M> {
    monitor: Arc<Monitor>,
    memory: M,
    disks: Option<DiskStreams>,
}

impl<M> Sink<M> {
    pub(super) fn new(monitor: Arc<Monitor>, memory: M, disks: Option<DiskStreams>) -> Self {
        Sink {
            monitor,
            memory,
            disks,
        }
    }
}

impl MemorySink for Sink<Arc<dyn MemorySink>> {
    fn regions(&self) -> Vec<Region> {
        self.memory.regions()
    }

    fn late_pages(&self) -> Option<Arc<dyn PostCopyPages>> {
        self.memory.late_pages()
    }

    fn write_pages(&self, region: usize, first_page: u64, data: &[u8]) -> Result<(), HostError> {
        self.memory.write_pages(region, first_page, data)
    }

    fn arrived_pages(
        &self,
        region: usize,
        first_page: u64,
        buffer: &mut [u8],
    ) -> Result<(), HostError> {
        self.memory.arrived_pages(region, first_page, buffer)
    }

    fn zero_pages(&self, region: usize, first_page: u64, count: u64) -> Result<(), HostError> {
        self.memory.zero_pages(region, first_page, count)
    }

    fn takes_stream(&self) -> bool {
        self.memory.takes_stream()
    }

    fn take_stream(&self, bytes: &[u8]) -> Result<(), HostError> {
        self.memory.take_stream(bytes)
    }

    fn round_arrived(&self, round: u32) -> Result<(), HostError> {
        self.memory.round_arrived(round)?;
        // The engine calls this on a blocking thread, so `block_on` is allowed.
        Ok(tokio::runtime::Handle::current().block_on(failpoint::reach("sink.round"))?)
    }
}

#[async_trait]
impl<M: Send + Sync + 'static> MachineSink for Sink<M> {
    fn disks(&self) -> Option<DiskStreams> {
        self.disks.clone()
    }

    async fn load_device_state(
        &self,
        state: Vec<u8>,
        passage: TransferTimes,
    ) -> Result<(), HostError> {
        failpoint::reach("sink.before_complete").await?;
        // The source has finished any disk copy. From now on, only the VM may write to the disks.
        self.monitor.stop_disk_receiver().await;
        let monitor = self.monitor.clone();
        blocking(move || monitor.machine.restore(&state, &passage)).await?;
        // The engine has already verified the memory, so the cutover may now be proposed.
        let _operation = self.monitor.operation.lock().await;
        self.monitor.step(Event::Arrived)?;
        Ok(())
    }
}
