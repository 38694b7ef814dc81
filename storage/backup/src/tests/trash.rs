use std::io;

use bytes::Bytes;

use super::*;

#[tokio::test]
async fn a_pruned_backup_returns_even_if_its_base_was_purged() {
    let directory = tempfile::tempdir().unwrap();
    let repository = repository(directory.path()).with_trash(Some((7, 60)));
    let base = small(&repository, 1, None).await;
    let second = small(&repository, 2, Some(&base)).await;
    small(&repository, 3, None).await;
    let expected = restore(&repository, &second).await.unwrap();
    let listing = repository.list(None).await.unwrap();
    let verdicts = listing.judge(Retention::default(), |_| true);
    repository.prune("db", &listing, &verdicts).await.unwrap();
    assert_eq!(repository.list(None).await.unwrap().backups.len(), 1);

    let trash = repository.trash().await.unwrap();
    assert_eq!((trash.len(), trash[0].deleted_at_ms), (2, 7));
    repository.purge("db", &trash[..1]).await.unwrap();
    assert!(repository.undelete(&base.name).await.is_err());
    repository.clean_up(&second.name).await.unwrap();
    for _ in 0..2 {
        repository.undelete(&second.name).await.unwrap();
    }
    assert_eq!(repository.manifest(&second.name).await.unwrap(), second);
    assert!(restore(&repository, &second).await.unwrap() == expected);

    repository.delete(&second.name).await.unwrap();
    let trash = repository.trash().await.unwrap();
    repository.purge("db", &trash).await.unwrap();
    assert_eq!(directory.path().read_dir().unwrap().count(), 2);
}

#[tokio::test]
async fn a_permanent_prune_spares_the_bases_of_the_trash() {
    let directory = tempfile::tempdir().unwrap();
    let repository = repository(directory.path()).with_trash(Some((7, 60)));
    let base = small(&repository, 1, None).await;
    let second = small(&repository, 2, Some(&base)).await;
    small(&repository, 3, None).await;
    repository.delete(&second.name).await.unwrap();
    let repository = repository.with_trash(None);
    let listing = repository.list(None).await.unwrap();
    let verdicts = listing.judge(Retention::default(), |_| true);
    let removed = repository.prune("db", &listing, &verdicts).await.unwrap();
    assert_eq!(removed, [base.name]);
    repository.undelete(&second.name).await.unwrap();
    repository.verify(&second, drop).await.unwrap();
}

#[tokio::test]
async fn the_record_of_a_retention_ends_with_the_last_backup() {
    let directory = tempfile::tempdir().unwrap();
    let mut repository = repository(directory.path()).with_trash(Some((7, 60)));
    let first = small(&repository, 1, None).await;
    let second = small(&repository, 2, None).await;
    let listing = repository.list(None).await.unwrap();
    let noted = repository.note_retention("nightly", Retention::default(), DAY_S, &listing);
    noted.await.unwrap();
    for backup in [first, second] {
        assert!(directory.path().join(".nightly.retention").exists());
        repository.delete(&backup.name).await.unwrap();
        let trash = repository.trash().await.unwrap();
        repository.purge("db", &trash).await.unwrap();
    }
    assert_eq!(directory.path().read_dir().unwrap().count(), 0);
}

#[tokio::test]
async fn only_time_in_the_trash_counts() {
    let directory = tempfile::tempdir().unwrap();
    let mut repository = repository(directory.path());
    let backup = small(&repository, 1, None).await;
    for now_ms in [7, 8] {
        repository = repository.with_trash(Some((now_ms, 60)));
        repository.undelete(&backup.name).await.unwrap();
        repository.delete(&backup.name).await.unwrap();
        assert_eq!(repository.age_trash(60).await.unwrap(), Some(0));
        assert_eq!(repository.age_trash(60).await.unwrap(), Some(60));
        assert_eq!(repository.trash().await.unwrap()[0].age_s, 60);
    }
    std::fs::write(directory.path().join(".trash-ages"), "{").unwrap();
    assert_eq!(repository.age_trash(60).await.unwrap(), Some(0));
}

