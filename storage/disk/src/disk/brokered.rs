//! A disk whose I/O a storage broker performs: on a shared LUN, an SMB share or an RBD pool.
//!
//! A write that is lost with its connection may still be executed, so the disk then waits for a re-key, as on NFS. An SMB
//! server can also lose answered writes until they are flushed. The disk keeps those, and replays them after a re-key.

mod journal;
mod link;
mod ownership;
mod requests;

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use bytes::{Bytes, BytesMut};
use cluster_model::ids::Token;
use tokio::sync::watch;
use tokio::task::JoinSet;

use self::journal::Change;
pub(crate) use self::link::dial;
use self::link::{Link, Priority};
use self::ownership::Prober;
use super::shared_flush::SharedFlush;
use super::{
    Disk, DiskError, DiskSpec, DiskState, DiskStatistics, DiskStatus, DrainError, Drained, Extent,
    OpenError, ProbeError, RekeyError, StorageRoutes, check_range,
};
use crate::dialer::Dialer;
use crate::latency::LatencyHistogram;
use crate::lun::wire::{Answer, DATA_BYTES_MAX, Failure, Request};

/// The size of one request to zero. An array without WRITE SAME must finish it within the call timeout.
const ZERO_BYTES_MAX: u64 = 128 << 20;

#[derive(Debug)]
pub(super) struct BrokeredDisk {
    size_bytes: AtomicU64,
    is_guest: bool,
    is_whole_device: bool,
    link: Arc<Link>,
    prober: Prober,
    /// An SMB server runs one flush of a file at a time.
    flush: SharedFlush,
    _tasks: JoinSet<()>,
    /// Counts unfinished requests.
    open: watch::Sender<usize>,
    read_bytes: AtomicU64,
    written_bytes: AtomicU64,
    latency: LatencyHistogram,
}

struct OpenRequest<'d>(&'d watch::Sender<usize>);

impl Drop for OpenRequest<'_> {
    fn drop(&mut self) {
        self.0.send_modify(|count| *count -= 1);
    }
}

impl BrokeredDisk {
    pub(super) async fn open(
        spec: &DiskSpec,
        dialer: &Dialer,
        is_beside_owner: bool,
    ) -> Result<BrokeredDisk, OpenError> {
        let lun = spec.volume.clone().into_lun();
        let (volume, path) = (spec.volume.to_string(), spec.path.clone());
        let found = async {
            let connection = dial(dialer, spec.relay.as_ref(), spec.call_timeout).await?;
            let info = link::find(&connection, spec, !is_beside_owner).await?;
            Ok((connection, info))
        };
        let (connection, info) = found.await.map_err(|failure| match failure {
            Failure::NotFound => OpenError::NotFound { volume, path },
            failure => OpenError::Io {
                directory: lun.clone().map_or(volume.into(), |it| it.device.path),
                path,
                source: io::Error::other(failure),
            },
        })?;
        let link = Arc::new(Link::new(spec, info.target.file, connection));
        let mut tasks = JoinSet::new();
        tasks.spawn(
            link.clone()
                .keep(dialer.clone(), spec.clone(), !is_beside_owner),
        );
        tasks.spawn(link.clone().keep_journal_small());
        tasks.spawn(link.clone().keep_replaying());
        if lun.is_some() && !is_beside_owner {
            tasks.spawn(link.clone().keep_locked());
        }
        Ok(BrokeredDisk {
            // During a resize, the file is larger than the size that the VM knows.
            size_bytes: AtomicU64::new(info.size_bytes.min(spec.size_bytes_max)),
            is_guest: !is_beside_owner,
            is_whole_device: lun.is_some_and(|lun| lun.is_whole),
            link,
            prober: Prober::new(spec, dialer),
            flush: SharedFlush::default(),
            _tasks: tasks,
            open: watch::Sender::new(0),
            read_bytes: AtomicU64::new(0),
            written_bytes: AtomicU64::new(0),
            latency: LatencyHistogram::new(Instant::now()),
        })
    }

    /// Counts a request, after checking its range.
    fn begin(&self, offset: u64, length: u64) -> Result<OpenRequest<'_>, DiskError> {
        check_range(offset, length, self.size_bytes())?;
        if self.is_whole_device && !crate::device::is_block_aligned(offset, length) {
            return Err(DiskError::NotWhole { offset, length });
        }
        self.open.send_modify(|count| *count += 1);
        Ok(OpenRequest(&self.open))
    }

    async fn zero(&self, offset: u64, length: u64) -> Result<(), DiskError> {
        let _open = self.begin(offset, length)?;
        let end = offset + length;
        for offset in (offset..end).step_by(ZERO_BYTES_MAX as usize) {
            let length = (end - offset).min(ZERO_BYTES_MAX);
            self.link.apply(Change::Zero { offset, length }).await?;
        }
        Ok(())
    }
}

#[async_trait]
impl Disk for BrokeredDisk {
    fn size_bytes(&self) -> u64 {
        self.size_bytes.load(Ordering::Relaxed)
    }

    fn has_grown(&self, size_bytes: u64) {
        self.size_bytes.fetch_max(size_bytes, Ordering::Relaxed);
    }

