//! Serves a VM's disks over NBD to QEMU or to other programs.
//!
//! No request may reach a disk while the monitor's *gate* is closed, because another node may own the VM by then. The
//! QEMU and export drivers mirror the gate in a [`RequestGate`], where requests wait instead of failing. A *drain* also
//! waits for the requests in flight and flushes the disks, as a migration needs before it hands them over.

#[cfg(test)]
mod tests;
mod write_queue;

use std::ops::Range;
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use cluster_model::ids::Token;
use futures::future::try_join_all;
use host_util::lock::MutexExt;
use monitor_core::hypervisor::{Disk, DrainError, RekeyError, WatchedDisk};
use nbd::Export;
use nix::sys::socket::setsockopt;
use nix::sys::socket::sockopt::{SndBuf, SndBufForce};
use storage_disk::disk::{DiskError, DiskStatistics, DiskStatus, Drained, Extent, ProbeError};
use tokio::sync::{OwnedRwLockReadGuard, OwnedRwLockWriteGuard, RwLock, RwLockReadGuard, watch};

use self::write_queue::WriteQueue;
use crate::nvram::Nvram;

/// The send buffer of each end of a disk's connection. With the default, a 1 MiB request takes five wakeups.
const SOCKET_BUFFER_BYTES: usize = 2 << 20;

/// Creates a disk's connection to QEMU.
pub fn socket_pair() -> std::io::Result<(UnixStream, UnixStream)> {
    let (near, far) = UnixStream::pair()?;
    for end in [&near, &far] {
        // Without privileges, `net.core.wmem_max` limits the size.
        setsockopt(end, SndBufForce, &SOCKET_BUFFER_BYTES)
            .or_else(|_| setsockopt(end, SndBuf, &SOCKET_BUFFER_BYTES))?;
    }
    Ok((near, far))
}

/// Admits or blocks the requests of NBD clients, and tracks those in flight.
#[derive(Debug)]
pub struct RequestGate {
    open: watch::Sender<bool>,
    /// Each request holds a read lock until it completes.
    requests: Arc<RwLock<()>>,
    /// Blocks new requests from a drain until the next [`RequestGate::allow`].
    drain_guard: Mutex<Option<OwnedRwLockWriteGuard<()>>>,
}

impl Default for RequestGate {
    fn default() -> RequestGate {
        RequestGate {
            open: watch::Sender::new(false),
            requests: Arc::default(),
            drain_guard: Mutex::default(),
        }
    }
}

impl RequestGate {
    /// Lets requests through.
    pub fn allow(&self) {
        self.set_drain_guard(None);
        self.open.send_replace(true);
    }

    /// Makes new requests wait.
    pub fn forbid(&self) {
        self.open.send_replace(false);
    }

    /// Watches whether the gate is open.
    pub fn watch(&self) -> watch::Receiver<bool> {
        self.open.subscribe()
    }

    /// Waits until the gate is open. A drain waits for the returned guard.
    pub async fn admitted(&self) -> RwLockReadGuard<'_, ()> {
        let mut open = self.open.subscribe();
        loop {
            // This cannot fail, because `self` owns the sender.
            let _ = open.wait_for(|open| *open).await;
            let admitted = self.requests.read().await;
            if *self.open.borrow() {
                return admitted;
            }
        }
    }

    /// Like [`RequestGate::admitted`], for a request that outlives its caller.
    async fn admitted_owned(&self) -> OwnedRwLockReadGuard<()> {
        let mut open = self.open.subscribe();
        loop {
            let _ = open.wait_for(|open| *open).await;
            let admitted = self.requests.clone().read_owned().await;
            if *self.open.borrow() {
                return admitted;
            }
        }
    }

    /// Whether no request is waiting for storage, and no drain is under way.
    pub(crate) fn is_idle(&self) -> bool {
        self.requests.try_write().is_ok()
    }

    fn set_drain_guard(&self, drain_guard: Option<OwnedRwLockWriteGuard<()>>) {
        *self.drain_guard.locked() = drain_guard;
    }

    /// Waits up to `timeout` for all requests and drains the disks. New requests wait until [`RequestGate::allow`].
    pub async fn drain(
        &self,
        disks: &[Arc<WatchedDisk>],
        timeout: Duration,
    ) -> Result<(), DrainError> {
        let all = async {
            // An earlier drain may still hold the lock.
            self.set_drain_guard(None);
            let drain_guard = self.requests.clone().write_owned().await;
            self.set_drain_guard(Some(drain_guard));
            try_join_all(disks.iter().map(|disk| disk.drain(timeout))).await
        };
        let drained = tokio::time::timeout(timeout, all).await;
        drained.map_err(|_| DrainError::TimedOut(timeout))??;
        Ok(())
    }
}

/// Exports each disk under its number. A flush covers `nvram` too.
pub fn exports(
    disks: &[Arc<WatchedDisk>],
    gate: &Arc<RequestGate>,
    nvram: Option<&Arc<Nvram>>,
) -> Arc<[Export]> {
    let exports = disks.iter().enumerate().map(|(number, disk)| Export {
        name: number.to_string(),
        disk: Arc::new(ServedDisk {
            disk: disk.clone(),
            gate: gate.clone(),
            nvram: nvram.cloned(),
            queue: None,
        }),
        read_only: false,
    });
    exports.collect()
}

