//! The deletion of single backups.

use super::*;

async fn chain(repository: &Repository) -> Vec<Manifest> {
    let mut backups: Vec<Manifest> = Vec::new();
    for day in 0..3 {
        let backup = small(repository, day, backups.last()).await;
        backups.push(backup);
    }
    backups
}

fn files(directory: &Path) -> usize {
    directory.read_dir().unwrap().count()
}

fn damage(directory: &Path, backup: &Manifest) {
    std::fs::write(directory.join(format!("{}.json", backup.name)), "{").unwrap();
}

async fn prune(repository: &Repository) -> Result<Vec<String>, BackupError> {
    let listing = repository.list(Some("db")).await?;
    let verdicts = listing.judge(Retention::default(), |_| true);
    repository.prune("db", &listing, &verdicts).await
}

#[tokio::test]
async fn deleting_in_any_order_breaks_no_chain_and_leaves_nothing() {
    let orders = [
        [0, 1, 2],
        [0, 2, 1],
        [1, 0, 2],
        [1, 2, 0],
        [2, 0, 1],
        [2, 1, 0],
    ];
    for order in orders {
        let directory = tempfile::tempdir().unwrap();
        let repository = repository(directory.path());
        let backups = chain(&repository).await;
        for (done, index) in order.into_iter().enumerate() {
            let name = &backups[index].name;
            let summary = repository.delete(name).await.unwrap();
            assert_eq!(repository.delete(name).await.unwrap(), summary);
            repository.clean_up(name).await.unwrap();
            let left = &order[done + 1..];
            let is_base = left.iter().any(|other| *other > index);
            assert_eq!(summary.contains("files stay"), is_base);
            assert_eq!(
                repository.list(None).await.unwrap().backups.len(),
                left.len()
            );
            for other in left {
                repository.verify(&backups[*other], drop).await.unwrap();
            }
        }
        assert_eq!(files(directory.path()), 0);
    }
}

#[tokio::test]
async fn deleting_damaged_manifests_lets_pruning_continue() {
    let directory = tempfile::tempdir().unwrap();
    let repository = repository(directory.path());
    let backups = chain(&repository).await;
    damage(directory.path(), &backups[1]);
    damage(directory.path(), &backups[2]);
    let advice = "clusterctl backup delete db-00001";
    let error = prune(&repository).await.unwrap_err();
    assert!(error.to_string().contains(advice), "{error}");
    let error = repository.delete("db-00000").await.unwrap_err();
    assert!(error.to_string().contains(advice), "{error}");

    // The other damaged manifest may yet be repaired, and then needs all files.
    repository.delete("db-00001").await.unwrap();
    repository.publish(&backups[2]).await.unwrap();
    assert!(prune(&repository).await.unwrap().is_empty());
    repository.verify(&backups[2], drop).await.unwrap();

    small(&repository, 3, None).await;
    assert_eq!(prune(&repository).await.unwrap(), ["db-00000", "db-00002"]);
    assert_eq!(files(directory.path()), 2);
}

#[tokio::test]
async fn a_link_of_an_unlisted_chain_is_not_deleted() {
    let directory = tempfile::tempdir().unwrap();
    let repository = repository(directory.path());
    for mut backup in chain(&repository).await {
        let old = &mut backup.disks[0];
        (old.layer.checksum, old.layer.file_bytes, old.bases) = (None, None, Vec::new());
        make_unnumbered(&repository, &mut backup).await;
    }
    let error = repository.delete("db-00001").await.unwrap_err();
    assert!(error.to_string().contains("delete db-00002"), "{error}");
    for name in ["db-00002", "db-00001", "db-00000"] {
        repository.delete(name).await.unwrap();
    }
    assert_eq!(files(directory.path()), 0);
}
