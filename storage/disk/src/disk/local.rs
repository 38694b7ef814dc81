//! A disk in a local directory or on a block device.
//!
//! A device bypasses the page cache (see [`crate::device`]), and so does a file after [`LocalDisk::with_direct_io`]. Linux AIO
//! is synchronous through the page cache, so only direct reads and writes use it. All other calls run on blocking threads.
//!
//! No server enforces fencing here. Only the Raft log, the lease deadline and, for class `time`, the watchdog keep two nodes from
//! writing to one disk.

mod caching;
mod space;

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use bytes::{Bytes, BytesMut};
use cluster_model::ids::Token;
use host_util::lock::MutexExt;
use nix::fcntl::OFlag;
use nix::sys::stat::Mode;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, watch};

use self::caching::Caching;
use super::shared_flush::SharedFlush;
use super::{
    Disk, DiskError, DiskSpec, DiskState, DiskStatistics, DiskStatus, DrainError, Drained, Extent,
    OpenError, RekeyError, check_range, open_beneath,
};
use crate::aio::{DISK_DEPTH, Direction, Queue};
use crate::device;
use crate::latency::LatencyHistogram;
use crate::nfs::IN_FLIGHT_MAX;
use crate::volume::VolumeAddress;

/// The retry interval after an I/O error, such as a full file system.
const STALL_PAUSE: Duration = Duration::from_secs(1);

/// A disk's open file or device.
#[derive(Debug)]
pub struct LocalFile {
    file: File,
    size_bytes: u64,
    is_device: bool,
    caching: Arc<Caching>,
}

impl LocalFile {
    /// Wraps a file that was opened elsewhere.
    ///
    /// # Errors
    /// If it is not a regular file, or its size is unavailable.
    pub fn handed(file: File) -> io::Result<LocalFile> {
        let metadata = file.metadata()?;
        if !metadata.is_file() {
            return Err(io::Error::other("it is not a regular file"));
        }
        Ok(LocalFile {
            file,
            size_bytes: metadata.len(),
            is_device: false,
            caching: Caching::new(false),
        })
    }

    pub fn into_file(self) -> File {
        self.file
    }

    /// Duplicates the file descriptor.
    pub fn try_clone(&self) -> io::Result<LocalFile> {
        Ok(LocalFile {
            file: self.file.try_clone()?,
            caching: self.caching.clone(),
            ..*self
        })
    }
}

/// Decides whether a write may still start. It is asked on the writing thread, just before the system call.
pub trait WriteGuard: std::fmt::Debug + Send + Sync {
    /// Whether writing is allowed at this moment.
    fn allows_writes(&self) -> bool;
}

/// A disk in a directory or on a device.
#[derive(Debug)]
pub struct LocalDisk {
    file: Arc<File>,
    size_bytes: AtomicU64,
    is_device: bool,
    caching: Arc<Caching>,
    /// Requests that consist of whole units use direct I/O.
    direct_unit_bytes: Option<u64>,
    flush: SharedFlush,
    /// Locked by the thread that flushes, which can outlive its caller.
    sync_turn: Arc<Mutex<()>>,
    held: watch::Sender<bool>,
    status: watch::Sender<DiskStatus>,
    /// Started at the first request, so that its thread inherits the sandbox.
    queue: OnceLock<Option<Queue<BytesMut>>>,
    /// Limits the blocking threads in use.
    threads: Semaphore,
    /// The runtime that provides them; `None` for each caller's own.
    runtime: Option<Handle>,
    counters: Arc<Counters>,
    read_bytes: AtomicU64,
    written_bytes: AtomicU64,
    latency: LatencyHistogram,
    guard: Option<Arc<dyn WriteGuard>>,
}

/// Counts unfinished requests, including those that only a blocking thread still runs.
#[derive(Debug, Default)]
struct Counters {
    open: watch::Sender<usize>,
    writes: AtomicU32,
}

/// Counts a request until both its caller and its thread have dropped it.
struct PendingRequest {
    counters: Arc<Counters>,
    is_write: bool,
}

