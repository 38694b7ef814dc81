//! A fixture for device tests, which needs no KVM and records interrupts.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use host_util::testing::wait_until;
use tokio::sync::mpsc;
use vmm_sys_util::eventfd::EventFd;

use super::{
    BusDevice, DeviceContext, ExitContext, InterruptController, MachineEvent, MachineEvents,
    NotifyRegistry, WaitOutcome, WakeHub,
};
use crate::builtin::memory;

pub(crate) const MEMORY_MIB: u64 = 8;

/// The environment of a device under test.
pub(crate) struct Bench {
    pub(crate) context: DeviceContext,
    pub(crate) events: mpsc::Receiver<MachineEvent>,
    pub(crate) lines: Arc<Lines>,
    seen: AtomicU64,
}

/// Counts the edges of interrupt lines.
#[derive(Default)]
pub(crate) struct Lines(Mutex<Vec<u32>>);

impl Lines {
    /// Counts the interrupts on line `irq`.
    pub(crate) fn edges(&self, irq: u32) -> usize {
        self.0
            .lock()
            .unwrap()
            .iter()
            .filter(|line| **line == irq)
            .count()
    }
}

impl InterruptController for Lines {
    fn set_line(&self, irq: u32, high: bool) {
        if high {
            self.0.lock().unwrap().push(irq);
        }
    }
}

/// Refuses ioeventfds, so that notifications arrive as register writes.
#[derive(Default)]
pub(crate) struct Notifications;

impl NotifyRegistry for Notifications {
    fn register_mmio(&self, _: u64, _: u32) -> io::Result<EventFd> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

impl Bench {
    /// Creates the fixture on the current runtime.
    pub(crate) fn new() -> Self {
        let (sender, events) = mpsc::channel(16);
        let lines = Arc::new(Lines::default());
        let context = DeviceContext {
            memory: memory::allocate(MEMORY_MIB, memory::Backing::Own).unwrap(),
            interrupts: lines.clone(),
            notify: Arc::new(Notifications),
            wake: Arc::new(WakeHub::default()),
            runtime: tokio::runtime::Handle::current(),
            events: MachineEvents::new(sender),
        };
        Self {
            context,
            events,
            lines,
            seen: AtomicU64::new(0),
        }
    }

    /// The guest writes to a device.
    pub(crate) fn write(&self, device: &dyn BusDevice, offset: u64, data: &[u8]) {
        device.write(
            offset,
            data,
            &ExitContext::new(0, &self.context.wake, &self.seen),
        );
    }

    /// Returns the outcome of a wait that does not block.
    pub(crate) fn try_wait(&self) -> WaitOutcome {
        ExitContext::new(0, &self.context.wake, &self.seen).wait(Duration::ZERO)
    }

    /// The guest reads one byte from a device.
    pub(crate) fn read_byte(&self, device: &dyn BusDevice, offset: u64) -> u8 {
        let mut data = [0xff];
        device.read(
            offset,
            &mut data,
            &ExitContext::new(0, &self.context.wake, &self.seen),
        );
        data[0]
    }
}

pub(crate) async fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let look = async || Ok(holds().then_some(()));
    wait_until(what, look).await.unwrap();
}

pub(crate) fn load(count: &AtomicU64) -> u64 {
    count.load(Ordering::SeqCst)
}