    async fn read(&self, offset: u64, length: u32) -> Result<Bytes, DiskError> {
        let _open = self.begin(offset, length.into())?;
        let mut whole = BytesMut::new();
        for done in (0..length).step_by(DATA_BYTES_MAX) {
            let request = |target| Request::Read {
                target,
                offset: offset + u64::from(done),
                length: (length - done).min(DATA_BYTES_MAX as u32),
                is_guest: self.is_guest,
            };
            let (_, data, _) = (self.link.run(request, Bytes::new(), Priority::Guest)).await?;
            self.read_bytes
                .fetch_add(data.len() as u64, Ordering::Relaxed);
            if data.len() == length as usize {
                return Ok(data);
            }
            whole.extend_from_slice(&data);
        }
        Ok(whole.freeze())
    }

    async fn write(&self, offset: u64, data: Bytes) -> Result<(), DiskError> {
        let _open = self.begin(offset, data.len() as u64)?;
        let began = Instant::now();
        for done in (0..data.len()).step_by(DATA_BYTES_MAX) {
            let data = data.slice(done..data.len().min(done + DATA_BYTES_MAX));
            let offset = offset + done as u64;
            self.link.apply(Change::Write { offset, data }).await?;
        }
        self.latency.record(Instant::now(), began.elapsed());
        self.written_bytes
            .fetch_add(data.len() as u64, Ordering::Relaxed);
        Ok(())
    }

    async fn write_zeroes(&self, offset: u64, length: u64, _: bool) -> Result<(), DiskError> {
        self.zero(offset, length).await
    }

    async fn discard(&self, offset: u64, length: u64) -> Result<(), DiskError> {
        if self.can_discard() {
            self.zero(offset, length).await
        } else {
            check_range(offset, length, self.size_bytes())
        }
    }

    /// On an array without WRITE SAME, a guest's `mkfs` would overwrite a whole device with zeroes.
    fn can_discard(&self) -> bool {
        !self.is_whole_device
    }

    async fn extents(&self, offset: u64, length: u64) -> Result<Vec<Extent>, DiskError> {
        check_range(offset, length, self.size_bytes())?;
        let (_open, end, is_guest) = (self.begin(0, 0)?, offset + length, self.is_guest);
        let request = |target| Request::NextData {
            target,
            offset,
            is_guest,
        };
        let found = self.link.run(request, Bytes::new(), Priority::Guest);
        let (start, stop) = match found.await?.0 {
            Answer::Range(range) => range.unwrap_or((end, end)),
            _ => (offset, end),
        };
        let (start, stop) = (start.clamp(offset, end), stop.clamp(offset, end));
        let extents = [(start - offset, true), (stop.saturating_sub(start), false)];
        let extents = extents.map(|(length, zeroes)| Extent { length, zeroes });
        Ok(extents.into_iter().filter(|it| it.length > 0).collect())
    }

    async fn flush(&self) -> Result<(), DiskError> {
        let _open = self.begin(0, 0)?;
        let flush = self.link.flush_with(Request::Flush, Priority::Guest);
        self.flush.run(flush).await
    }

    fn hold(&self) {
        self.link.change(|state| state.is_held = true);
    }

    fn release(&self) {
        self.link.change(|state| state.is_held = false);
    }

    fn is_held(&self) -> bool {
        self.link.state.borrow().is_held
    }

    fn give_back(&self, refused: bool) {
        self.link.change(|state| state.gives_back = refused);
    }

    /// A list without this volume is incomplete, because it has no direct route.
    fn take_ways(&self, routes: &StorageRoutes) {
        if let Some(route) = routes.get(&self.link.volume) {
            self.link.change(|state| state.route = Some(route.clone()));
        }
    }

    fn watch(&self) -> watch::Receiver<DiskStatus> {
        self.link.status.subscribe()
    }

    fn writes_unanswered(&self) -> bool {
        self.link.state.borrow().writes_unanswered()
    }

    async fn rekey(&self, token: Token, timeout: Duration) -> Result<(), RekeyError> {
        self.link.rekey(token, timeout).await
    }

    async fn drain(&self, timeout: Duration) -> Result<Drained, DrainError> {
        if self.is_held() && *self.open.borrow() > 0 {
            return Err(DrainError::Held);
        }
        let drained = async {
            let _ = self.open.subscribe().wait_for(|count| *count == 0).await;
            // The broker may answer the flush before a write whose caller has given up.
            while self.writes_unanswered() {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            let last = if self.link.has_sessions {
                Request::Release
            } else {
                Request::Flush
            };
            self.link.flush_with(last, Priority::Drain).await
        };
        let mut status = self.watch();
        let needs_rekey = async {
            loop {
                if let DiskState::NeedsRekey { reason, .. } = &status.borrow_and_update().state {
                    return reason.clone();
                }
                let _ = status.changed().await;
            }
        };
        tokio::select! {
            biased;
            reason = needs_rekey => Err(DrainError::NeedsRekey(reason)),
            flushed = drained => Ok(flushed.map(|_| Drained)?),
            () = tokio::time::sleep(timeout) => Err(DrainError::TimedOut(timeout)),
        }
    }

    async fn probe_fence(&self) -> Result<Token, ProbeError> {
        let token = self.link.status.borrow().token_to_probe()?;
        self.prober.probe(&self.link, token).await
    }

    fn statistics(&self) -> DiskStatistics {
        DiskStatistics {
            read_bytes: self.read_bytes.load(Ordering::Relaxed),
            written_bytes: self.written_bytes.load(Ordering::Relaxed),
            write_latency_p999: self.latency.p999(Instant::now()),
        }
    }
}