impl PendingRequest {
    fn new(counters: &Arc<Counters>, is_write: bool) -> Arc<Self> {
        counters.open.send_modify(|count| *count += 1);
        Arc::new(PendingRequest {
            counters: counters.clone(),
            is_write,
        })
    }
}

impl Drop for PendingRequest {
    fn drop(&mut self) {
        self.counters.open.send_modify(|count| *count -= 1);
    }
}

/// A request that may reach the file, unlike one that waits for a held disk.
struct InFlight(Arc<PendingRequest>);

impl InFlight {
    fn new(counted: Arc<PendingRequest>) -> InFlight {
        let writes = &counted.counters.writes;
        writes.fetch_add(counted.is_write.into(), Ordering::SeqCst);
        InFlight(counted)
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        let writes = &self.0.counters.writes;
        writes.fetch_sub(self.0.is_write.into(), Ordering::SeqCst);
    }
}

impl LocalDisk {
    /// Opens a disk. Symbolic links must not lead out of the volume's directory.
    pub async fn open(spec: &DiskSpec) -> Result<LocalDisk, OpenError> {
        let asked = spec.clone();
        let opened = host_util::spawn_blocking(move || LocalDisk::open_file(&asked)).await;
        let file = opened.unwrap_or_else(|error| {
            Err(OpenError::Io {
                directory: Default::default(),
                path: spec.path.clone(),
                source: io::Error::other(error),
            })
        })?;
        // A disk on NFS has no local file.
        let file = file.ok_or_else(|| OpenError::NotFound {
            volume: spec.volume.to_string(),
            path: spec.path.clone(),
        })?;
        Ok(LocalDisk::from_file(file, spec))
    }

    /// Opens only the file or device, before a process loses the right to do so. Returns `None` for a served volume. Blocks.
    pub fn open_file(spec: &DiskSpec) -> Result<Option<LocalFile>, OpenError> {
        match &spec.volume {
            VolumeAddress::Nfs(_) | VolumeAddress::Session(_) | VolumeAddress::Lun(_) => Ok(None),
            VolumeAddress::Directory(directory) => open_in(directory, spec).map(Some),
            VolumeAddress::Device(url) => {
                let (file, size_bytes) = device::open(url, spec.arrives)?;
                Ok(Some(LocalFile {
                    file,
                    size_bytes,
                    is_device: true,
                    caching: Caching::new(true),
                }))
            }
        }
    }

    /// Creates a disk from the result of [`LocalDisk::open_file`].
    pub fn from_file(opened: LocalFile, spec: &DiskSpec) -> LocalDisk {
        LocalDisk {
            file: Arc::new(opened.file),
            // During a resize, the file is larger than the size that the VM knows.
            size_bytes: AtomicU64::new(opened.size_bytes.min(spec.size_bytes_max)),
            is_device: opened.is_device,
            caching: opened.caching,
            direct_unit_bytes: opened.is_device.then_some(device::BLOCK_BYTES),
            flush: SharedFlush::default(),
            sync_turn: Arc::default(),
            held: watch::Sender::new(false),
            status: watch::Sender::new(DiskStatus {
                state: DiskState::Ready,
                token: spec.token,
            }),
            queue: OnceLock::new(),
            threads: Semaphore::new(IN_FLIGHT_MAX),
            runtime: None,
            counters: Arc::default(),
            read_bytes: AtomicU64::new(0),
            written_bytes: AtomicU64::new(0),
            latency: LatencyHistogram::new(Instant::now()),
            guard: None,
        }
    }

    /// Bypasses the page cache for aligned requests, if the file system supports that. This takes a thread and a share of
    /// `fs.aio-max-nr`. Other processes may read the file meanwhile, but must not write it.
    #[must_use]
    pub fn with_direct_io(mut self) -> LocalDisk {
        if !self.is_device {
            self.direct_unit_bytes = caching::direct_unit_bytes(&self.file);
        }
        self
    }

    /// Makes every write depend on `guard`. A write that is under way keeps the guard alive.
    #[must_use]
    pub fn guarded_by(self, guard: Arc<dyn WriteGuard>) -> LocalDisk {
        LocalDisk {
            guard: Some(guard),
            ..self
        }
    }

