//! The QEMU driver, for VMs that boot from disk through firmware. This process supervises QEMU and mediates all of its effects, so
//! QEMU runs under the same permit, lease deadline and fencing as the built-in VMM.
//!
//! ```text
//!  Gate ─► stop, cont (QMP); SIGSTOP if it does not respond ─► qemu-system-x86_64
//!      └─► RequestGate ◄── NBD on inherited sockets ─────────────────┤  requests wait while the gate is closed
//!      └─► tap links, down while the gate is closed ─────────────────┤
//!      └─► serial port, screen, agent: held while it is closed ──────┤
//!  NVRAM ◄── UEFI variables; the state of swtpm, the other child ────┘  no paths, no network, dies with this process
//! ```
//! Memory migrates in QEMU's own stream ([`outgoing`], [`incoming`]). `migrate` and `migrate-incoming` use Unix sockets that
//! end in this process, which connects them to the migration engine or to a snapshot file ([`saved_memory`]).

mod agent;
mod build;
mod cdroms;
mod compatibility;
mod consoles;
mod disks;
mod exports;
mod guest;
mod guest_services;
mod health;
mod hot_add;
mod hotplug;
mod idle_timer;
mod incoming;
mod kvmclock;
mod links;
mod optional_image;
mod outgoing;
mod saved_memory;
mod throttle;
mod tpm;

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use cluster_model::ids::Token;
use host_util::lock::MutexExt;
use migration_core::{HostError, TransferTimes};
use monitor_core::hypervisor::{
    Disk, DiskFiles, DrainError, GuestReport, HostUsage, Hotplug, Hypervisor, HypervisorReport,
    IncomingMemory, MachineEvent, OutgoingMemory, WatchedDisk,
};
use proto::machine_file::{MachineDevices, MachineWishes};
use serde::{Deserialize, Serialize};
use serde_json::json;
use storage_disk::disk::{DiskError, StorageRoutes};
use tokio::io::DuplexStream;
use tokio::sync::Semaphore;

pub use self::build::start;
use self::cdroms::Cdroms;
use self::compatibility::Compatibility;
use self::disks::Disks;
use self::guest::QemuGuest;
use self::guest_services::GuestServices;
use self::health::GuestHealth;
use self::hot_add::HotAdd;
use self::hotplug::Devices;
use self::incoming::IncomingStream;
use self::outgoing::OutgoingStream;
use crate::console::Console;
use crate::disks::VolumeFiles;
use crate::gate::Gate;
use crate::nvram::Nvram;
use crate::qemu_process::secure_boot::Certificate;
use crate::qemu_process::{MigrationDialer, MigrationListener};
use crate::spec::Measure;
use crate::usage::usage;
use crate::{clock, confine};

/// The interval between shutdown requests: a guest that is still booting misses one.
const REPEAT_INTERVAL: Duration = Duration::from_secs(15);
/// Concurrent viewers of the screen: each costs QEMU a few MiB.
const VIEWERS_MAX: usize = 8;

/// The monitor's `Hypervisor` for a QEMU VM.
#[derive(Debug)]
struct QemuDriver {
    guest: Arc<QemuGuest>,
    gate: Arc<Gate>,
    /// Without the pluggable devices.
    compatibility: Compatibility,
    services: Arc<GuestServices>,
    disks: Arc<Disks>,
    cdroms: Cdroms,
    /// `None` below hardware revision 4.
    devices: Option<Arc<Devices>>,
    files: VolumeFiles,
    nvram: Arc<Nvram>,
    /// The Secure Boot certificate that the guest needs.
    certificate: Option<Certificate>,
    console: Arc<Console>,
    viewers: Arc<Semaphore>,
    /// Second handles of the disks that an incoming storage migration fills.
    copies: Mutex<Vec<Arc<dyn Disk>>>,
    hot_add: HotAdd,
    measures: Vec<Measure>,
    listener: Option<Arc<MigrationListener>>,
    dialer: Mutex<Option<MigrationDialer>>,
    /// Whether its incoming migration may use post-copy.
    post_copy: bool,
}

impl QemuDriver {
    fn compatibility(&self) -> Arc<Compatibility> {
        let devices = self.devices.iter().flat_map(|devices| devices.hardware());
        Arc::new(
            self.compatibility
                .with_devices(devices.chain(self.hot_add.hardware())),
        )
    }

    fn outgoing_stream(&self) -> OutgoingStream {
        OutgoingStream {
            guest: self.guest.clone(),
            compatibility: self.compatibility(),
            regions: self.hot_add.regions(),
            pauses_first: self.hot_add.loses_writes(),
            disks: self.disks.each(|drive| drive.served.clone()).into(),
            listener: self.listener.clone(),
            attempt: Arc::default(),
        }
    }

