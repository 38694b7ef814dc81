use std::path::PathBuf;
use std::sync::Arc;

use super::*;

/// Blocks that do not shrink.
fn noise(offset: u64, blocks: u64) -> Extent {
    let word = |it: u64| xxhash_rust::xxh3::xxh3_64(&it.to_le_bytes()).to_le_bytes();
    let length = blocks * BLOCK_BYTES;
    let data = (0..length / 8).flat_map(word).collect();
    Extent {
        offset,
        length,
        data,
    }
}

#[tokio::test]
async fn a_compressed_chain_equals_a_plain_one() {
    const SECOND_TABLE: u64 = 512 << 20;
    let (size_bytes, last) = (SECOND_TABLE + BLOCK_BYTES + 512, SECOND_TABLE + BLOCK_BYTES);
    let directory = tempfile::tempdir().unwrap();
    let (mut results, mut sizes) = (Vec::new(), Vec::new());
    let mut files: Vec<PathBuf> = Vec::new();
    for (day, compresses) in [(1, false), (3, true)] {
        let repository = Arc::new(repository(directory.path()).with_compression(compresses));
        let extents = vec![
            extent(0, 40 * BLOCK, 1),
            noise(SECOND_TABLE - 2 * BLOCK_BYTES, 3),
        ];
        let full = back_up(&repository, (day, size_bytes), None, extents).await;
        let extents = vec![
            extent(0, BLOCK, 0),
            noise(BLOCK_BYTES, 1),
            extent(last, 512, 2),
        ];
        let next = back_up(&repository, (day + 1, size_bytes), Some(&full), extents).await;
        let reader = DiskReader::open(repository.clone(), &next.disks[0])
            .await
            .unwrap();
        let end = reader.read(last - 100, 612).await.unwrap();
        results.push((extents_of(&repository, &next).await.unwrap(), end));
        sizes.push(full.file_bytes());
        files.extend([full, next].map(|it| directory.path().join(&it.disks[0].layer.file)));
    }
    assert!(results[0] == results[1]);
    assert!(sizes[1] < sizes[0] / 3, "{sizes:?}");
    if qemu_img_or_skip("a_compressed_chain_equals_a_plain_one") {
        assert_qemu_accepts(&files[2]);
        assert_qemu_accepts(&files[3]);
        let compared = Command::new("qemu-img")
            .arg("compare")
            .args([&files[1], &files[3]])
            .output()
            .unwrap();
        assert!(compared.status.success(), "{compared:?}");
    }
}

#[tokio::test]
async fn damage_in_a_frame_is_detected() {
    let directory = tempfile::tempdir().unwrap();
    let repository = repository(directory.path()).with_compression(true);
    for at in [0, 1_000] {
        let backup = back_up(&repository, (1, BLOCK_BYTES), None, vec![noise(0, 1)]).await;
        let file = directory.path().join(&backup.disks[0].layer.file);
        let mut bytes = std::fs::read(&file).unwrap();
        bytes[BLOCK + at] ^= 1;
        std::fs::write(&file, bytes).unwrap();
        let restored = restore(&repository, &backup).await;
        assert!(matches!(restored, Err(BackupError::Damaged { .. })));
    }
}

#[tokio::test]
async fn encryption_takes_precedence() {
    let directory = tempfile::tempdir().unwrap();
    let repository = repository(directory.path()).with_compression(true);
    let repository = repository.with_key(Some(BackupKey::generate().unwrap()));
    let secret = noise(0, 1);
    let backup = back_up(&repository, (1, BLOCK_BYTES), None, vec![secret.clone()]).await;
    let stored = std::fs::read(directory.path().join(&backup.disks[0].layer.file)).unwrap();
    assert!(!stored.windows(16).any(|it| it == &secret.data[..16]));
    assert!(extents_of(&repository, &backup).await.unwrap() == [secret]);
}
