//! A fake VM for this crate's tests. Its guest is a flag, and its memory is a vector.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use cluster_model::SnapshotKind;
use cluster_model::ids::{MigrationId, Token, VmId};
use cluster_model::replicated::state::OnEnd;
use migration_core::{
    HostError, MemorySink, MemorySource, PAGE_SIZE, Region, Ticket, TransferTimes,
};
use proto::machine_file::Measure;
use storage_disk::disk::{DiskError, DiskStatistics, DiskStatus, Drained, StorageRoutes};
use tokio::sync::{mpsc, watch};

use crate::clock;
use crate::config::{Incoming, MonitorConfig};
use crate::console::Console;
use crate::gate::{Gate, OnLapse};
use crate::hypervisor::{
    Disk, DiskState, DrainError, Guest, GuestReport, HostUsage, Hypervisor, MachineEvent,
    PauseTimedOut, RekeyError, WatchedDisk,
};
use crate::monitor::{EventChannels, Monitor};
use crate::permit::RunPermit;

pub const VM: VmId = VmId(1);

/// The VM's initial token.
pub const TOKEN: Token = Token(5);

const PAGES: usize = 40;

/// A guest that does nothing but run.
#[derive(Debug)]
pub struct FakeGuest {
    pub runs: AtomicBool,
    /// The number of starts.
    pub let_go: AtomicU64,
    says: mpsc::Sender<MachineEvent>,
    /// The guest's pending request.
    pub said: Mutex<Option<MachineEvent>>,
}

impl FakeGuest {
    /// Reports a guest request.
    pub fn say(&self, event: MachineEvent) {
        self.said.lock().unwrap().get_or_insert(event.clone());
        self.says.try_send(event).unwrap();
    }
}

impl Guest for FakeGuest {
    fn let_go(&self, _: &RunPermit) -> u64 {
        let now_ns = clock::monotonic_ns();
        self.runs.store(true, Ordering::SeqCst);
        self.let_go.fetch_add(1, Ordering::SeqCst);
        if let Some(event) = self.said.lock().unwrap().clone() {
            self.says.try_send(event).unwrap();
        }
        now_ns
    }

    fn pause(&self, _: Duration) -> Result<u64, PauseTimedOut> {
        self.runs.store(false, Ordering::SeqCst);
        Ok(clock::monotonic_ns())
    }
}

/// A disk that is held and re-keyed, and reads and writes nothing.
#[derive(Debug)]
pub struct FakeDisk {
    held: AtomicBool,
    size_bytes: u64,
    /// Whether it has received storage routes.
    pub has_routes: AtomicBool,
    pub status: watch::Sender<DiskStatus>,
    /// While it is set, draining waits.
    pub busy: watch::Sender<bool>,
}

impl Default for FakeDisk {
    fn default() -> FakeDisk {
        let status = DiskStatus {
            state: DiskState::Ready,
            token: TOKEN,
        };
        FakeDisk {
            held: AtomicBool::new(false),
            size_bytes: 0,
            has_routes: AtomicBool::new(false),
            status: watch::Sender::new(status),
            busy: watch::Sender::new(false),
        }
    }
}

#[async_trait]
impl Disk for FakeDisk {
    fn size_bytes(&self) -> u64 {
        self.size_bytes
    }

    fn take_ways(&self, _: &StorageRoutes) {
        self.has_routes.store(true, Ordering::SeqCst);
    }

    async fn read(&self, _: u64, _: u32) -> Result<Bytes, DiskError> {
        Err(DiskError::Closed)
    }

    async fn write(&self, _: u64, _: Bytes) -> Result<(), DiskError> {
        Err(DiskError::Closed)
    }

    async fn flush(&self) -> Result<(), DiskError> {
        Ok(())
    }

    fn hold(&self) {
        self.held.store(true, Ordering::SeqCst);
    }

    fn release(&self) {
        self.held.store(false, Ordering::SeqCst);
    }

    fn is_held(&self) -> bool {
        self.held.load(Ordering::SeqCst)
    }

    fn give_back(&self, _: bool) {}

    fn watch(&self) -> watch::Receiver<DiskStatus> {
        self.status.subscribe()
    }