    /// Uses the blocking threads of `runtime` for all callers, so that several disks share its limit on threads.
    #[must_use]
    pub fn blocking_on(self, runtime: Handle) -> LocalDisk {
        LocalDisk {
            runtime: Some(runtime),
            ..self
        }
    }

    fn check(&self, offset: u64, length: u64) -> Result<(), DiskError> {
        check_range(offset, length, self.size_bytes())?;
        if self.is_device && !device::is_block_aligned(offset, length) {
            return Err(DiskError::NotWhole { offset, length });
        }
        Ok(())
    }

    fn is_direct(&self, offset: u64, length: u64) -> bool {
        self.direct_unit_bytes
            .is_some_and(|unit| offset.is_multiple_of(unit) && length.is_multiple_of(unit))
    }

    fn set_state(&self, state: DiskState) {
        self.status.send_if_modified(|status| {
            // `Failed` is permanent.
            if status.state == state || matches!(status.state, DiskState::Failed { .. }) {
                return false;
            }
            status.state = state;
            true
        });
    }

    /// Marks a request as in flight once the disk is not held. Counting comes first, so that a concurrent `hold` cannot
    /// miss it.
    async fn begin(&self, counted: &Arc<PendingRequest>) -> InFlight {
        loop {
            let _ = self.held.subscribe().wait_for(|held| !held).await;
            let in_flight = InFlight::new(counted.clone());
            if !self.is_held() {
                return in_flight;
            }
        }
    }

    /// Returns the queue for direct I/O. A guarded disk has none, because a write could wait in it after the guard's consent.
    fn queue(&self) -> Option<&Queue<BytesMut>> {
        if self.guard.is_some() {
            return None;
        }
        let start = || Queue::start(self.file.clone(), DISK_DEPTH);
        self.queue.get_or_init(start).as_ref()
    }

    /// Like [`LocalDisk::run`], for a read or write without a thread. Returns `None` if the request needs one.
    async fn transfer(
        &self,
        counted: &Arc<PendingRequest>,
        offset: u64,
        length: usize,
        buffer: impl Fn() -> BytesMut + Send + Sync,
    ) -> Option<BytesMut> {
        if !self.is_direct(offset, length as u64) {
            return None;
        }
        let queue = self.queue()?;
        let direction = if counted.is_write {
            Direction::Write
        } else {
            Direction::Read
        };
        loop {
            let in_flight = self.begin(counted).await;
            let room = queue.reserve(length).await;
            let guard = (in_flight, self.caching.try_direct()?);
            match queue.submit(room, direction, buffer(), offset, guard).await {
                Ok(buffer) => {
                    self.set_state(DiskState::Ready);
                    return Some(buffer);
                }
                Err(error) => self.stall(error).await,
            }
        }
    }