    /// Applies the limits and link states of `wanted`, and reports a tap that `clusterd` could not configure.
    async fn change_devices(&self, wanted: &MachineDevices) -> Result<(), HostError> {
        if self.guest.change_links(&wanted.nics).await {
            self.announce().await;
        }
        self.disks.set_limits(&wanted.disks);
        self.disks.throttle(&self.guest).await?;
        let problem = wanted.problem.clone();
        problem.map_or(Ok(()), |problem| Err(problem.into()))
    }

    fn incoming_stream(&self) -> IncomingStream {
        let dialer = self.dialer.locked().take();
        let qemu = (self.guest.clone(), self.compatibility());
        IncomingStream::new(qemu, self.hot_add.regions(), dialer, self.post_copy)
    }
}

/// The state that migrates in addition to QEMU's own stream.
#[derive(Debug, Serialize, Deserialize)]
struct ExtraState {
    asked: Option<MachineEvent>,
    file_systems_frozen: bool,
    clock_is_behind: bool,
    #[serde(default)]
    health: GuestHealth,
}

#[async_trait]
impl Hypervisor for QemuDriver {
    fn gate(&self) -> &Arc<Gate> {
        &self.gate
    }

    fn current_disks(&self) -> Vec<Arc<WatchedDisk>> {
        self.disks.each(|drive| drive.disk.clone())
    }

    fn disk_files(&self) -> Option<&dyn DiskFiles> {
        Some(&self.files)
    }

    fn hotplug(&self) -> Option<&dyn Hotplug> {
        Some(self.devices.as_deref()?)
    }

    fn take_copies(&self) -> Vec<Arc<dyn Disk>> {
        std::mem::take(&mut *self.copies.locked())
    }

    async fn open_snapshot(
        &self,
        disk: usize,
        path: &str,
        token: Token,
        routes: Option<&StorageRoutes>,
    ) -> Result<Arc<dyn Disk>, HostError> {
        self.files.open(disk, path, token, routes).await
    }

    async fn disk_has_grown(&self, disk: usize) -> Result<(), HostError> {
        self.disks.has_grown(&self.guest, disk).await
    }

    fn take_ways(&self, routes: &StorageRoutes) {
        self.cdroms.take_ways(routes);
    }

    async fn attend(&self, wanted: &MachineWishes) -> Result<(), HostError> {
        self.services.set_agent_timeout(wanted.agent_timeout_s);
        let devices = match &wanted.devices {
            Some(devices) => self.change_devices(devices).await,
            None => Ok(()),
        };
        let grown = self.hot_add.grow_to(&self.guest, &wanted.added).await;
        let left_mib = wanted
            .wishes
            .balloon_mib
            .unwrap_or(u64::MAX)
            .min(self.hot_add.memory_mib());
        self.guest
            .call("balloon", json!({ "value": left_mib << 20 }))
            .await?;
        let loaded = self.cdroms.load(&wanted.cdroms, &self.files).await;
        grown?;
        loaded.map_err(|error| format!("cannot change the CD: {error}"))?;
        devices
    }

    async fn press_power_button(&self) -> Result<(), HostError> {
        self.services.press_power_button().await
    }

    async fn quiesce(&self, timeout: Duration) -> bool {
        self.services.freeze(timeout).await
    }

    fn thaw_file_systems(&self) {
        self.services.thaw();
    }

    async fn save_memory(&self, file: &dyn Disk) -> Result<(), HostError> {
        let stream = OutgoingStream {
            // The guest is paused, so there is nothing to flush ahead.
            disks: Arc::new([]),
            ..self.outgoing_stream()
        };
        saved_memory::save(&stream, file).await
    }

    async fn show_screen(&self, viewer: DuplexStream) -> Result<(), HostError> {
        let seat = self.viewers.clone().try_acquire_owned();
        let seat =
            seat.map_err(|_| format!("the screen already has {VIEWERS_MAX} viewers; close one"))?;
        let name = format!("viewer{}", clock::monotonic_ns());
        let server = consoles::on_runtime(self.guest.connect(&name).await?)?;
        // `clusterd` has already authenticated the viewer.
        let client = json!({ "protocol": "vnc", "fdname": name, "skipauth": true });
        self.guest.call("add_client", client).await?;
        let gate_open = self.guest.requests.watch();
        host_util::spawn(async move {
            consoles::screen(server, viewer, gate_open).await;
            drop(seat);
        });
        Ok(())
    }

    fn tidings(&self) -> HypervisorReport {
        self.services.report.borrow().clone()
    }

    fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::from_iter(self.guest.links().vhost_warning());
        warnings.extend(self.hot_add.warning());
        if self.hot_add.loses_writes() {
            warnings.push(
                "without KVM, a VM with added memory or NUMA nodes pauses for the whole of a migration".into(),
            );
        }
        if let Some(needed) = self.certificate
            && self
                .nvram
                .with_variables(|store| needed.is_missing_from(store))
        {
            warnings.push(format!(
                "Secure Boot lacks the certificate {}, which new boot loaders need; see \"Secure Boot certificates\" in docs/how-to/guests.md",
                needed.name
            ));
        }
        if self.services.agent_timeout().is_some() && !self.guest.health().expects_agent() {
            warnings.push("the agent timeout is inactive until qemu-guest-agent answers".into());
        }
        warnings
    }

    fn taps(&self) -> Option<BTreeMap<String, String>> {
        Some(self.guest.links().names())
    }

    fn relayed_bytes(&self) -> (u64, u64) {
        self.guest.links().relayed_bytes()
    }

    fn console(&self) -> &Arc<Console> {
        &self.console
    }

    async fn power_down(&self) {
        let mut outcome = self.guest.reporter.outcome.subscribe();
        loop {
            if let Err(error) = self.press_power_button().await {
                tracing::warn!(error = &*error, "cannot ask the guest to shut down");
            }
            let down = outcome.wait_for(|outcome| outcome.event().is_some());
            if tokio::time::timeout(REPEAT_INTERVAL, down).await.is_ok() {
                return;
            }
        }
    }

    async fn drain(&self, timeout: Duration) -> Result<(), DrainError> {
        match tokio::time::timeout(timeout, self.nvram.save()).await {
            // NVRAM contents that a full volume refuses still migrate in QEMU's stream.
            Ok(Ok(()) | Err(DiskError::GivenBack)) => {}
            Ok(Err(error)) => return Err(error.into()),
            Err(_) => return Err(DrainError::TimedOut(timeout)),
        }
        self.guest
            .requests
            .drain(&self.current_disks(), timeout)
            .await
    }

    /// Saves the state that QEMU's own stream lacks.
    fn save(&self) -> Result<Vec<u8>, HostError> {
        let guest = &self.guest;
        let health = *guest.health();
        Ok(serde_json::to_vec(&ExtraState {
            asked: guest.reporter.outcome.borrow().asked.clone(),
            file_systems_frozen: self.services.frozen.load(Ordering::SeqCst),
            clock_is_behind: guest.clock_is_behind.load(Ordering::SeqCst)
                || guest.has_paused_long(),
            health,
        })?)
    }

    fn restore(&self, state: &[u8], _: &TransferTimes) -> Result<(), HostError> {
        let extra: ExtraState = serde_json::from_slice(state)?;
        self.guest.wait_until_loaded()?;
        *self.guest.health() = extra.health;
        if self.gate.is_paused() {
            self.guest.preserve_clock(self.compatibility.qemu)?;
        }
        self.guest
            .reporter
            .outcome
            .send_modify(|outcome| outcome.asked = extra.asked);
        self.services
            .frozen
            .store(extra.file_systems_frozen, Ordering::SeqCst);
        self.guest
            .clock_is_behind
            .store(extra.clock_is_behind, Ordering::SeqCst);
        Ok(())
    }

    async fn settled(&self) {
        if !*self.guest.sending.borrow() {
            return;
        }
        if let Err(error) = self.guest.process.thaw() {
            tracing::warn!(%error, "cannot resume the QEMU process");
        }
        self.guest.wait_until_resumable().await;
    }

    fn asked(&self) -> Option<MachineEvent> {
        self.guest.reporter.outcome.borrow().event()
    }

    fn reset(&self) -> Result<(), HostError> {
        // QEMU completes the guest's disk requests before it resets. A frozen VM's disks stay blocked regardless.
        if !self.current_disks().iter().any(|disk| disk.is_held()) {
            self.guest.requests.allow();
        }
        let reset = self.guest.reset();
        self.guest.requests.forbid();
        reset
    }

    fn outgoing(&self) -> OutgoingMemory {
        OutgoingMemory::Stream(Arc::new(self.outgoing_stream()))
    }

    fn incoming(&self) -> IncomingMemory {
        IncomingMemory::Stream(Arc::new(self.incoming_stream()))
    }

    /// Does nothing: QEMU throttles the guest itself, up to the limit set at the start of the migration.
    fn slow_down(&self, _: u8) {}

    async fn announce(&self) {
        if !self.guest.links().any_connected() {
            return;
        }
        let once = json!({ "initial": 1, "max": 1, "rounds": 1, "step": 1 });
        if let Err(error) = self.guest.call("announce-self", once).await {
            tracing::warn!(error = &*error, "cannot announce the VM on the network");
        }
    }

    fn guest_report(&self) -> Option<GuestReport> {
        None
    }

    fn usage(&self) -> HostUsage {
        let mut usage = usage(self.guest.process.memory_counts.as_ref());
        usage.cpu_ns += self.guest.process.cpu_ns().unwrap_or(0);
        usage
    }

    fn measures(&self) -> Vec<Measure> {
        confine::current_measures(&self.measures)
    }
}