    fn writes_unanswered(&self) -> bool {
        false
    }

    async fn rekey(&self, token: Token, _: Duration) -> Result<(), RekeyError> {
        self.status.send_modify(|status| {
            status.token = token;
            status.state = DiskState::Ready;
        });
        Ok(())
    }

    async fn drain(&self, timeout: Duration) -> Result<Drained, DrainError> {
        let mut busy = self.busy.subscribe();
        let idle = tokio::time::timeout(timeout, busy.wait_for(|busy| !busy));
        match idle.await {
            Ok(_) if self.is_held() => Err(DrainError::Held),
            Ok(_) => Ok(Drained),
            Err(_) => Err(DrainError::TimedOut(timeout)),
        }
    }

    fn statistics(&self) -> DiskStatistics {
        DiskStatistics::default()
    }
}

/// Memory that both sides of a migration can be given.
#[derive(Clone, Debug)]
pub struct FakeMemory(pub Arc<Mutex<Vec<u8>>>);

impl FakeMemory {
    fn regions() -> Vec<Region> {
        vec![Region {
            guest_address: 0,
            pages: PAGES as u64,
        }]
    }

    fn range(first_page: u64, bytes: usize) -> std::ops::Range<usize> {
        let start = first_page as usize * PAGE_SIZE;
        start..start + bytes
    }
}

impl MemorySource for FakeMemory {
    fn regions(&self) -> Vec<Region> {
        FakeMemory::regions()
    }

    fn start_dirty_log(&self) -> Result<(), HostError> {
        Ok(())
    }

    fn harvest_dirty(&self, _: usize) -> Result<Vec<u64>, HostError> {
        Ok(vec![0; PAGES.div_ceil(64)])
    }

    fn clear_dirty(&self, _: usize, _: u64, _: &[u64]) -> Result<(), HostError> {
        Ok(())
    }

    fn read_pages(&self, _: usize, first_page: u64, buffer: &mut [u8]) -> Result<(), HostError> {
        let memory = self.0.lock().unwrap();
        buffer.copy_from_slice(&memory[FakeMemory::range(first_page, buffer.len())]);
        Ok(())
    }

    fn stop_dirty_log(&self) -> Result<(), HostError> {
        Ok(())
    }
}

impl MemorySink for FakeMemory {
    fn regions(&self) -> Vec<Region> {
        FakeMemory::regions()
    }

    fn write_pages(&self, _: usize, first_page: u64, data: &[u8]) -> Result<(), HostError> {
        let mut memory = self.0.lock().unwrap();
        memory[FakeMemory::range(first_page, data.len())].copy_from_slice(data);
        Ok(())
    }

    fn arrived_pages(&self, _: usize, first_page: u64, buffer: &mut [u8]) -> Result<(), HostError> {
        let memory = self.0.lock().unwrap();
        buffer.copy_from_slice(&memory[FakeMemory::range(first_page, buffer.len())]);
        Ok(())
    }

    fn zero_pages(&self, _: usize, first_page: u64, count: u64) -> Result<(), HostError> {
        let bytes = count as usize * PAGE_SIZE;
        self.0.lock().unwrap()[FakeMemory::range(first_page, bytes)].fill(0);
        Ok(())
    }
}

#[derive(Debug)]
pub struct FakeMachine {
    gate: Arc<Gate>,
    disks: Vec<Arc<WatchedDisk>>,
    console: Arc<Console>,
    pub guest: Arc<FakeGuest>,
    pub disk: Arc<FakeDisk>,
    /// The file of any snapshot with contents.
    pub snapshot_file: Arc<FakeDisk>,
    /// Stands for the files other than disks.
    pub medium: FakeDisk,
    pub memory: FakeMemory,
    /// The number of network announcements.
    pub announced: watch::Sender<u32>,
    /// Simulates a missing boot image.
    pub cannot_reset: AtomicBool,
}

#[async_trait]
impl Hypervisor for FakeMachine {
    fn gate(&self) -> &Arc<Gate> {
        &self.gate
    }

    fn disks(&self) -> &[Arc<WatchedDisk>] {
        &self.disks
    }