    /// Runs an operation once the disk is not held, and retries it after I/O errors such as a full file system.
    async fn run<T: Send + 'static>(
        &self,
        counted: Arc<PendingRequest>,
        operation: impl Fn(&File) -> io::Result<T> + Clone + Send + 'static,
    ) -> Result<T, DiskError> {
        loop {
            let in_flight = self.begin(&counted).await;
            let guard = self.guard.clone().filter(|_| counted.is_write);
            let operation = operation.clone();
            let guarded = move |file: &File| match &guard {
                Some(guard) if !guard.allows_writes() => Ok(None),
                _ => operation(file).map(Some),
            };
            let result = self.once(in_flight, guarded).await?;
            match result {
                Ok(None) => return Err(DiskError::Closed),
                Ok(Some(value)) => {
                    self.set_state(DiskState::Ready);
                    return Ok(value);
                }
                Err(error) => self.stall(error).await,
            }
        }
    }

    /// Reports an I/O error, and waits until the next attempt is due.
    async fn stall(&self, error: io::Error) {
        let reason = match error.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
                "the file system is full: I/O resumes automatically when it has free space"
                    .to_owned()
            }
            _ => format!("{error}; I/O resumes when the error clears"),
        };
        self.set_state(DiskState::Stalled {
            reason,
            unpromised: false,
        });
        tokio::time::sleep(STALL_PAUSE).await;
    }

    async fn once<T: Send + 'static>(
        &self,
        counted: impl Send + 'static,
        operation: impl FnOnce(&File) -> io::Result<T> + Send + 'static,
    ) -> Result<io::Result<T>, DiskError> {
        let _thread = self
            .threads
            .acquire()
            .await
            .map_err(|_| DiskError::Closed)?;
        let file = self.file.clone();
        let runtime = self.runtime.clone().unwrap_or_else(Handle::current);
        let running = runtime.spawn_blocking(move || {
            let _counted = counted;
            operation(&file)
        });
        running.await.map_err(|_| DiskError::Closed)
    }

    async fn sync(&self, counted: Arc<PendingRequest>) -> Result<(), DiskError> {
        let (status, turn) = (self.status.clone(), self.sync_turn.clone());
        // The kernel reports a failed write to only one call, even if its caller has given up. A retry would falsely succeed.
        let sync = move |file: &File| {
            let _turn = turn.locked();
            if let DiskState::Failed { reason } = &status.borrow().state {
                return Err(io::Error::other(reason.clone()));
            }
            file.sync_data().map_err(|error| {
                let reason = format!("fdatasync: {error}");
                let error = io::Error::other(reason.clone());
                status.send_modify(|status| status.state = DiskState::Failed { reason });
                error
            })
        };
        let failed = |error: io::Error| DiskError::Failed {
            reason: error.to_string(),
        };
        let flush = async { self.once(counted, sync).await?.map_err(failed) };
        self.flush.run(flush).await
    }
}

fn open_in(directory: &Path, spec: &DiskSpec) -> Result<LocalFile, OpenError> {
    let (volume, path) = (spec.volume.to_string(), spec.path.clone());
    let file = open_beneath(directory, path.as_str(), OFlag::O_RDWR, Mode::empty());
    match file.and_then(|file| file.metadata().map(|metadata| (file, metadata))) {
        Ok((_, metadata)) if !metadata.is_file() => Err(OpenError::NotAFile { volume, path }),
        Ok((file, metadata)) => Ok(LocalFile {
            file,
            size_bytes: metadata.len(),
            is_device: false,
            caching: Caching::new(false),
        }),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            Err(OpenError::NotFound { volume, path })
        }
        Err(source) => Err(OpenError::Io {
            directory: directory.to_owned(),
            path,
            source,
        }),
    }
}

#[async_trait]
impl Disk for LocalDisk {
    fn size_bytes(&self) -> u64 {
        self.size_bytes.load(Ordering::Relaxed)
    }

    fn has_grown(&self, size_bytes: u64) {
        self.size_bytes.fetch_max(size_bytes, Ordering::Relaxed);
    }

    async fn read(&self, offset: u64, length: u32) -> Result<Bytes, DiskError> {
        self.check(offset, length.into())?;
        let counted = PendingRequest::new(&self.counters, false);
        let (caching, is_direct) = (self.caching.clone(), self.is_direct(offset, length.into()));
        let read = move |file: &File| {
            let _mode = caching.enter(file, is_direct)?;
            if is_direct {
                return device::read_exact_at(file, length as usize, offset);
            }
            let mut data = vec![0; length as usize];
            file.read_exact_at(&mut data, offset)?;
            Ok(Bytes::from(data))
        };
        let buffer = || device::aligned(length as usize);
        let queued = self
            .transfer(&counted, offset, length as usize, buffer)
            .await;
        let data = match queued {
            Some(buffer) => buffer.freeze(),
            None => self.run(counted, read).await?,
        };
        self.read_bytes.fetch_add(length.into(), Ordering::Relaxed);
        Ok(data)
    }

