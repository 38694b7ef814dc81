//! A disk on an NFS volume: a handle to the task that owns its I/O. Monitors and the broker get one from `open_disk`.
//!
//! Every call carries the VM's fencing token as its group ID. Once the file is claimed with a newer token, the server
//! rejects these calls. Requests then stay pending, and only a *re-key* to a newer token resumes them. The monitor can
//! also *hold* the disk, which stops new I/O, and *drain* it, which makes all writes durable.

mod probe;

use std::sync::Arc;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use bytes::Bytes;
use cluster_model::ids::Token;
use tokio::sync::{Notify, mpsc, oneshot, watch};

use self::probe::Prober;
use super::engine::{Engine, Rekey, Request};
use super::open::open_file;
use super::shared::Shared;
use super::{
    Allocation, Disk, DiskError, DiskSpec, DiskState, DiskStatistics, DiskStatus, DrainError,
    Drained, Extent, OpenError, ProbeError, RekeyError, StorageRoutes, check_range,
};
use crate::dialer::Dialer;
use crate::latency::LatencyHistogram;
use crate::nfs::Credential;
use crate::volume::{NfsUrl, VolumeAddress};

/// The capacity of the engine's request channel. Further senders wait.
const QUEUE_MAX: usize = 256;

/// A disk whose I/O carries the VM's fencing token, so that the storage server itself rejects a former owner.
#[derive(Debug)]
pub struct FencedDisk {
    volume: VolumeAddress,
    size_bytes: AtomicU64,
    requests: mpsc::Sender<Request>,
    rekeys: mpsc::Sender<Rekey>,
    status: watch::Receiver<DiskStatus>,
    shared: Arc<Shared>,
    prober: Prober,
    allocation: Arc<Allocation>,
}

impl FencedDisk {
    /// Looks up the file without changing it, and starts the task that does its I/O.
    pub async fn open(url: &NfsUrl, spec: &DiskSpec, dialer: &Dialer) -> Result<Self, OpenError> {
        let credential = Credential {
            uid: spec.uid,
            gid: spec.token.gid(),
        };
        let opened = open_file(url, &spec.path, credential, dialer, spec.call_timeout).await?;
        // During a resize, the file is larger than the size that the VM knows.
        let size_bytes = opened.attributes.size_bytes.min(spec.size_bytes_max);
        let (requests, request_queue) = mpsc::channel(QUEUE_MAX);
        let (rekeys, rekey_queue) = mpsc::channel(4);
        let (status_sender, status) = watch::channel(DiskStatus {
            state: DiskState::Ready,
            token: spec.token,
        });
        let shared = Arc::new(Shared {
            held: Mutex::new(false),
            released: Notify::new(),
            route: Mutex::new(dialer.relay.clone()),
            connected: Mutex::new((opened.client.clone(), opened.file.clone())),
            gives_back: AtomicBool::new(false),
            writes_unanswered: AtomicBool::new(false),
            read_bytes: AtomicU64::new(0),
            written_bytes: AtomicU64::new(0),
            latency: LatencyHistogram::new(Instant::now()),
            progress: AtomicU64::new(0),
        });
        let allocation = Arc::new(Allocation::new(
            (url, spec, dialer),
            &opened.attributes,
            shared.clone(),
            status.clone(),
        ));
        let engine = Engine::new(
            url.clone(),
            spec.clone(),
            dialer.clone(),
            opened,
            status_sender,
            shared.clone(),
            allocation.clone(),
        );
        host_util::spawn(engine.run(request_queue, rekey_queue));
        Ok(FencedDisk {
            volume: spec.volume.clone(),
            size_bytes: AtomicU64::new(size_bytes),
            requests,
            rekeys,
            status,
            shared,
            prober: Prober::new(url, spec, dialer),
            allocation,
        })
    }

    async fn request<T>(
        &self,
        make: impl FnOnce(oneshot::Sender<T>) -> Request,
    ) -> Result<T, DiskError> {
        let (reply, answer) = oneshot::channel();
        self.requests
            .send(make(reply))
            .await
            .map_err(|_| DiskError::Closed)?;
        answer.await.map_err(|_| DiskError::Closed)
    }

    async fn write_data(&self, offset: u64, data: Bytes, through: bool) -> Result<(), DiskError> {
        let length = data.len() as u64;
        check_range(offset, length, self.size_bytes())?;
        if data.is_empty() {
            return Ok(());
        }
        self.request(|reply| Request::Write {
            offset,
            data,
            through,
            reply,
        })
        .await??;
        self.shared
            .written_bytes
            .fetch_add(length, Ordering::Relaxed);
        Ok(())
    }
}

#[async_trait]
impl Disk for FencedDisk {
    fn size_bytes(&self) -> u64 {
        self.size_bytes.load(Ordering::Relaxed)
    }

    fn has_grown(&self, size_bytes: u64) {
        if self.size_bytes.fetch_max(size_bytes, Ordering::Relaxed) < size_bytes {
            self.allocation.request_save();
        }
    }

