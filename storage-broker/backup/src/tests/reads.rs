//! The number and concurrency of a restore's reads.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use async_trait::async_trait;

use super::*;

#[derive(Default)]
struct Counts {
    in_flight: AtomicUsize,
    in_flight_max: AtomicUsize,
    bytes: AtomicUsize,
}

/// A read-only directory that counts its reads.
struct Counted(LocalDirectory, Arc<Counts>);

#[async_trait]
impl Directory for Counted {
    async fn list(&self) -> io::Result<Vec<(String, u64)>> {
        self.0.list().await
    }

    async fn read(&self, name: &str, offset: u64, length: u32) -> io::Result<Bytes> {
        let Counted(directory, counts) = self;
        let in_flight = counts.in_flight.fetch_add(1, Ordering::SeqCst) + 1;
        counts.in_flight_max.fetch_max(in_flight, Ordering::SeqCst);
        counts.bytes.fetch_add(length as usize, Ordering::SeqCst);
        tokio::task::yield_now().await;
        let data = directory.read(name, offset, length).await;
        counts.in_flight.fetch_sub(1, Ordering::SeqCst);
        data
    }

    async fn write(&self, _: &str, _: mpsc::Receiver<(u64, Bytes)>) -> io::Result<()> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }

    async fn rename(&self, _: &str, _: &str) -> io::Result<()> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }

    async fn remove(&self, _: &str) -> io::Result<()> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }
}

#[tokio::test]
async fn scattered_blocks_are_read_once_and_concurrently() {
    let directory = tempfile::tempdir().unwrap();
    let extents = Vec::from_iter((0..20).map(|index| extent(index * (20 << 20), BLOCK, 1)));
    let writer = repository(directory.path());
    let backup = back_up(&writer, (1, 512 << 20), None, extents.clone()).await;
    let counts = Arc::<Counts>::default();
    let counted = Counted(LocalDirectory(directory.path().into()), counts.clone());
    let found = extents_of(&Repository::new(counted), &backup).await;
    assert!(found.unwrap() == extents);
    assert_eq!(counts.in_flight_max.load(Ordering::SeqCst), 8);
    // The header and the tables take less than two blocks.
    assert!(counts.bytes.load(Ordering::SeqCst) < 22 * BLOCK);
}
