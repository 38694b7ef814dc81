//! Tests the search for an outgoing disk's data.

use std::path::Path;

use storage_disk::disk::{DiskError, DiskSpec, DrainError, Drained, Extent, LocalDisk, RekeyError};
use storage_disk::volume::VolumeAddress;

use super::*;

const BLOCK: u64 = 64 << 10;
const FRAGMENTED_BLOCKS: u64 = 8 * EXACT_QUERIES_MAX;

/// Opens a file with two blocks of data.
async fn small_file(directory: &Path) -> Arc<dyn Disk> {
    std::fs::write(directory.join("a.raw"), vec![1_u8; 2 * BLOCK as usize]).unwrap();
    let volume = VolumeAddress::Directory(directory.to_owned());
    let spec = DiskSpec::new(volume, "a.raw".parse().unwrap(), 1, Token(1));
    Arc::new(LocalDisk::open(&spec).await.unwrap())
}

fn outgoing(file: Arc<dyn Disk>) -> OutgoingDisk {
    OutgoingDisk::disk(Arc::new(WatchedDisk::new(file, Vec::new())))
}

/// A disk with data in its odd blocks. Like a broker, it reports one range for each query.
#[derive(Debug)]
struct FragmentedDisk {
    file: Arc<dyn Disk>,
    queries: AtomicU64,
    failing_query: u64,
}

#[async_trait]
impl Disk for FragmentedDisk {
    storage_disk::forward_to_disk! {
        self => self.file;
        hold, release, is_held, give_back, watch, writes_unanswered, statistics
    }

    fn size_bytes(&self) -> u64 {
        FRAGMENTED_BLOCKS * BLOCK
    }

    async fn extents(&self, offset: u64, _: u64) -> Result<Vec<Extent>, DiskError> {
        assert!(offset.is_multiple_of(2 * BLOCK));
        if self.queries.fetch_add(1, Ordering::SeqCst) == self.failing_query {
            return Err(DiskError::Closed);
        }
        let length = BLOCK;
        Ok(Vec::from(
            [true, false].map(|zeroes| Extent { length, zeroes }),
        ))
    }

    async fn read(&self, _: u64, _: u32) -> Result<Bytes, DiskError> {
        Err(DiskError::Closed)
    }

    async fn write(&self, _: u64, _: Bytes) -> Result<(), DiskError> {
        Err(DiskError::Closed)
    }

    async fn flush(&self) -> Result<(), DiskError> {
        Ok(())
    }

    async fn rekey(&self, token: Token, timeout: Duration) -> Result<(), RekeyError> {
        self.file.rekey(token, timeout).await
    }

    async fn drain(&self, timeout: Duration) -> Result<Drained, DrainError> {
        self.file.drain(timeout).await
    }
}

#[tokio::test]
async fn unsearched_data_counts_as_left_until_it_is_marked() {
    let directory = tempfile::tempdir().unwrap();
    let disk = outgoing(small_file(directory.path()).await);
    assert_eq!(disk.left_bytes(), 2 * BLOCK);
    // A reconnection repeats the call.
    for marked in [Some((0, 2 * BLOCK)), None] {
        disk.find_data().await;
        assert_eq!(DiskSource::take(&disk, 2 * BLOCK), marked);
        assert_eq!(disk.left_bytes(), 0);
    }
}

#[tokio::test]
async fn a_bounded_interrupted_or_failed_search_misses_no_data() {
    for failing_query in [u64::MAX, 100] {
        let directory = tempfile::tempdir().unwrap();
        let file = Arc::new(FragmentedDisk {
            file: small_file(directory.path()).await,
            queries: AtomicU64::new(0),
            failing_query,
        });
        let disk = outgoing(file.clone());
        assert!(futures::FutureExt::now_or_never(disk.find_data()).is_none());
        disk.find_data().await;
        assert!(file.queries.load(Ordering::SeqCst) <= 2 * EXACT_QUERIES_MAX);
        let mut marked = vec![false; FRAGMENTED_BLOCKS as usize];
        while let Some((offset, length)) = DiskSource::take(&disk, 1 << 20) {
            marked[(offset / BLOCK) as usize..][..(length / BLOCK) as usize].fill(true);
        }
        assert!(marked.chunks(2).all(|pair| pair[1]), "data is missing");
        assert!(
            marked.chunks(2).take(100).all(|pair| !pair[0]),
            "a hole is copied"
        );
    }
}
