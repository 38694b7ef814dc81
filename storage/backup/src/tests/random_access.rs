use std::sync::Arc;

use super::*;

#[tokio::test]
async fn any_range_matches_a_restore() {
    let directory = tempfile::tempdir().unwrap();
    let repository = Arc::new(repository(directory.path()));
    let size = 5 * BLOCK_BYTES + 512;
    let first = vec![extent(0, 3 * BLOCK, 1), extent(5 * BLOCK_BYTES, 512, 2)];
    let full = back_up(&repository, (1, size), None, first).await;
    let zeroed = Extent {
        offset: 2 * BLOCK_BYTES,
        length: BLOCK_BYTES,
        data: Bytes::new(),
    };
    let changes = vec![extent(BLOCK_BYTES, BLOCK, 3), zeroed];
    let incremental = back_up(&repository, (2, size), Some(&full), changes).await;
    let expected = restore(&repository, &incremental).await.unwrap();
    assert_eq!([0, 1, 2, 5].map(|at| expected[at * BLOCK]), [1, 3, 0, 2]);

    let reader = DiskReader::open(repository, &incremental.disks[0]).await;
    let reader = reader.unwrap();
    for (offset, length) in [(0, size), (BLOCK_BYTES - 1, 2), (size - 600, 600), (7, 0)] {
        let data = reader.read(offset, length).await.unwrap();
        assert!(data == expected[offset as usize..][..length as usize]);
    }
    assert!(reader.read(size - 1, 2).await.is_err());
}
