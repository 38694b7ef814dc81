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
    requests: AtomicUsize,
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
        counts.requests.fetch_add(1, Ordering::SeqCst);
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

#[tokio::test]
async fn tables_of_a_chain_are_read_concurrently() {
    let directory = tempfile::tempdir().unwrap();
    let writer = repository(directory.path());
    let full = small(&writer, 1, None).await;
    let incremental = small(&writer, 2, Some(&full)).await;
    let counts = Arc::<Counts>::default();
    let counted = Counted(LocalDirectory(directory.path().into()), counts.clone());
    let reader = Repository::new(counted);
    let chain = reader.open(&incremental.disks[0]).await.unwrap();
    chain.check_tables().await.unwrap();
    assert_eq!(counts.in_flight_max.load(Ordering::SeqCst), 2);
}

#[tokio::test]
async fn random_access_to_the_largest_disk_reads_each_table_once() {
    const DISK_BYTES: u64 = 64 << 40;
    const TABLE_SPAN: u64 = 512 << 20;
    let directory = tempfile::tempdir().unwrap();
    let (writer, written) = (repository(directory.path()), extent(0, 8 * BLOCK, 1));
    let backup = back_up(&writer, (1, DISK_BYTES), None, vec![written.clone()]).await;
    // Every entry of the L1 table gets the first entry's L2 table.
    let path = directory.path().join(&backup.disks[0].layer.file);
    let file = std::fs::File::options().read(true).write(true).open(path);
    let (file, mut number) = (file.unwrap(), [0_u8; 8]);
    file.read_exact_at(&mut number, 40).unwrap();
    let l1_at = u64::from_be_bytes(number);
    file.read_exact_at(&mut number, l1_at).unwrap();
    let l1 = number.repeat((DISK_BYTES / TABLE_SPAN) as usize);
    file.write_all_at(&l1, l1_at).unwrap();

    let counts = Arc::<Counts>::default();
    let counted = Counted(LocalDirectory(directory.path().into()), counts.clone());
    let reader = DiskReader::open(Arc::new(Repository::new(counted)), &backup.disks[0]).await;
    let reader = reader.unwrap();
    assert_eq!(counts.requests.swap(0, Ordering::SeqCst), 2);
    for requests in [1 + 8, 8] {
        let data = reader.read(DISK_BYTES - TABLE_SPAN, written.length).await;
        assert!(data.unwrap() == written.data);
        assert_eq!(counts.requests.swap(0, Ordering::SeqCst), requests);
    }
    assert_eq!(counts.in_flight_max.load(Ordering::SeqCst), 8);
}