const DAY_S: u32 = 86_400;

/// Runs a schedule once a day with each `(keep-last, interval)`, and returns the size of the trash after each run.
async fn trash_after_runs(runs: &[(u32, u32)]) -> Vec<usize> {
    let directory = tempfile::tempdir().unwrap();
    let (mut repository, mut sizes) = (repository(directory.path()), Vec::new());
    for (day, &(last, every_s)) in (1..).zip(runs) {
        let backup = small(&repository, day, None).await;
        repository = repository.with_trash(Some((backup.taken_at_ms(), 60)));
        let retention = Retention {
            last,
            ..Retention::default()
        };
        let listing = repository.list(None).await.unwrap();
        let noted = repository.note_retention("nightly", retention, every_s, &listing);
        noted.await.unwrap();
        let verdicts = listing.judge(retention, |_| true);
        repository.prune("db", &listing, &verdicts).await.unwrap();
        sizes.push(repository.trash().await.unwrap().len());
    }
    sizes
}

#[tokio::test]
async fn only_backups_of_an_earlier_retention_go_to_the_trash() {
    let runs = [3, 3, 3, 3, 2, 2, 2].map(|last| (last, DAY_S));
    assert_eq!(trash_after_runs(&runs).await, [0, 0, 0, 0, 2, 3, 3]);
}

#[tokio::test]
async fn backups_of_an_earlier_interval_go_to_the_trash() {
    let runs = [7, 7, 1, 1, 1].map(|days| (2, days * DAY_S));
    assert_eq!(trash_after_runs(&runs).await, [0, 0, 1, 2, 2]);
}

#[tokio::test]
async fn backups_that_extra_runs_expire_go_to_the_trash() {
    assert_eq!(trash_after_runs(&[(2, 7 * DAY_S); 4]).await, [0, 0, 1, 2]);
}

#[tokio::test]
async fn a_backup_keeps_the_period_of_its_deletion() {
    let directory = tempfile::tempdir().unwrap();
    let borrower = repository(directory.path()).with_trash(Some((7, 60)));
    let backup = small(&borrower, 1, None).await;
    borrower.delete(&backup.name).await.unwrap();
    let owner = repository(directory.path());
    for expired in [0, 0, 1] {
        owner.age_trash(30).await.unwrap();
        assert_eq!(owner.expired_trash(u64::MAX).await.unwrap().len(), expired);
    }
}

struct FullDirectory(LocalDirectory);

#[async_trait::async_trait]
impl Directory for FullDirectory {
    async fn list(&self) -> io::Result<Vec<(String, u64)>> {
        self.0.list().await
    }

    async fn read(&self, name: &str, offset: u64, length: u32) -> io::Result<Bytes> {
        self.0.read(name, offset, length).await
    }

    async fn write(&self, _: &str, _: mpsc::Receiver<(u64, Bytes)>) -> io::Result<()> {
        Err(io::ErrorKind::StorageFull.into())
    }

    async fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.0.rename(from, to).await
    }

    async fn remove(&self, name: &str) -> io::Result<()> {
        self.0.remove(name).await
    }
}

#[tokio::test]
async fn the_trash_of_a_full_volume_expires() {
    let directory = tempfile::tempdir().unwrap();
    let backup = small(&repository(directory.path()), 1, None).await;
    let full = FullDirectory(LocalDirectory(directory.path().to_owned()));
    let full = Repository::new(full).with_trash(Some((0, 60)));
    full.delete(&backup.name).await.unwrap();
    full.age_trash(60).await.unwrap();
    assert!(full.expired_trash(59_000).await.unwrap().is_empty());
    let expired = full.expired_trash(60_000).await.unwrap();
    full.purge("db", &expired).await.unwrap();
    assert_eq!(directory.path().read_dir().unwrap().count(), 0);
}
