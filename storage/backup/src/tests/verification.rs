use std::cell::Cell;

use super::*;

/// Two chains of two backups each.
async fn series(repository: &Repository) -> Vec<Manifest> {
    let mut backups: Vec<Manifest> = Vec::new();
    for day in 0..4 {
        let base = backups.last().filter(|_| day % 2 == 1).cloned();
        backups.push(small(repository, day, base.as_ref()).await);
    }
    backups
}

#[tokio::test]
async fn each_chain_is_read_once() {
    let directory = tempfile::tempdir().unwrap();
    let repository = repository(directory.path());
    series(&repository).await;
    let last = Cell::new((0, 0));
    let progress = |done, total| last.set((done, total));
    assert_eq!(repository.verify_all("db", progress).await.unwrap(), 4);
    assert_eq!(last.get(), (8 * BLOCK_BYTES, 8 * BLOCK_BYTES));
}

#[tokio::test]
async fn damage_in_every_chain_is_marked() {
    let directory = tempfile::tempdir().unwrap();
    let repository = repository(directory.path());
    let backups = series(&repository).await;
    // The data of one file, and the version in the header of another.
    for (index, at) in [(1, BLOCK), (2, 7)] {
        let file = directory.path().join(&backups[index].disks[0].layer.file);
        let mut bytes = std::fs::read(&file).unwrap();
        bytes[at] ^= 1;
        std::fs::write(&file, bytes).unwrap();
    }
    let verified = repository.verify_all("db", |_, _| {}).await;
    assert_eq!(verified.unwrap_err().code(), "E-DAMAGED");
    let listing = repository.list(Some("db")).await.unwrap();
    let damaged: Vec<bool> = backups
        .iter()
        .map(|it| listing.problem(it).is_some())
        .collect();
    assert_eq!(damaged, [false, true, true, true]);
    let disks = [("vol:db.raw".to_owned(), 4 * BLOCK_BYTES)];
    assert!(!repository.can_extend(&backups[3], &disks).await.unwrap());
}

#[tokio::test]
async fn a_backup_that_is_pruned_meanwhile_is_no_damage() {
    let directory = tempfile::tempdir().unwrap();
    let repository = repository(directory.path());
    let backups = series(&repository).await;
    let prune = |_, _| {
        for backup in &backups[..2] {
            for file in [
                &format!("{}.json", backup.name),
                &backup.disks[0].layer.file,
            ] {
                let _ = std::fs::remove_file(directory.path().join(file));
            }
        }
    };
    repository.verify_all("db", prune).await.unwrap();
}
