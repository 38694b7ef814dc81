//! The interfaces between the VM and its devices.
//!
//! ```text
//!   vCPU thread ── exit ──► Bus ──► BusDevice::{read, write}        (may block in ExitContext::wait)
//!   ioeventfd ── DeviceContext::notify ──► EventFd ──► the device's tokio task
//!   device ── IrqLine::trigger ──► KVM's irqchip; also ends every ExitContext::wait
//!   machine ── Migratable::{quiesce, save, restore, resume} ──► device
//! ```
//!
//! A device is an `Arc` with interior mutability, shared by the buses, its own tasks and the VM. Devices write guest memory only
//! through vm-memory, whose bitmap marks the pages dirty. A disk's backend is `storage_disk::disk::Disk`, which waits instead of
//! failing; the VM, not the device, holds, drains and re-keys it. Each device is created by
//! `Device::new(&DeviceContext, …) -> Result<Arc<Device>, …>`, and the VM adds it to a bus (see [`crate::builtin::layout`]).

pub mod i8042;
pub mod power;
pub mod selfcheck;
pub mod serial;
#[cfg(test)]
pub(crate) mod testing;
pub mod virtio;

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use host_util::lock::{LockResultExt, MutexExt};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::mpsc;
use vm_memory::GuestMemoryMmap;
use vm_memory::bitmap::AtomicBitmap;
use vmm_sys_util::eventfd::EventFd;

pub use monitor_core::hypervisor::MachineEvent;

/// The guest's memory, shared by vCPUs and devices; its bitmap marks what devices wrote.
pub type GuestMemory = Arc<GuestMemoryMmap<AtomicBitmap>>;

/// A device behind ports or memory-mapped registers.
pub trait BusDevice: Send + Sync {
    /// The guest reads `data.len()` bytes (1, 2, 4 or 8; MMIO may be any up to 8) at `offset` from
    /// the range's start. `data` is all ones at first, which is what an absent register reads as.
    fn read(&self, offset: u64, data: &mut [u8], context: &ExitContext<'_>);
    /// The guest writes `data` at `offset` from the range's start.
    fn write(&self, offset: u64, data: &[u8], context: &ExitContext<'_>);
}

/// A device whose state migrates with the VM.
///
/// A migration pauses the vCPUs, calls `quiesce` on all devices while the disks still work, drains and holds the disks,
/// and calls `save`. After a committed abort, the source calls `resume`. Otherwise the destination calls `restore` on a
/// device that never ran, then `resume`. A new device is quiesced: it touches guest memory only after its first
/// `resume`.
#[async_trait]
pub trait Migratable: Send + Sync {
    /// Returns the device type, with an index if there can be several: `serial`, `virtio-blk:0`.
    fn kind(&self) -> String;
    /// The version of the state that `save` writes.
    fn version(&self) -> u32;
    /// Returns whether a saved VM may lack this device, in which case its guest does not know of it.
    fn may_be_absent(&self) -> bool {
        false
    }
    /// Returns the state as [`encode_state`] writes it. Fails unless the device is quiesced.
    fn save(&self) -> Result<Vec<u8>, StateError>;
    /// Restores the state of a device of the same kind. Fails on an unknown version, and on any unknown, missing or
    /// out-of-range value.
    fn restore(&self, version: u32, state: &[u8]) -> Result<(), StateError>;
    /// Takes no new work from the guest's queues and returns when all work taken is complete: used
    /// rings written, interrupts raised. Work that is available and not taken stays in the queue.
    async fn quiesce(&self) {}
    /// Returns the device to its initial state. Requests in flight are never completed, and data that they read from
    /// guest memory after the reset is not used.
    fn reset(&self);
    /// Resumes work and polls the queues, because a notification may have been lost. Called whenever the vCPUs resume,
    /// so it must be harmless for a device that was not quiesced, as after a freeze.
    fn resume(&self) {}
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StateError {
    #[error("{kind} is not quiesced")]
    NotQuiesced { kind: String },
    #[error(
        "{kind} was saved in version {found}, but this monitor supports {known}: upgrade this node, or migrate to a newer one"
    )]
    Version {
        kind: String,
        found: u32,
        known: u32,
    },
    #[error("the saved state of {kind} is not valid: {reason}")]
    Invalid { kind: String, reason: String },
}

/// Serializes a state. Its type should use `deny_unknown_fields`, so that a destination ignores nothing.
pub fn encode_state<T: Serialize>(kind: &str, state: &T) -> Result<Vec<u8>, StateError> {
    serde_json::to_vec(state).map_err(|error| StateError::Invalid {
        kind: kind.into(),
        reason: error.to_string(),
    })
}

/// Reads what [`encode_state`] wrote.
pub fn decode_state<T: DeserializeOwned>(kind: &str, state: &[u8]) -> Result<T, StateError> {
    serde_json::from_slice(state).map_err(|error| StateError::Invalid {
        kind: kind.into(),
        reason: error.to_string(),
    })
}

/// Address ranges and the device behind each; built once, then only read.
#[derive(Clone, Default)]
pub struct Bus {
    ranges: BTreeMap<u64, (u64, Arc<dyn BusDevice>)>,
}

/// A range that another device has already.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the range {base:#x}+{length:#x} is in use or empty")]
pub struct RangeTaken {
    pub base: u64,
    pub length: u64,
}

impl Bus {
    /// Puts a device at `base`, over `length` addresses.
    pub fn insert(
        &mut self,
        base: u64,
        length: u64,
        device: Arc<dyn BusDevice>,
    ) -> Result<(), RangeTaken> {
        let taken = RangeTaken { base, length };
        let end = base
            .checked_add(length)
            .filter(|_| length > 0)
            .ok_or(taken.clone())?;
        if let Some((&before, (before_length, _))) = self.ranges.range(..end).next_back()
            && before + before_length > base
        {
            return Err(taken);
        }
        self.ranges.insert(base, (length, device));
        Ok(())
    }

