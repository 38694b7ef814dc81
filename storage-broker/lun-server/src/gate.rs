//! The gate through which every write of a session passes, so that all of them can be stopped and awaited.

use std::io;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use host_util::lock::MutexExt;
use lun_layout::Device;
use tokio::sync::Notify;

use crate::array::Array;
use crate::scsi::is_conflict;

/// A write that takes this long may have been sent again on another path, while the array still had the original.
const SLOW_WRITE: Duration = Duration::from_secs(2);

/// A device that refuses writes while it is closed, as it is at first.
pub(crate) struct Gate {
    pub(crate) array: Arc<dyn Array>,
    state: Mutex<State>,
    /// Signaled when the array has refused a write, and when the last write has ended.
    changed: Notify,
}

struct State {
    is_open: bool,
    writes: usize,
    settle: Duration,
    /// The last sign that a command of this host may still be inside the array.
    doubt: Option<Instant>,
}

impl Gate {
    pub(crate) fn new(array: Arc<dyn Array>) -> Gate {
        let state = State {
            is_open: false,
            writes: 0,
            settle: Duration::ZERO,
            doubt: None,
        };
        Gate {
            array,
            state: Mutex::new(state),
            changed: Notify::new(),
        }
    }

    pub(crate) fn open(&self, settle: Duration) {
        let mut state = self.state.locked();
        (state.is_open, state.settle) = (true, settle);
    }

    pub(crate) fn is_open(&self) -> bool {
        self.state.locked().is_open
    }

    pub(crate) fn close(&self) {
        self.state.locked().is_open = false;
        self.changed.notify_waiters();
    }

    pub(crate) async fn closed(&self) {
        self.until(|state| !state.is_open).await;
    }

    /// Closes the gate, and waits until the kernel has none of its writes left. That can take as long as multipath
    /// queues them.
    pub(crate) async fn drain(&self) {
        self.close();
        self.until(|state| state.writes == 0).await;
    }

    async fn until(&self, holds: fn(&State) -> bool) {
        loop {
            let changed = self.changed.notified();
            if holds(&self.state.locked()) {
                return;
            }
            changed.await;
        }
    }

    /// Records that a path has failed.
    pub(crate) fn doubt(&self) {
        self.state.locked().doubt = Some(Instant::now());
    }

    /// Waits until the array has executed any original of a completed write. Call this before passing anything on.
    pub(crate) async fn settled(&self) {
        let until = {
            let state = self.state.locked();
            state.doubt.map(|since| since + state.settle)
        };
        if let Some(until) = until {
            tokio::time::sleep_until(until.into()).await;
        }
    }

    fn pass(&self, write: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        let settle = {
            let mut state = self.state.locked();
            if !state.is_open {
                return Err(io::Error::other("this host is registering with the LUN"));
            }
            state.writes += 1;
            state.settle
        };
        let began = Instant::now();
        let result = write();
        match &result {
            Err(error) if is_conflict(error) => self.close(),
            // The layout and the clients repeat a failed write, so it must not land after it has been reported.
            Err(error) if error.kind() != io::ErrorKind::StorageFull => std::thread::sleep(settle),
            _ => {}
        }
        let mut state = self.state.locked();
        if began.elapsed() >= SLOW_WRITE {
            state.doubt = Some(Instant::now());
        }
        state.writes -= 1;
        if state.writes == 0 && !state.is_open {
            self.changed.notify_waiters();
        }
        result
    }
}

impl Device for Gate {
    fn size_bytes(&self) -> io::Result<u64> {
        self.array.size_bytes()
    }

    fn sector_bytes(&self) -> u64 {
        self.array.sector_bytes()
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.array.read_at(buffer, offset)
    }

    fn write_at(&self, data: &[u8], offset: u64) -> io::Result<()> {
        self.pass(|| self.array.write_at(data, offset))
    }

    fn zero(&self, offset: u64, length: u64) -> io::Result<()> {
        self.pass(|| self.array.zero(offset, length))
    }

    fn flush(&self) -> io::Result<()> {
        self.pass(|| self.array.flush())
    }
}
