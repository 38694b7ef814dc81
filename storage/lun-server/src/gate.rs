//! The gate through which every write of a session passes, so that all of them can be stopped and awaited.

use std::collections::BTreeSet;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use host_util::lock::MutexExt;
use lun_layout::{Buffer, Device};
use storage_disk::aio::{Direction, Queue, Reservation};
use tokio::sync::Notify;

use crate::array::Array;
use crate::runtime::{Runtime, Safeguard};
use crate::scsi::is_conflict;

/// A write that takes this long may have been sent again on another path, while the array still had the original.
const SLOW_WRITE: Duration = Duration::from_secs(2);
/// A faster write cannot have failed over to another path, and does not pay for a look at the paths.
const FAST_WRITE: Duration = Duration::from_millis(10);

/// A device that refuses writes while it is closed, as it is at first.
pub(crate) struct Gate {
    pub(crate) array: Arc<dyn Array>,
    runtime: &'static dyn Runtime,
    state: Mutex<State>,
    /// Signaled when the array has refused a write, and when a write ends behind the closed gate.
    changed: Notify,
}

struct State {
    is_open: bool,
    writes: usize,
    /// Those of `writes` that the array has accepted or refused, and that only wait for the settle time.
    settling: usize,
    settle: Duration,
    paths: BTreeSet<String>,
    /// The last sign that a command of this host may still be inside the array.
    doubt: Option<Instant>,
}

impl Gate {
    pub(crate) fn new(runtime: &'static dyn Runtime, array: Arc<dyn Array>) -> Gate {
        let state = State {
            is_open: false,
            writes: 0,
            settling: 0,
            settle: Duration::ZERO,
            paths: array.paths(),
            doubt: None,
        };
        Gate {
            array,
            runtime,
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

    /// Like [`Gate::drain`], but does not wait for answered writes to settle, which is no sign of a failed device.
    pub(crate) async fn answered(&self) {
        self.close();
        self.until(|state| state.writes == state.settling).await;
    }

    fn count(&self, change: impl FnOnce(&mut State)) {
        let mut state = self.state.locked();
        change(&mut state);
        if !state.is_open {
            self.changed.notify_waiters();
        }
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

    /// Returns the working paths, and records whether one has failed since the last call.
    pub(crate) fn paths(&self) -> BTreeSet<String> {
        let paths = self.array.paths();
        let mut state = self.state.locked();
        if !std::mem::replace(&mut state.paths, paths.clone()).is_subset(&paths) {
            state.doubt = Some(self.runtime.now());
        }
        paths
    }

    /// Whether the kernel may have sent a write twice.
    fn may_have_repeated(&self, began: Instant) -> bool {
        let took = self.runtime.elapsed(began);
        if took < FAST_WRITE {
            return false;
        }
        self.paths();
        took >= SLOW_WRITE || self.state.locked().doubt >= Some(began)
    }

    /// Waits until the array has executed any original of a completed write. Call this before passing anything on.
    pub(crate) async fn settled(&self) {
        self.paths();
        let until = {
            let state = self.state.locked();
            state.doubt.map(|since| since + state.settle)
        };
        if let Some(until) = until {
            self.runtime.sleep_until(until).await;
        }
    }

    fn pass<T>(&self, write: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        let (settle, began) = (self.admit()?, self.runtime.now());
        let result = write();
        let settling = self.begin_settling(began, result.as_ref().err());
        if settling.is_some() {
            self.runtime.sleep_blocking(settle);
        }
        self.end(settling);
        result
    }

    /// Like [`Device::write_at`], without a thread. The gate never drains if the caller drops this future.
    pub(crate) async fn write_queued(
        self: Arc<Gate>,
        queue: &Queue<Buffer>,
        reservation: Reservation,
        data: Buffer,
        offset: u64,
    ) -> io::Result<()> {
        let (settle, began) = (self.admit()?, self.runtime.now());
        // The guard keeps the device locked, even if the runtime shuts down.
        let result = queue
            .submit(reservation, Direction::Write, data, offset, self.clone())
            .await;
        let settling = self.begin_settling(began, result.as_ref().err());
        if settling.is_some() {
            self.runtime.sleep(settle).await;
        }
        self.end(settling);
        result.map(drop)
    }

    /// Counts a write, and returns the settle time.
    fn admit(&self) -> io::Result<Duration> {
        let mut state = self.state.locked();
        if !state.is_open && !self.runtime.omits(Safeguard::GateRefuses) {
            return Err(io::Error::other("this host is registering with the LUN"));
        }
        state.writes += 1;
        Ok(state.settle)
    }

    /// Decides whether a write that the kernel has reported must settle. If so, returns its share of `settling`.
    fn begin_settling(&self, began: Instant, error: Option<&io::Error>) -> Option<usize> {
        let has_failed = match error {
            Some(error) if is_conflict(error) => {
                self.close();
                false
            }
            Some(error) => error.kind() != io::ErrorKind::StorageFull,
            None => false,
        };
        // The next write to the same place may follow at once, so no copy of this one may land after the report.
        (has_failed || self.may_have_repeated(began)).then(|| {
            let answered = usize::from(!has_failed);
            self.count(|state| state.settling += answered);
            answered
        })
    }

    fn end(&self, settling: Option<usize>) {
        self.count(|state| {
            state.settling -= settling.unwrap_or(0);
            state.writes -= 1;
        });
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

    fn unmap(&self, offset: u64, length: u64) -> io::Result<bool> {
        self.pass(|| self.array.unmap(offset, length))
    }

    fn flush(&self) -> io::Result<()> {
        self.pass(|| self.array.flush())
    }
}
