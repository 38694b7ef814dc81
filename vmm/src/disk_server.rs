//! Serves a VM's disks over NBD to QEMU or to other programs.
//!
//! No request may reach a disk while the monitor's *gate* is closed, because another node may own the VM by then. The
//! QEMU and export drivers mirror the gate in a [`RequestGate`], where requests wait instead of failing. A *drain* also
//! waits for the requests in flight and flushes the disks, as a migration needs before it hands them over.
//!
//! Concurrent flushes of a guest take a storage round trip each. QEMU sends them one at a time (`bdrv_co_flush`), and
//! each waits for the writes that were queued meanwhile. Writing those through does not help: QEMU 10 then completes the
//! flush only with the write's reply (`receive_mutex` in `block/nbd.c`).

#[cfg(test)]
mod tests;
mod thread;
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
use storage_disk::disk::{DiskError, Drained, Extent, ProbeError};
use storage_disk::socket::Socket;
pub use storage_disk::socket::socket_pair;
use tokio::sync::{OwnedRwLockReadGuard, OwnedRwLockWriteGuard, RwLock, RwLockReadGuard, watch};
use tokio_util::sync::CancellationToken;

pub use self::thread::DiskThread;
use self::write_queue::WriteQueue;
use crate::nvram::Nvram;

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

/// Serves a disk on the current runtime until QEMU closes its end of `socket`, or `closed` is cancelled.
pub(crate) fn serve(
    closed: CancellationToken,
    socket: UnixStream,
    disk: Arc<dyn Disk>,
    read_only: bool,
) -> std::io::Result<()> {
    let socket = Socket::new(socket)?;
    let export = [Export {
        name: String::new(),
        disk,
        read_only,
    }];
    host_util::spawn(async move {
        let served = closed.run_until_cancelled(nbd::serve_child(socket, &export));
        if let Some(Err(error)) = served.await {
            tracing::warn!(%error, "QEMU's connection to a disk was lost");
        }
    });
    Ok(())
}

/// Exports each disk under its number, as [`for_qemu`] provides it.
pub fn exports(
    disks: &[Arc<WatchedDisk>],
    gate: &Arc<RequestGate>,
    nvram: Option<&Arc<Nvram>>,
) -> Arc<[Export]> {
    let exports = disks.iter().enumerate().map(|(number, disk)| Export {
        name: number.to_string(),
        disk: for_qemu(disk, gate, nvram),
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
        queue: Arc::default(),
    })
}

/// A disk behind a [`RequestGate`].
#[derive(Clone, Debug)]
struct ServedDisk {
    disk: Arc<WatchedDisk>,
    gate: Arc<RequestGate>,
    nvram: Option<Arc<Nvram>>,
    queue: Arc<WriteQueue>,
}

fn bytes(offset: u64, length: u64) -> Range<u64> {
    offset..offset.saturating_add(length)
}

impl ServedDisk {
    /// Runs a request after the queued writes to `range`. It holds no admission meanwhile, because they may need one.
    async fn request<T, F>(&self, range: Range<u64>, run: impl Fn() -> F) -> Result<T, DiskError>
    where
        F: Future<Output = Result<T, DiskError>>,
    {
        self.queue.settled(range).await?;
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
                Err(DiskError::GivenBack) => drop(admitted),
                result => return result,
            }
            admitted = self.gate.admitted_owned().await;
        }
    }

    async fn save_nvram(&self) -> Result<(), DiskError> {
        match &self.nvram {
            Some(nvram) => nvram.save().await,
            None => Ok(()),
        }
    }
}

#[async_trait]
impl Disk for ServedDisk {
    storage_disk::forward_to_disk! {
        self => self.disk;
        size_bytes, can_discard, hold, release, is_held, give_back, watch, writes_unanswered,
        statistics
    }

    async fn read(&self, offset: u64, length: u32) -> Result<Bytes, DiskError> {
        let read = || self.disk.read(offset, length);
        self.request(bytes(offset, length.into()), read).await
    }

    async fn write(&self, offset: u64, data: Bytes) -> Result<(), DiskError> {
        let range = bytes(offset, data.len() as u64);
        let Some(room) = self.queue.reserve(&range, self.size_bytes()).await else {
            let write = || self.disk.write(offset, data.clone());
            return self.request(range, write).await;
        };
        self.queue.settled(range.clone()).await?;
        // The admission lasts until the write has completed, so a drain waits for it.
        let (admitted, served) = (self.gate.admitted_owned().await, self.clone());
        self.queue.spawn((range, room), async move {
            let write = || served.disk.write(offset, data.clone());
            served.complete(admitted, write).await
        });
        Ok(())
    }

    async fn write_through(&self, offset: u64, data: Bytes) -> Result<(), DiskError> {
        // A guest without a write cache never flushes.
        let write = || async {
            self.save_nvram().await?;
            self.disk.write_through(offset, data.clone()).await
        };
        self.request(bytes(offset, data.len() as u64), write).await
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
            self.save_nvram().await?;
            self.disk.flush().await
        };
        self.request(0..u64::MAX, flush).await
    }

    async fn rekey(&self, token: Token, timeout: Duration) -> Result<(), RekeyError> {
        self.disk.rekey(token, timeout).await
    }

    async fn drain(&self, timeout: Duration) -> Result<Drained, DrainError> {
        let settled = tokio::time::timeout(timeout, self.queue.settled(0..u64::MAX)).await;
        settled.map_err(|_| DrainError::TimedOut(timeout))??;
        self.disk.drain(timeout).await
    }

    async fn probe_fence(&self) -> Result<Token, ProbeError> {
        self.disk.probe_fence().await
    }
}
