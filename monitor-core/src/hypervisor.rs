//! The interface that a driver implements for its monitor.
//!
//! ```text
//!  Gate ──────► Guest::let_go (with a permit) · pause · set_deadline     one call at a time, under the gate's lock
//!  Monitor ───► Hypervisor::drain · save · restore · outgoing · incoming · announce · status queries
//!  the VM ────► EventChannels: lease expiry, shutdown, reset, failure
//! ```

mod devices;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use cluster_model::ids::Token;
use migration_core::stream::{StreamSink, StreamSource};
use migration_core::tls::rdma::Devices;
use migration_core::{HostError, MemorySink, MemorySource, TransferTimes};
use nbd::Export;
use proto::machine_file::{MachineWishes, Measure};
use serde::{Deserialize, Serialize};
use storage_disk::disk::StorageRoutes;
use tokio::io::DuplexStream;

use crate::console::Console;
use crate::gate::Gate;
use crate::no_memory::NoMemory;

pub use self::devices::{DiskFiles, Hotplug, PlugError, PlugState};
pub use crate::guest::{
    Disk, DiskState, DrainError, Guest, PauseTimedOut, RekeyError, WatchedDisk,
};

/// A fully built VM, which does not run until its gate receives a permit.
#[async_trait]
pub trait Hypervisor: fmt::Debug + Send + Sync + 'static {
    /// Returns the VM's gate, which never changes.
    fn gate(&self) -> &Arc<Gate>;

    /// Returns the disks, if they never change. A driver implements either this or
    /// [`current_disks`](Self::current_disks).
    fn disks(&self) -> &[Arc<WatchedDisk>] {
        &[]
    }

    /// Returns the disks that the gate holds and releases.
    fn current_disks(&self) -> Vec<Arc<WatchedDisk>> {
        self.disks().to_vec()
    }

    /// Opens further disk files, if the driver can.
    fn disk_files(&self) -> Option<&dyn DiskFiles> {
        None
    }

    /// Adds and removes devices, if the VM's hardware allows it.
    fn hotplug(&self) -> Option<&dyn Hotplug> {
        None
    }

    /// Takes separate handles to the target disks of a storage migration. The gate does not hold them. Works only once.
    fn take_copies(&self) -> Vec<Arc<dyn Disk>> {
        Vec::new()
    }

    /// Opens a snapshot file on the disk's volume, under a claimed token. `routes` gives the storage routes if they have
    /// changed since startup.
    async fn open_snapshot(
        &self,
        disk: usize,
        path: &str,
        token: Token,
        routes: Option<&StorageRoutes>,
    ) -> Result<Arc<dyn Disk>, HostError>;

    /// Notifies the guest that a disk has grown.
    async fn disk_has_grown(&self, _disk: usize) -> Result<(), HostError> {
        Ok(())
    }

    /// Updates the storage routes for files other than the disks.
    fn take_ways(&self, _routes: &StorageRoutes) {}

    /// Applies the requested state of the CD drives and the balloon, if the VM has any.
    async fn attend(&self, _wanted: &MachineWishes) -> Result<(), HostError> {
        Ok(())
    }

    /// Asks the guest to shut down, and does not wait for it.
    async fn press_power_button(&self) -> Result<(), HostError> {
        Err("the VM has no power button".into())
    }

    /// Asks the guest to flush and freeze its file systems, if it supports that. Gives up within seconds.
    async fn freeze_file_systems(&self) {}

    /// Freezes the guest's file systems within `timeout`. Returns whether they are known to be frozen.
    async fn quiesce(&self, _timeout: Duration) -> bool {
        self.freeze_file_systems().await;
        false
    }

    /// Ensures that the guest's file systems are eventually thawed, even if the VM migrates first.
    fn thaw_file_systems(&self) {}

    /// Durably writes the memory and device state of a paused VM to a file. The caller follows with
    /// [`Hypervisor::settled`], even if it drops this future.
    async fn save_memory(&self, _file: &dyn Disk) -> Result<(), HostError> {
        Err("this monitor cannot save memory".into())
    }

    /// Connects another RFB (RFC 6143) viewer to the screen.
    async fn show_screen(&self, _viewer: DuplexStream) -> Result<(), HostError> {
        Err("a VM without firmware has no screen; try: clusterctl vm console".into())
    }

    /// Returns the latest information from the hypervisor and the guest agent.
    fn tidings(&self) -> HypervisorReport {
        HypervisorReport::default()
    }

    /// Conditions that degrade the VM, each with its remedy. They are sent in heartbeats, so they must be few and short.
    fn warnings(&self) -> Vec<String> {
        Vec::new()
    }

    /// The name of each NIC's tap by MAC address, if the driver changes limits and links while the VM runs.
    fn taps(&self) -> Option<std::collections::BTreeMap<String, String>> {
        None
    }

    /// Returns the bytes that the guest has received and sent on its current NICs that have no tap.
    fn relayed_bytes(&self) -> (u64, u64) {
        (0, 0)
    }

    /// Returns the NBD exports, if this monitor exports disks instead of running a guest.
    fn exports(&self) -> Option<Arc<[Export]>> {
        None
    }

    /// Returns the runtime on which the exports are served.
    fn export_runtime(&self) -> tokio::runtime::Handle {
        tokio::runtime::Handle::current()
    }

    fn console(&self) -> &Arc<Console>;

    /// Asks the guest to shut down, if it supports that, and waits until it has. The caller limits the wait.
    async fn power_down(&self) {}

    /// Completes all device work and commits all disk I/O, with the vCPUs stopped. Devices accept no new work. The
    /// caller then holds the disks, unless the VM has resumed.
    async fn drain(&self, timeout: Duration) -> Result<(), DrainError>;

    /// Serializes all state except memory, in the driver's own format. The VM must be stopped and drained. May block.
    fn save(&self) -> Result<Vec<u8>, HostError>;

    /// Loads state from the same kind of driver into a VM that has never run. May block. Must validate as much as
    /// possible and must not start the guest. Guest clocks advance according to `passage`, never by a host's wall
    /// clock.
    ///
    /// # Errors
    /// If the state is damaged or belongs to another VM. This VM is then unusable.
    fn restore(&self, state: &[u8], passage: &TransferTimes) -> Result<(), HostError>;

    /// Waits until the VM can resume after a migration attempt, which the hypervisor may still be finishing.
    async fn settled(&self) {}

    /// Returns the guest's first request since the last reset. [`Guest::let_go`] reports it again.
    fn asked(&self) -> Option<MachineEvent>;

    /// Resets the memory, vCPUs and devices of a stopped VM, and reloads its boot image. Disks and networks stay open.
    /// May block, but never waits for a disk.
    ///
    /// # Errors
    /// If the boot image is no longer available on this host. The VM is then unusable.
    fn reset(&self) -> Result<(), HostError>;

    /// The guest's memory, for one attempt to send it. By default these are the pages of [`source`](Self::source).
    fn outgoing(&self) -> OutgoingMemory {
        OutgoingMemory::Pages(self.source())
    }

    /// Returns the target for incoming memory. By default these are the pages of [`sink`](Self::sink).
    fn incoming(&self) -> IncomingMemory {
        IncomingMemory::Pages(self.sink())
    }

    /// The pages to send. A driver implements either this or [`outgoing`](Self::outgoing).
    fn source(&self) -> Arc<dyn MemorySource> {
        NO_PAGES.source()
    }

    /// The pages to receive. A driver implements either this or [`incoming`](Self::incoming).
    fn sink(&self) -> Arc<dyn MemorySink> {
        NO_PAGES.sink()
    }

    /// Throttles the vCPUs by `percent`; 0 ends throttling. Throttled vCPUs must remain stoppable.
    fn slow_down(&self, percent: u8);

    /// Announces the VM's location on its networks once.
    async fn announce(&self);

    /// Returns the latest report of the self-checking test guest, if any.
    fn guest_report(&self) -> Option<GuestReport>;

    fn usage(&self) -> HostUsage;

    /// Returns the RDMA devices that this process has opened.
    fn rdma(&self) -> Option<&Devices> {
        None
    }

    /// Lists the sandboxing measures in effect for the VM's processes.
    fn measures(&self) -> Vec<Measure>;
}

