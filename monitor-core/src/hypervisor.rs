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

// Former name, kept for compatibility.
#[doc(hidden)]
pub use self::HypervisorReport as Tidings;

/// One machine, built, that does not run until its gate is given a permit.
#[async_trait]
pub trait Hypervisor: fmt::Debug + Send + Sync + 'static {
    /// Its gate; always the same one.
    fn gate(&self) -> &Arc<Gate>;

    /// Its disks, if they never change. A driver implements either this or [`current_disks`](Self::current_disks).
    fn disks(&self) -> &[Arc<WatchedDisk>] {
        &[]
    }

    /// The disks that its gate holds and releases.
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

    /// Other handles of those of its disks that come along with it, which its gate does not hold; once.
    fn take_copies(&self) -> Vec<Arc<dyn Disk>> {
        Vec::new()
    }

    /// Opens a snapshot's file on the volume of that disk, under a token that is claimed. `ways`: how servers are reached, if that
    /// has changed since the machine was made.
    ///
    /// # Errors
    /// When it cannot be had.
    async fn open_snapshot(
        &self,
        disk: usize,
        path: &str,
        token: Token,
        ways: Option<&StorageRoutes>,
    ) -> Result<Arc<dyn Disk>, HostError>;

    /// Tells the guest that one of its disks is larger than it was.
    ///
    /// # Errors
    /// When it does not know of it yet.
    async fn disk_has_grown(&self, _disk: usize) -> Result<(), HostError> {
        Ok(())
    }

    /// From now on the servers of what it reads beside its disks are reached so.
    fn take_ways(&self, _ways: &StorageRoutes) {}

    /// Has its CD drives and its balloon be as they are wanted, where it has any.
    ///
    /// # Errors
    /// What is not so, and why.
    async fn attend(&self, _wanted: &MachineWishes) -> Result<(), HostError> {
        Ok(())
    }

    /// Asks the guest to shut down, and does not wait for it.
    ///
    /// # Errors
    /// When it cannot be asked.
    async fn press_power_button(&self) -> Result<(), HostError> {
        Err("the VM has no power button".into())
    }

    /// Has the guest write out its file systems and keep them still, where it can be asked; within seconds, or not at all.
    async fn freeze_file_systems(&self) {}

    /// Freezes the guest's file systems within `timeout`. Returns whether they are known to be frozen.
    async fn quiesce(&self, _timeout: Duration) -> bool {
        self.freeze_file_systems().await;
        false
    }

    /// Sees to it that the guest goes on with its file systems, however long that takes and wherever it runs by then.
    fn thaw_file_systems(&self) {}

    /// Writes the memory and the devices of a machine that stands still into a file, on stable storage. [`Hypervisor::settled`]
    /// follows, also where this is dropped half way.
    ///
    /// # Errors
    /// When the file is of no use.
    async fn save_memory(&self, _file: &dyn Disk) -> Result<(), HostError> {
        Err("this monitor cannot save memory".into())
    }

    /// Shows its screen to one more viewer, which speaks RFB (RFC 6143).
    ///
    /// # Errors
    /// When it has none, or none now.
    async fn show_screen(&self, _viewer: DuplexStream) -> Result<(), HostError> {
        Err("a VM without firmware has no screen; try: clusterctl vm console".into())
    }

    /// What was last heard from its hypervisor and from the agent in its guest.
    fn tidings(&self) -> HypervisorReport {
        HypervisorReport::default()
    }

    /// Conditions that degrade the VM, each with its remedy. They are sent in heartbeats, so they must be few and short.
    fn warnings(&self) -> Vec<String> {
        Vec::new()
    }

    /// Its disks, where programs have them and there is no guest.
    fn exports(&self) -> Option<Arc<[Export]>> {
        None
    }

    /// Its serial console.
    fn console(&self) -> &Arc<Console>;

    /// Asks the guest to shut down by itself, where it can be asked, and waits until it has. The caller limits the wait.
    async fn power_down(&self) {}

    /// With the processors stopped: devices take no new work and complete what they took, the disks complete all I/O and
    /// commit it. The caller then holds them, if the machine is still stopped.
    ///
    /// # Errors
    /// When a disk does not drain.
    async fn drain(&self, timeout: Duration) -> Result<(), DrainError>;

    /// Everything but the memory, of a machine that is stopped and drained, in the driver's own form. May block.
    ///
    /// # Errors
    /// When it cannot be had.
    fn save(&self) -> Result<Vec<u8>, HostError>;

    /// Takes up what the same kind of driver saved, in a machine that never ran. May block. It must check everything that
    /// it can, and must not let the guest run. The guest's clocks go on by as much as `passage` says, and by no host's wall
    /// clock.
    ///
    /// # Errors
    /// When it is not this machine's, or damaged. The machine is of no use then.
    fn restore(&self, state: &[u8], passage: &TransferTimes) -> Result<(), HostError>;

    /// Waits until the machine can be let go again after an attempt to send it: a hypervisor that sends it by itself may still be about that.
    async fn settled(&self) {}

    /// What the guest has asked of the machine since it was last reset, the first of it: [`Guest::let_go`] says it again.
    fn asked(&self) -> Option<MachineEvent>;

    /// Resets a machine whose processors are stopped: memory, processors and devices are as before the guest's first
    /// instruction, with what it boots loaded anew; disks and networks stay open. May block, and waits for no disk.
    ///
    /// # Errors
    /// When what it boots is not to be had here any more. The machine is of no use then.
    fn reset(&self) -> Result<(), HostError>;

    /// The guest's memory, for one attempt to send it. By default these are the pages of [`source`](Self::source).
    fn outgoing(&self) -> OutgoingMemory {
        OutgoingMemory::Pages(self.source())
    }

    /// Where the guest's memory arrives. By default these are the pages of [`sink`](Self::sink).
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

    /// Has the processors rest for so much of the time, percent; 0: none. While they rest they can be stopped as ever.
    fn slow_down(&self, percent: u8);

    /// Tells the networks once where the machine is.
    async fn announce(&self);

    /// What the self-checking guest reported, where that is what runs and it has.
    fn guest_report(&self) -> Option<GuestReport>;

    /// What the machine costs its host.
    fn usage(&self) -> HostUsage;

    /// The network cards that put memory into another host's by themselves, where this process has opened them.
    fn rdma(&self) -> Option<&Devices> {
        None
    }

    /// What confines the processes of the machine, as it holds now.
    fn measures(&self) -> Vec<Measure>;
}