    async fn read(&self, offset: u64, length: u32) -> Result<Bytes, DiskError> {
        check_range(offset, length.into(), self.size_bytes())?;
        if length == 0 {
            return Ok(Bytes::new());
        }
        let data = self
            .request(|reply| Request::Read {
                offset,
                length,
                reply,
            })
            .await?;
        self.shared
            .read_bytes
            .fetch_add(length.into(), Ordering::Relaxed);
        Ok(data)
    }

    async fn write(&self, offset: u64, data: Bytes) -> Result<(), DiskError> {
        self.write_data(offset, data, false).await
    }

    async fn write_through(&self, offset: u64, data: Bytes) -> Result<(), DiskError> {
        self.write_data(offset, data, true).await
    }

    async fn write_zeroes(
        &self,
        offset: u64,
        length: u64,
        _may_free: bool,
    ) -> Result<(), DiskError> {
        check_range(offset, length, self.size_bytes())?;
        if length == 0 {
            return Ok(());
        }
        self.request(|reply| Request::WriteZeroes {
            offset,
            length,
            reply,
        })
        .await??;
        self.shared
            .written_bytes
            .fetch_add(length, Ordering::Relaxed);
        Ok(())
    }

    fn can_discard(&self) -> bool {
        false
    }

    async fn extents(&self, offset: u64, length: u64) -> Result<Vec<Extent>, DiskError> {
        check_range(offset, length, self.size_bytes())?;
        Ok(self.allocation.extents(offset, length).await)
    }

    fn allocation(&self) -> Option<Arc<Allocation>> {
        Some(self.allocation.clone())
    }

    async fn flush(&self) -> Result<(), DiskError> {
        self.request(|reply| Request::Flush { reply }).await?
    }

    fn hold(&self) {
        *self.shared.gate() = true;
        self.shared.released.notify_one();
    }

    fn release(&self) {
        *self.shared.gate() = false;
        self.shared.released.notify_one();
    }

    fn is_held(&self) -> bool {
        *self.shared.gate()
    }

    fn give_back(&self, refused: bool) {
        self.shared.gives_back.store(refused, Ordering::SeqCst);
        self.shared.released.notify_one();
    }

    fn take_ways(&self, routes: &StorageRoutes) {
        *self.shared.route() = routes.get(&self.volume).cloned();
        self.shared.released.notify_one();
    }

    fn watch(&self) -> watch::Receiver<DiskStatus> {
        self.status.clone()
    }

    fn writes_unanswered(&self) -> bool {
        self.shared.writes_unanswered.load(Ordering::SeqCst)
    }

    async fn rekey(&self, token: Token, timeout: Duration) -> Result<(), RekeyError> {
        let rekeyed = async {
            let (reply, answer) = oneshot::channel();
            let command = Rekey { token, reply };
            self.rekeys
                .send(command)
                .await
                .map_err(|_| DiskError::Closed)?;
            answer.await.map_err(|_| DiskError::Closed)?
        };
        let no_progress = async {
            let progress = || self.shared.progress.load(Ordering::Relaxed);
            let mut seen = progress();
            loop {
                tokio::time::sleep(timeout).await;
                let now = progress();
                if std::mem::replace(&mut seen, now) == now {
                    return;
                }
            }
        };
        tokio::select! {
            biased;
            result = rekeyed => result,
            () = no_progress => Err(RekeyError::TimedOut(timeout)),
        }
    }

    async fn drain(&self, timeout: Duration) -> Result<Drained, DrainError> {
        let mut status = self.watch();
        // The drain uses the request queue, so that it follows every earlier request.
        let drained = self.request(|reply| Request::Drain { reply });
        let needs_rekey = async {
            let wants = |status: &DiskStatus| matches!(status.state, DiskState::NeedsRekey { .. });
            match status
                .wait_for(wants)
                .await
                .map(|status| status.state.clone())
            {
                Ok(DiskState::NeedsRekey { reason, .. }) => DrainError::NeedsRekey(reason),
                _ => DrainError::Disk(DiskError::Closed),
            }
        };
        tokio::select! {
            biased;
            result = drained => result?.inspect(|_| self.allocation.hand_over()),
            error = needs_rekey => Err(error),
            () = tokio::time::sleep(timeout) => Err(DrainError::TimedOut(timeout)),
        }
    }

    async fn probe_fence(&self) -> Result<Token, ProbeError> {
        let token = self.status.borrow().token_to_probe()?;
        self.prober.probe(&self.shared, token).await
    }

    fn statistics(&self) -> DiskStatistics {
        DiskStatistics {
            read_bytes: self.shared.read_bytes.load(Ordering::Relaxed),
            written_bytes: self.shared.written_bytes.load(Ordering::Relaxed),
            write_latency_p999: self.shared.latency.p999(Instant::now()),
        }
    }
}