    async fn open_snapshot(
        &self,
        _: usize,
        _: &str,
        _: Token,
        _: Option<&StorageRoutes>,
    ) -> Result<Arc<dyn Disk>, HostError> {
        Ok(self.snapshot_file.clone())
    }

    fn take_ways(&self, routes: &StorageRoutes) {
        self.medium.take_ways(routes);
    }

    fn console(&self) -> &Arc<Console> {
        &self.console
    }

    async fn drain(&self, timeout: Duration) -> Result<(), DrainError> {
        self.disk.drain(timeout).await.map(drop)
    }

    fn save(&self) -> Result<Vec<u8>, HostError> {
        Ok(format!("{:?}", self.guest.said.lock().unwrap()).into_bytes())
    }

    fn restore(&self, state: &[u8], _: &TransferTimes) -> Result<(), HostError> {
        match state {
            b"None" => Ok(()),
            b"Some(Reset)" => {
                *self.guest.said.lock().unwrap() = Some(MachineEvent::Reset);
                Ok(())
            }
            _ => Err("not what this machine saves".into()),
        }
    }

    fn asked(&self) -> Option<MachineEvent> {
        self.guest.said.lock().unwrap().clone()
    }

    fn reset(&self) -> Result<(), HostError> {
        assert!(!self.guest.runs.load(Ordering::SeqCst), "it is stopped");
        if self.cannot_reset.load(Ordering::SeqCst) {
            return Err("its kernel is gone".into());
        }
        *self.guest.said.lock().unwrap() = None;
        Ok(())
    }

    fn source(&self) -> Arc<dyn MemorySource> {
        Arc::new(self.memory.clone())
    }

    fn sink(&self) -> Arc<dyn MemorySink> {
        Arc::new(self.memory.clone())
    }

    fn slow_down(&self, _: u8) {}

    async fn announce(&self) {
        self.announced.send_modify(|times| *times += 1);
    }

    fn guest_report(&self) -> Option<GuestReport> {
        None
    }

    fn usage(&self) -> HostUsage {
        HostUsage::default()
    }

    fn measures(&self) -> Vec<Measure> {
        Vec::new()
    }
}

/// Builds a configuration. `incoming` makes the monitor a migration destination.
pub fn config(incoming: Option<(MigrationId, Ticket)>) -> MonitorConfig {
    MonitorConfig {
        vm: VM,
        vm_name: "fake".into(),
        token: TOKEN,
        on_reboot: OnEnd::Restart,
        incoming: incoming.map(|(migration, ticket)| Incoming {
            source_migration: migration,
            migration,
            ticket,
            listen: vec!["127.0.0.1:0".parse().unwrap()],
        }),
        wishes: Default::default(),
    }
}

/// Starts a monitor whose guest has not run yet.
pub fn monitor(config: MonitorConfig) -> (Arc<Monitor>, Arc<FakeMachine>) {
    let events = EventChannels::default();
    let guest = Arc::new(FakeGuest {
        runs: AtomicBool::new(false),
        let_go: AtomicU64::new(0),
        says: events.guest(),
        said: Mutex::default(),
    });
    let disk = Arc::new(FakeDisk::default());
    let disks = vec![Arc::new(WatchedDisk::new(disk.clone(), Vec::new()))];
    let gate = Gate::new(
        guest.clone(),
        vec![disks[0].clone()],
        OnLapse::Freeze,
        events.lapsed(),
    );
    let machine = Arc::new(FakeMachine {
        gate: gate.unwrap(),
        disks,
        console: Arc::default(),
        guest,
        disk,
        snapshot_file: Arc::new(FakeDisk {
            size_bytes: SnapshotKind::Contents.file_bytes(0),
            ..FakeDisk::default()
        }),
        medium: FakeDisk::default(),
        memory: FakeMemory(Arc::new(Mutex::new(vec![0; PAGES * PAGE_SIZE]))),
        announced: watch::Sender::new(0),
        cannot_reset: AtomicBool::new(false),
    });
    let monitor = Monitor::start(config, machine.clone(), events).unwrap();
    (monitor, machine)
}