const NO_PAGES: NoMemory = NoMemory("this hypervisor gives no access to guest pages");

/// How the migration engine gets a guest's memory.
pub enum OutgoingMemory {
    /// The engine reads the pages.
    Pages(Arc<dyn MemorySource>),
    /// The hypervisor serializes them.
    Stream(Arc<dyn StreamSource>),
}

/// How the migration engine delivers a guest's memory.
pub enum IncomingMemory {
    /// The engine writes the pages.
    Pages(Arc<dyn MemorySink>),
    /// The hypervisor reads them from a stream.
    Stream(Arc<dyn StreamSink>),
}

/// What the guest or a device wants of the machine.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MachineEvent {
    /// The guest has switched itself off.
    ShutDown,
    /// The guest asked for a reset: it reboots.
    Reset,
    /// The guest or a device cannot go on, and how.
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
    /// Why the machine would not be sent.
    pub move_blocked: Option<String>,
}

/// What the machine costs its host.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HostUsage {
    /// Processor time of its processes, ns.
    pub cpu_ns: u64,
    /// Memory that is there.
    pub memory_resident_bytes: u64,
}

/// What the self-checking guest last reported.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GuestReport {
    /// Steps made.
    pub steps: u64,
    /// The highest number that it knows to be on stable storage.
    pub flushed: u64,
    /// Checks of memory.
    pub memory_checks: u64,
    /// Checks of the disk.
    pub disk_checks: u64,
    /// Failed checks.
    pub errors: u64,
    /// The first of them in words; empty without one.
    pub error: String,
    /// The longest gap between two steps that it ever saw, ns.
    pub longest_gap_ns: u64,
    /// The highest valid number on its disk when it booted.
    pub found_at_boot: u64,
}