const NO_PAGES: NoMemory = NoMemory("this hypervisor gives no access to guest pages");

/// The migration engine's access to guest memory on the source.
pub enum OutgoingMemory {
    /// The engine reads the pages.
    Pages(Arc<dyn MemorySource>),
    /// The hypervisor serializes them.
    Stream(Arc<dyn StreamSource>),
}

/// The migration engine's access to guest memory on the destination.
pub enum IncomingMemory {
    /// The engine writes the pages.
    Pages(Arc<dyn MemorySink>),
    /// The hypervisor reads them from a stream.
    Stream(Arc<dyn StreamSink>),
}

/// A request or failure that the guest or a device reports.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MachineEvent {
    /// The guest has powered off.
    ShutDown,
    /// The guest asked for a reset: it reboots.
    Reset,
    /// The guest or a device has failed, for this reason.
    Failed(String),
}

/// A reason in [`HypervisorReport::move_blocked`] that lasts only as long as the VM is paused.
pub const SENT_WHILE_PAUSED: &str =
    "QEMU cannot migrate a VM twice while it is paused: resume it first";

/// The latest information from the hypervisor and the guest agent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HypervisorReport {
    /// The guest's IP addresses; `None`: no agent answers.
    pub addresses: Option<Vec<std::net::IpAddr>>,
    /// The reason why the VM cannot migrate.
    pub move_blocked: Option<String>,
}

/// The VM's use of host resources.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HostUsage {
    /// The CPU time of all of the VM's processes.
    pub cpu_ns: u64,
    pub memory_resident_bytes: u64,
}

/// The latest report of the self-checking test guest.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GuestReport {
    pub steps: u64,
    /// The highest sequence number that the guest knows to be durable.
    pub flushed: u64,
    pub memory_checks: u64,
    pub disk_checks: u64,
    pub errors: u64,
    /// The first failed check, or an empty string.
    pub error: String,
    /// The longest gap between two steps.
    pub longest_gap_ns: u64,
    /// The highest valid sequence number on the disk at boot.
    pub found_at_boot: u64,
}
