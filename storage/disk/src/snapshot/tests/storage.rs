//! Simulated files that record when each write arrives and when it becomes stable, so that a test can examine every crash point.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use cluster_model::ids::Token;
use host_util::lock::MutexExt;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::watch;

use crate::disk::{
    Disk, DiskError, DiskState, DiskStatistics, DiskStatus, DrainError, Drained, RekeyError,
    StorageRoutes,
};

#[derive(Debug)]
pub(super) struct Write {
    pub(super) offset: u64,
    pub(super) data: Bytes,
    /// The step at which it reached the cache.
    pub(super) arrived: u64,
    /// The step at which a flush made it stable.
    pub(super) stable: u64,
}

#[derive(Debug, Default)]
pub(super) struct File {
    pub(super) writes: Vec<Write>,
    pub(super) flushes: usize,
    pub(super) route_updates: usize,
}

#[derive(Debug)]
pub(super) struct Storage {
    pub(super) files: [File; 3],
    /// Counts the writes and flushes of all files.
    pub(super) step: u64,
    /// Raising this fences the open handles.
    pub(super) token: u64,
    /// Whether requests overtake each other, and some writes fail after they have arrived.
    pub(super) is_erratic: bool,
    pub(super) random: StdRng,
}

/// Reads a range of a file that consists of these writes.
pub(super) fn read<'w>(
    writes: impl IntoIterator<Item = &'w Write>,
    offset: u64,
    length: u64,
) -> Vec<u8> {
    let mut bytes = vec![0; length as usize];
    for write in writes {
        let start = write.offset.max(offset);
        let end = (write.offset + write.data.len() as u64).min(offset + length);
        if start < end {
            let part = &write.data[(start - write.offset) as usize..][..(end - start) as usize];
            bytes[(start - offset) as usize..][..part.len()].copy_from_slice(part);
        }
    }
    bytes
}

impl Storage {
    pub(super) fn new(seed: u64) -> Arc<Mutex<Storage>> {
        Arc::new(Mutex::new(Storage {
            files: Default::default(),
            step: 0,
            token: 0,
            is_erratic: false,
            random: StdRng::seed_from_u64(seed),
        }))
    }
}

/// An open file.
#[derive(Debug)]
pub(super) struct Handle {
    storage: Arc<Mutex<Storage>>,
    file: usize,
    size_bytes: u64,
    token: u64,
    is_held: AtomicBool,
    status: watch::Sender<DiskStatus>,
}

impl Handle {
    pub(super) fn open(storage: &Arc<Mutex<Storage>>, file: usize, size_bytes: u64) -> Arc<Handle> {
        let (state, token) = (DiskState::Ready, Token(1));
        Arc::new(Handle {
            storage: storage.clone(),
            file,
            size_bytes,
            token: storage.locked().token,
            is_held: AtomicBool::new(false),
            status: watch::Sender::new(DiskStatus { state, token }),
        })
    }

    /// Executes a request after a delay, even if its caller is dropped meanwhile.
    async fn request<T: Send + 'static>(
        &self,
        execute: impl FnOnce(&mut Storage, usize) -> T + Send + 'static,
    ) -> Result<T, DiskError> {
        let delay = {
            let mut storage = self.storage.locked();
            match (storage.is_erratic, storage.random.random_ratio(1, 8)) {
                (false, _) => 1,
                (true, false) => storage.random.random_range(0..4),
                (true, true) => storage.random.random_range(0..60),
            }
        };
        let (storage, file, token) = (self.storage.clone(), self.file, self.token);
        let executed = tokio::spawn(async move {
            pass(delay).await;
            let mut storage = storage.locked();
            (storage.token == token).then(|| execute(&mut storage, file))
        });
        executed.await.unwrap().ok_or(DiskError::Closed)
    }
}

/// Lets other tasks run this many times.
pub(super) async fn pass(turns: u32) {
    for _ in 0..turns {
        tokio::task::yield_now().await;
    }
}

#[async_trait]
impl Disk for Handle {
    fn size_bytes(&self) -> u64 {
        self.size_bytes
    }

    async fn read(&self, offset: u64, length: u32) -> Result<Bytes, DiskError> {
        self.request(move |storage, file| {
            read(&storage.files[file].writes, offset, length.into()).into()
        })
        .await
    }

    async fn write(&self, offset: u64, data: Bytes) -> Result<(), DiskError> {
        assert!(offset + data.len() as u64 <= self.size_bytes);
        self.request(move |storage, file| {
            storage.step += 1;
            storage.files[file].writes.push(Write {
                offset,
                data,
                arrived: storage.step,
                stable: u64::MAX,
            });
            if storage.is_erratic && storage.random.random_ratio(1, 100) {
                Err(DiskError::GivenBack)
            } else {
                Ok(())
            }
        })
        .await?
    }

    async fn flush(&self) -> Result<(), DiskError> {
        let covered = self.storage.locked().files[self.file].writes.len();
        self.request(move |storage, file| {
            storage.step += 1;
            storage.files[file].flushes += 1;
            for write in &mut storage.files[file].writes[..covered] {
                write.stable = write.stable.min(storage.step);
            }
        })
        .await
    }

    fn hold(&self) {
        self.is_held.store(true, Ordering::SeqCst);
    }

    fn release(&self) {
        self.is_held.store(false, Ordering::SeqCst);
    }

    fn is_held(&self) -> bool {
        self.is_held.load(Ordering::SeqCst)
    }

    fn give_back(&self, _: bool) {}

    fn take_ways(&self, _: &StorageRoutes) {
        self.storage.locked().files[self.file].route_updates += 1;
    }

    fn watch(&self) -> watch::Receiver<DiskStatus> {
        self.status.subscribe()
    }

    fn writes_unanswered(&self) -> bool {
        false
    }

    async fn rekey(&self, _: Token, _: Duration) -> Result<(), RekeyError> {
        Ok(())
    }

    async fn drain(&self, _: Duration) -> Result<Drained, DrainError> {
        self.flush().await?;
        Ok(Drained)
    }

    fn statistics(&self) -> DiskStatistics {
        DiskStatistics::default()
    }
}