/// A disk as QEMU uses it: behind the gate, and with a deep write queue. A flush covers `nvram` too.
pub fn for_qemu(
    disk: &Arc<WatchedDisk>,
    gate: &Arc<RequestGate>,
    nvram: Option<&Arc<Nvram>>,
) -> Arc<dyn Disk> {
    Arc::new(ServedDisk {
        disk: disk.clone(),
        gate: gate.clone(),
        nvram: nvram.cloned(),
        queue: Some(Arc::default()),
    })
}

/// A disk behind a [`RequestGate`].
#[derive(Clone, Debug)]
struct ServedDisk {
    disk: Arc<WatchedDisk>,
    gate: Arc<RequestGate>,
    nvram: Option<Arc<Nvram>>,
    queue: Option<Arc<WriteQueue>>,
}

fn bytes(offset: u64, length: u64) -> Range<u64> {
    offset..offset.saturating_add(length)
}

impl ServedDisk {
    /// Waits for the queued writes to `range`. No admission is held meanwhile, because they may need one.
    async fn settled(&self, range: Range<u64>) -> Result<(), DiskError> {
        match &self.queue {
            Some(queue) => queue.settled(range).await,
            None => Ok(()),
        }
    }

    async fn request<T, F>(&self, range: Range<u64>, run: impl Fn() -> F) -> Result<T, DiskError>
    where
        F: Future<Output = Result<T, DiskError>>,
    {
        self.settled(range).await?;
        self.complete(self.gate.admitted_owned().await, run).await
    }

    /// A write to a full volume is given back so that the disks can drain. It is repeated when the guest resumes, possibly on
    /// another volume, because QEMU would report an I/O error.
    async fn complete<T, F>(
        &self,
        mut admitted: OwnedRwLockReadGuard<()>,
        run: impl Fn() -> F,
    ) -> Result<T, DiskError>
    where
        F: Future<Output = Result<T, DiskError>>,
    {
        loop {
            match run().await {
                Err(DiskError::GivenBack) if self.queue.is_some() => drop(admitted),
                result => return result,
            }
            admitted = self.gate.admitted_owned().await;
        }
    }
}

#[async_trait]
impl Disk for ServedDisk {
    fn size_bytes(&self) -> u64 {
        self.disk.size_bytes()
    }

    async fn read(&self, offset: u64, length: u32) -> Result<Bytes, DiskError> {
        let read = || self.disk.read(offset, length);
        self.request(bytes(offset, length.into()), read).await
    }

    async fn write(&self, offset: u64, data: Bytes) -> Result<(), DiskError> {
        let range = bytes(offset, data.len() as u64);
        let room = match &self.queue {
            Some(queue) => queue.reserve(&range, self.size_bytes()).await,
            None => None,
        };
        let Some((queue, room)) = self.queue.as_ref().zip(room) else {
            let write = || self.disk.write(offset, data.clone());
            return self.request(range, write).await;
        };
        queue.settled(range.clone()).await?;
        // The admission lasts until the write has completed, so a drain waits for it.
        let (admitted, served) = (self.gate.admitted_owned().await, self.clone());
        queue.spawn((range, room), async move {
            let write = || served.disk.write(offset, data.clone());
            served.complete(admitted, write).await
        });
        Ok(())
    }

    async fn write_zeroes(
        &self,
        offset: u64,
        length: u64,
        may_free: bool,
    ) -> Result<(), DiskError> {
        let write = || self.disk.write_zeroes(offset, length, may_free);
        self.request(bytes(offset, length), write).await
    }

    async fn discard(&self, offset: u64, length: u64) -> Result<(), DiskError> {
        let discard = || self.disk.discard(offset, length);
        self.request(bytes(offset, length), discard).await
    }

    async fn extents(&self, offset: u64, length: u64) -> Result<Vec<Extent>, DiskError> {
        let extents = || self.disk.extents(offset, length);
        self.request(bytes(offset, length), extents).await
    }

    async fn flush(&self) -> Result<(), DiskError> {
        let flush = || async {
            if let Some(nvram) = &self.nvram {
                nvram.save().await?;
            }
            self.disk.flush().await
        };
        self.request(0..u64::MAX, flush).await
    }

    fn hold(&self) {
        self.disk.hold();
    }

    fn release(&self) {
        self.disk.release();
    }

    fn is_held(&self) -> bool {
        self.disk.is_held()
    }

    fn give_back(&self, refused: bool) {
        self.disk.give_back(refused);
    }

    fn watch(&self) -> watch::Receiver<DiskStatus> {
        self.disk.watch()
    }

    fn writes_unanswered(&self) -> bool {
        self.disk.writes_unanswered()
    }

    async fn rekey(&self, token: Token, timeout: Duration) -> Result<(), RekeyError> {
        self.disk.rekey(token, timeout).await
    }

    async fn drain(&self, timeout: Duration) -> Result<Drained, DrainError> {
        self.disk.drain(timeout).await
    }

    async fn probe_fence(&self) -> Result<Token, ProbeError> {
        self.disk.probe_fence().await
    }

    fn statistics(&self) -> DiskStatistics {
        self.disk.statistics()
    }
}

// Public paths of earlier releases.
#[doc(hidden)]
pub use self::RequestGate as Asking;
