//! The driver for `vm export`: serves a VM's disks over NBD instead of running a guest. It has no vCPUs or memory, but tokens, permits,
//! deadlines, storage routes and snapshots work as for any VM.
//!
//! ```text
//!  program ─► clusterctl ─► clusterd ─► control socket ─► disk_server ─► WatchedDisk ─► storage
//! ```

use std::fs::File;
use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use cluster_model::ids::Token;
use futures::future::try_join_all;
use migration_core::{HostError, MemorySink, MemorySource, TransferTimes};
use monitor_core::hypervisor::{
    Disk, DrainError, Guest, GuestReport, HostUsage, Hypervisor, MachineEvent, PauseTimedOut,
    WatchedDisk,
};
use monitor_core::monitor::{EventChannels, Monitor};
use nbd::Export;
use storage_disk::disk::StorageRoutes;
use tokio::runtime::Handle;
use tokio::sync::mpsc;

use crate::build_error::BuildError;
use crate::builtin::machine::AssembleError;
use crate::clock;
use crate::confine::{self, ThreadKind, narrow};
use crate::console::Console;
use crate::disk_server::{self, DiskThread, RequestGate};
use crate::disks::{VolumeFiles, open_disks_on};
use crate::gate::{Gate, OnLapse};
use crate::handles::Handles;
use crate::no_memory::NoMemory;
use crate::permit::RunPermit;
use crate::spec::{Measure, ValidatedSpec};
use crate::usage::usage;

/// Stands in for the guest: the gate allows and blocks the requests of NBD clients.
#[derive(Debug)]
struct ExportClients(Arc<RequestGate>);

impl Guest for ExportClients {
    fn let_go(&self, _: &RunPermit) -> u64 {
        let now_ns = clock::monotonic_ns();
        self.0.allow();
        now_ns
    }

    fn pause(&self, _: Duration) -> Result<u64, PauseTimedOut> {
        self.0.forbid();
        Ok(clock::monotonic_ns())
    }

    fn lease_thread_begins(&self) {
        narrow(ThreadKind::Lease);
    }
}

/// The monitor's `Hypervisor` for exported disks.
#[derive(Debug)]
struct ExportDriver {
    gate: Arc<Gate>,
    requests: Arc<RequestGate>,
    disks: Vec<Arc<WatchedDisk>>,
    exports: Arc<[Export]>,
    /// Serves all disks, because a connection chooses its disk only during the handshake.
    thread: DiskThread,
    snapshots: VolumeFiles,
    console: Arc<Console>,
    memory_counts: Option<File>,
    measures: Vec<Measure>,
    /// Keeps the event channel open, because closing it would mean that the guest is gone.
    _silent: mpsc::Sender<MachineEvent>,
}

/// Opens the VM's disks and starts their monitor.
pub async fn start(
    spec: &ValidatedSpec,
    handles: Handles,
    measures: Vec<Measure>,
) -> Result<Arc<Monitor>, BuildError> {
    let events = EventChannels::default();
    let thread = DiskThread::start().await.map_err(AssembleError::Host)?;
    let threads = vec![thread.clone(); spec.disks().len()];
    let local = (
        handles.local_disks,
        handles.local_snapshots,
        &handles.handed,
    );
    let disks = open_disks_on(&threads, spec, local).await?;
    let requests = Arc::<RequestGate>::default();
    let exports = disk_server::exports(&disks, &requests, None);
    let held = disks.iter().map(|disk| disk.clone() as Arc<dyn Disk>);
    let gate = Gate::new(
        Arc::new(ExportClients(requests.clone())),
        held.collect(),
        OnLapse::Freeze,
        events.lapsed(),
    );
    let driver = ExportDriver {
        gate: gate.map_err(AssembleError::Host)?,
        requests,
        disks,
        exports,
        thread,
        snapshots: VolumeFiles::on_threads(&threads, spec.clone(), handles.handed),
        console: Arc::default(),
        memory_counts: handles.memory_counts,
        measures,
        _silent: events.guest(),
    };
    Ok(Monitor::start(
        spec.monitor_config(),
        Arc::new(driver),
        events,
    )?)
}

const NO_GUEST: NoMemory = NoMemory("the VM's disks are exported, and it has no running guest");

#[async_trait]
impl Hypervisor for ExportDriver {
    fn gate(&self) -> &Arc<Gate> {
        &self.gate
    }

    fn disks(&self) -> &[Arc<WatchedDisk>] {
        &self.disks
    }

    fn exports(&self) -> Option<Arc<[Export]>> {
        Some(self.exports.clone())
    }

    fn export_runtime(&self) -> Handle {
        self.thread.runtime().clone()
    }

    async fn open_snapshot(
        &self,
        disk: usize,
        path: &str,
        token: Token,
        routes: Option<&StorageRoutes>,
    ) -> Result<Arc<dyn Disk>, HostError> {
        self.snapshots.open(disk, path, token, routes).await
    }

    fn console(&self) -> &Arc<Console> {
        &self.console
    }

    async fn drain(&self, timeout: Duration) -> Result<(), DrainError> {
        let began = Instant::now();
        self.requests.drain(&[], timeout).await?;
        // A client need not flush, so this is the last chance to report that a queued write has failed.
        let left = timeout.saturating_sub(began.elapsed());
        let drains = self.exports.iter().map(|it| it.disk.drain(left));
        try_join_all(drains).await.map(drop)
    }

    fn save(&self) -> Result<Vec<u8>, HostError> {
        NO_GUEST.refuse()
    }

    fn restore(&self, _: &[u8], _: &TransferTimes) -> Result<(), HostError> {
        NO_GUEST.refuse()
    }

    fn asked(&self) -> Option<MachineEvent> {
        None
    }

    fn reset(&self) -> Result<(), HostError> {
        NO_GUEST.refuse()
    }

    fn source(&self) -> Arc<dyn MemorySource> {
        NO_GUEST.source()
    }

    fn sink(&self) -> Arc<dyn MemorySink> {
        NO_GUEST.sink()
    }

    fn slow_down(&self, _: u8) {}

    async fn announce(&self) {}

    fn guest_report(&self) -> Option<GuestReport> {
        None
    }

    fn usage(&self) -> HostUsage {
        usage(self.memory_counts.as_ref())
    }

    fn measures(&self) -> Vec<Measure> {
        confine::current_measures(&self.measures)
    }
}