    /// The device at `address` and the offset in its range; `None` where there is none.
    pub fn find(&self, address: u64) -> Option<(&dyn BusDevice, u64)> {
        let (&base, (length, device)) = self.ranges.range(..=address).next_back()?;
        let offset = address - base;
        (offset < *length).then_some((device.as_ref(), offset))
    }

    /// A guest's read; all ones where there is no device.
    pub fn read(&self, address: u64, data: &mut [u8], context: &ExitContext<'_>) {
        data.fill(0xff);
        if let Some((device, offset)) = self.find(address) {
            device.read(offset, data, context);
        }
    }

    /// A guest's write; without effect where there is no device.
    pub fn write(&self, address: u64, data: &[u8], context: &ExitContext<'_>) {
        if let Some((device, offset)) = self.find(address) {
            device.write(offset, data, context);
        }
    }
}

impl fmt::Debug for Bus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list()
            .entries(self.ranges.iter().map(|(base, (length, _))| (base, length)))
            .finish()
    }
}

/// The context of the vCPU exit that a device handles.
#[derive(Clone, Copy, Debug)]
pub struct ExitContext<'a> {
    /// The vCPU that exited.
    pub vcpu: u32,
    wake: &'a WakeHub,
    seen: &'a AtomicU64,
}

/// The reason that [`ExitContext::wait`] returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WaitOutcome {
    /// An interrupt was raised, or the VM is about to pause. The wakeup may be spurious for the guest, which then waits
    /// again.
    Woken,
    TimedOut,
}

impl<'a> ExitContext<'a> {
    /// The context of an exit of `vcpu`, whose last wait saw generation `seen` of the hub.
    pub fn new(vcpu: u32, wake: &'a WakeHub, seen: &'a AtomicU64) -> Self {
        ExitContext { vcpu, wake, seen }
    }

    /// Blocks the vCPU in its exit until a wakeup or `timeout`. A wakeup since this vCPU's last wait counts, so none is
    /// lost between the guest's check and its wait.
    pub fn wait(&self, timeout: Duration) -> WaitOutcome {
        let (generation, waited) = self.wake.wait(self.seen.load(Ordering::Relaxed), timeout);
        self.seen.store(generation, Ordering::Relaxed);
        waited
    }
}

/// Ends the waits of vCPUs that block inside an exit.
#[derive(Debug, Default)]
pub struct WakeHub {
    generation: Mutex<u64>,
    changed: Condvar,
}

impl WakeHub {
    /// Wakes all waiting vCPUs.
    pub fn wake_all(&self) {
        *self.generation.locked() += 1;
        self.changed.notify_all();
    }

    /// Waits until the generation differs from `seen`, and returns it.
    fn wait(&self, seen: u64, timeout: Duration) -> (u64, WaitOutcome) {
        let deadline = Instant::now() + timeout;
        let mut generation = self.generation.locked();
        while *generation == seen {
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return (seen, WaitOutcome::TimedOut);
            }
            generation = self
                .changed
                .wait_timeout(generation, left)
                .ignore_poison()
                .0;
        }
        (*generation, WaitOutcome::Woken)
    }
}

/// The receiver of interrupts: KVM's irqchip, or a recorder in a test.
pub trait InterruptController: Send + Sync {
    /// Sets line `irq`; an edge is `true` followed by `false`. Synchronous, so a state that is saved afterwards
    /// includes the change.
    fn set_line(&self, irq: u32, high: bool);
}

/// One interrupt line of one device.
#[derive(Clone)]
pub struct IrqLine {
    controller: Arc<dyn InterruptController>,
    wake: Arc<WakeHub>,
    irq: u32,
}

impl IrqLine {
    pub fn irq(&self) -> u32 {
        self.irq
    }

