//! Serves a VM's disks over NBD to QEMU or to other programs. No request reaches a disk while the VM's gate is closed.

use std::os::unix::net::UnixStream;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use cluster_model::ids::Token;
use futures::future::try_join_all;
use monitor_core::hypervisor::{Disk, DrainError, RekeyError, WatchedDisk};
use nbd::Export;
use nix::sys::socket::setsockopt;
use nix::sys::socket::sockopt::{SndBuf, SndBufForce};
use storage_disk::disk::{DiskError, DiskStatistics, DiskStatus, Drained, Extent};
use tokio::sync::{OwnedRwLockWriteGuard, RwLock, RwLockReadGuard, watch};

use crate::qemu::nvram::Nvram;

// Former name, kept for compatibility.
#[doc(hidden)]
pub use self::RequestGate as Asking;

/// The send buffer of each end of a disk's connection. With the default, a 1 MiB request takes five wakeups.
const SOCKET_BUFFER_BYTES: usize = 2 << 20;

/// Creates a disk's connection to QEMU.
///
/// # Errors
/// When the process has no descriptors left.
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
    may: watch::Sender<bool>,
    /// Read by each request until it has its answer.
    requests: Arc<RwLock<()>>,
    /// Keeps new ones out from when the disks drain until they are let go again.
    shut: Mutex<Option<OwnedRwLockWriteGuard<()>>>,
}

impl Default for RequestGate {
    fn default() -> RequestGate {
        RequestGate {
            may: watch::Sender::new(false),
            requests: Arc::default(),
            shut: Mutex::default(),
        }
    }
}

impl RequestGate {
    /// Lets requests through.
    pub fn allow(&self) {
        self.keep_shut(None);
        self.may.send_replace(true);
    }

    /// New requests wait.
    pub fn forbid(&self) {
        self.may.send_replace(false);
    }

    /// Whether the machine may have effects, now and at each change.
    pub fn watch(&self) -> watch::Receiver<bool> {
        self.may.subscribe()
    }

    /// Waits until requests may be made; they may while what this answers with is there.
    pub async fn admitted(&self) -> RwLockReadGuard<'_, ()> {
        let mut may = self.may.subscribe();
        loop {
            // Its sender is this one's.
            let _ = may.wait_for(|may| *may).await;
            let admitted = self.requests.read().await;
            if *self.may.borrow() {
                return admitted;
            }
        }
    }

    fn keep_shut(&self, shut: Option<OwnedRwLockWriteGuard<()>>) {
        *self.shut.lock().unwrap_or_else(PoisonError::into_inner) = shut;
    }

    /// Waits until every request has its answer and all disks are quiet, and keeps new ones out until [`RequestGate::allow`].
    ///
    /// # Errors
    /// When a disk does not drain in time.
    pub async fn drain(
        &self,
        disks: &[Arc<WatchedDisk>],
        timeout: Duration,
    ) -> Result<(), DrainError> {
        let all = async {
            // They may be drained a second time without having been let go.
            self.keep_shut(None);
            let shut = self.requests.clone().write_owned().await;
            self.keep_shut(Some(shut));
            try_join_all(disks.iter().map(|disk| disk.drain(timeout))).await
        };
        let drained = tokio::time::timeout(timeout, all).await;
        drained.map_err(|_| DrainError::TimedOut(timeout))??;
        Ok(())
    }
}

/// The disks as exports, each called after its number. A flush of one covers `nvram` too.
pub fn exports(
    disks: &[Arc<WatchedDisk>],
    asking: &Arc<RequestGate>,
    nvram: Option<&Arc<Nvram>>,
) -> Arc<[Export]> {
    let exports = disks.iter().enumerate().map(|(number, disk)| Export {
        name: number.to_string(),
        disk: Arc::new(ServedDisk {
            disk: disk.clone(),
            asking: asking.clone(),
            nvram: nvram.cloned(),
        }),
        read_only: false,
    });
    exports.collect()
}

/// A disk as others have it.
#[derive(Debug)]
struct ServedDisk {
    disk: Arc<WatchedDisk>,
    asking: Arc<RequestGate>,
    nvram: Option<Arc<Nvram>>,
}

#[async_trait]
impl Disk for ServedDisk {
    fn size_bytes(&self) -> u64 {
        self.disk.size_bytes()
    }

    async fn read(&self, offset: u64, length: u32) -> Result<Bytes, DiskError> {
        let _admitted = self.asking.admitted().await;
        self.disk.read(offset, length).await
    }

    async fn write(&self, offset: u64, data: Bytes) -> Result<(), DiskError> {
        let _admitted = self.asking.admitted().await;
        self.disk.write(offset, data).await
    }

    async fn write_zeroes(
        &self,
        offset: u64,
        length: u64,
        may_free: bool,
    ) -> Result<(), DiskError> {
        let _admitted = self.asking.admitted().await;
        self.disk.write_zeroes(offset, length, may_free).await
    }

    async fn discard(&self, offset: u64, length: u64) -> Result<(), DiskError> {
        let _admitted = self.asking.admitted().await;
        self.disk.discard(offset, length).await
    }

    async fn extents(&self, offset: u64, length: u64) -> Result<Vec<Extent>, DiskError> {
        let _admitted = self.asking.admitted().await;
        self.disk.extents(offset, length).await
    }

    async fn flush(&self) -> Result<(), DiskError> {
        let _admitted = self.asking.admitted().await;
        if let Some(nvram) = &self.nvram {
            nvram.save().await?;
        }
        self.disk.flush().await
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

    fn statistics(&self) -> DiskStatistics {
        self.disk.statistics()
    }
}