    async fn write(&self, offset: u64, data: Bytes) -> Result<(), DiskError> {
        let length = data.len() as u64;
        self.check(offset, length)?;
        let counted = PendingRequest::new(&self.counters, true);
        let began = Instant::now();
        let buffer = || device::aligned_copy(&data);
        let queued = self.transfer(&counted, offset, data.len(), buffer).await;
        if queued.is_none() {
            let (caching, is_direct) = (self.caching.clone(), self.is_direct(offset, length));
            let write = move |file: &File| {
                let _mode = caching.enter(file, is_direct)?;
                if is_direct {
                    device::write_all_at(file, &data, offset)
                } else {
                    file.write_all_at(&data, offset)
                }
            };
            self.run(counted, write).await?;
        }
        self.latency.record(Instant::now(), began.elapsed());
        self.written_bytes.fetch_add(length, Ordering::Relaxed);
        Ok(())
    }

    async fn write_zeroes(
        &self,
        offset: u64,
        length: u64,
        may_free: bool,
    ) -> Result<(), DiskError> {
        check_range(offset, length, self.size_bytes())?;
        let counted = PendingRequest::new(&self.counters, true);
        let (caching, is_device) = (self.caching.clone(), self.is_device);
        self.run(counted, move |file: &File| {
            // Without `fallocate`, this writes from unaligned memory.
            let _mode = caching.enter(file, is_device)?;
            space::write_zeroes(file, offset, length, may_free)
        })
        .await
    }

    async fn discard(&self, offset: u64, length: u64) -> Result<(), DiskError> {
        check_range(offset, length, self.size_bytes())?;
        let counted = PendingRequest::new(&self.counters, true);
        self.run(counted, move |file: &File| {
            space::discard(file, offset, length)
        })
        .await
    }

    async fn extents(&self, offset: u64, length: u64) -> Result<Vec<Extent>, DiskError> {
        check_range(offset, length, self.size_bytes())?;
        let counted = PendingRequest::new(&self.counters, false);
        self.run(counted, move |file: &File| {
            space::extents(file, offset, length)
        })
        .await
    }

    async fn flush(&self) -> Result<(), DiskError> {
        let counted = PendingRequest::new(&self.counters, false);
        let _ = self.held.subscribe().wait_for(|held| !held).await;
        self.sync(counted).await
    }

    fn hold(&self) {
        self.held.send_replace(true);
    }

    fn release(&self) {
        self.held.send_replace(false);
    }

    fn is_held(&self) -> bool {
        *self.held.borrow()
    }

    /// Does nothing: a migration waits until all writes have completed.
    fn give_back(&self, _: bool) {}

    fn watch(&self) -> watch::Receiver<DiskStatus> {
        self.status.subscribe()
    }

    fn writes_unanswered(&self) -> bool {
        self.counters.writes.load(Ordering::SeqCst) > 0
    }

    async fn rekey(&self, token: Token, _timeout: Duration) -> Result<(), RekeyError> {
        let mut result = Ok(());
        self.status.send_if_modified(|status| {
            if token < status.token {
                result = Err(RekeyError::NotFresh {
                    present: status.token,
                    offered: token,
                });
                return false;
            }
            status.token = token;
            true
        });
        result
    }

    async fn drain(&self, timeout: Duration) -> Result<Drained, DrainError> {
        if self.is_held() && *self.counters.open.borrow() > 0 {
            return Err(DrainError::Held);
        }
        let quiet = async {
            let _ = self
                .counters
                .open
                .subscribe()
                .wait_for(|count| *count == 0)
                .await;
            self.sync(PendingRequest::new(&self.counters, false)).await
        };
        match tokio::time::timeout(timeout, quiet).await {
            Ok(Ok(())) => Ok(Drained),
            Ok(Err(error)) => Err(error.into()),
            Err(_) => Err(DrainError::TimedOut(timeout)),
        }
    }

    fn statistics(&self) -> DiskStatistics {
        DiskStatistics {
            read_bytes: self.read_bytes.load(Ordering::Relaxed),
            written_bytes: self.written_bytes.load(Ordering::Relaxed),
            write_latency_p999: self.latency.p999(Instant::now()),
        }
    }
}

#[cfg(test)]
mod tests;