    /// Raises an edge-triggered interrupt, and ends the waits of vCPUs that block inside an exit.
    pub fn trigger(&self) {
        self.controller.set_line(self.irq, true);
        self.controller.set_line(self.irq, false);
        self.wake.wake_all();
    }
}

impl fmt::Debug for IrqLine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("IrqLine")
            .field("irq", &self.irq)
            .finish_non_exhaustive()
    }
}

/// Turns a guest's write to one address into an event without an exit to user space (ioeventfd).
pub trait NotifyRegistry: Send + Sync {
    /// An event for 4-byte writes of `value` at the guest-physical `address`; the bus never sees them.
    fn register_mmio(&self, address: u64, value: u32) -> io::Result<EventFd>;
}

/// Reports the guest's shutdown, reset or failure to the monitor.
///
/// The first event is recorded on the vCPU's thread. A guest signals it only once, and the source cannot act on it if a
/// cutover follows immediately. The event is therefore saved with the VM, and repeated whenever the guest resumes, on
/// either node.
#[derive(Clone, Debug)]
pub struct MachineEvents {
    send: mpsc::Sender<MachineEvent>,
    first: Arc<Mutex<Option<MachineEvent>>>,
}

impl MachineEvents {
    pub fn new(send: mpsc::Sender<MachineEvent>) -> MachineEvents {
        MachineEvents {
            send,
            first: Arc::default(),
        }
    }

    /// Reports an event.
    pub fn tell(&self, event: MachineEvent) {
        self.first().get_or_insert_with(|| event.clone());
        // A full queue already contains an event.
        let _ = self.send.try_send(event);
    }

    /// Returns the first event since the last reset.
    pub(crate) fn pending(&self) -> Option<MachineEvent> {
        self.first().clone()
    }

    /// Restores the pending event of a migrated VM.
    pub fn restore(&self, said: Option<MachineEvent>) {
        if said.is_some() {
            *self.first() = said;
        }
    }

    /// Clears the pending event after a reset.
    pub fn forget(&self) {
        *self.first() = None;
    }

    /// Reports the pending event again.
    pub fn repeat(&self) {
        if let Some(event) = self.pending() {
            // A full queue already contains an event.
            let _ = self.send.try_send(event);
        }
    }

    fn first(&self) -> MutexGuard<'_, Option<MachineEvent>> {
        self.first.locked()
    }
}

/// The resources that every device is built with.
#[derive(Clone)]
pub struct DeviceContext {
    pub memory: GuestMemory,
    /// See [`DeviceContext::irq_line`].
    pub interrupts: Arc<dyn InterruptController>,
    /// Makes ioeventfds.
    pub notify: Arc<dyn NotifyRegistry>,
    /// Ends waits inside exits.
    pub wake: Arc<WakeHub>,
    /// Runs the devices' tasks.
    pub runtime: tokio::runtime::Handle,
    /// Receives the guest's shutdown, reset or failure.
    pub events: MachineEvents,
}

impl DeviceContext {
    /// The line numbered `irq`.
    pub fn irq_line(&self, irq: u32) -> IrqLine {
        IrqLine {
            controller: self.interrupts.clone(),
            wake: self.wake.clone(),
            irq,
        }
    }
}

impl fmt::Debug for DeviceContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DeviceContext").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Nothing;

    impl BusDevice for Nothing {
        fn read(&self, _: u64, data: &mut [u8], _: &ExitContext<'_>) {
            data.fill(0);
        }
        fn write(&self, _: u64, _: &[u8], _: &ExitContext<'_>) {}
    }

    #[test]
    fn ranges_do_not_overlap_and_gaps_read_as_ones() {
        let mut bus = Bus::default();
        bus.insert(0x10, 4, Arc::new(Nothing)).unwrap();
        bus.insert(0x14, 4, Arc::new(Nothing)).unwrap();
        for (base, length) in [
            (0x10, 1),
            (0x0f, 2),
            (0x17, 1),
            (0x00, 0x100),
            (0x20, 0),
            (u64::MAX, 2),
        ] {
            assert_eq!(
                bus.insert(base, length, Arc::new(Nothing)),
                Err(RangeTaken { base, length })
            );
        }
        let (wake, seen) = (WakeHub::default(), AtomicU64::new(0));
        let context = ExitContext::new(0, &wake, &seen);
        let mut data = [7];
        bus.read(0x17, &mut data, &context);
        assert_eq!(data, [0]);
        bus.read(0x18, &mut data, &context);
        assert_eq!(data, [0xff]);
    }

    #[test]
    fn wakeup_before_a_wait_is_not_lost() {
        let (wake, seen) = (WakeHub::default(), AtomicU64::new(0));
        let context = ExitContext::new(0, &wake, &seen);
        wake.wake_all();
        assert_eq!(context.wait(Duration::from_secs(60)), WaitOutcome::Woken);
        assert_eq!(
            context.wait(Duration::from_millis(1)),
            WaitOutcome::TimedOut
        );
    }
}
