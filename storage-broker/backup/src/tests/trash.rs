use super::*;

#[tokio::test]
async fn a_pruned_backup_returns_even_if_its_base_was_purged() {
    let directory = tempfile::tempdir().unwrap();
    let repository = repository(directory.path()).with_trash(Some(7));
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
    let repository = repository(directory.path()).with_trash(Some(7));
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
async fn only_time_in_the_trash_counts() {
    let directory = tempfile::tempdir().unwrap();
    let mut repository = repository(directory.path());
    let backup = small(&repository, 1, None).await;
    for now_ms in [7, 8] {
        repository = repository.with_trash(Some(now_ms));
        repository.undelete(&backup.name).await.unwrap();
        repository.delete(&backup.name).await.unwrap();
        assert_eq!(repository.age_trash(60).await.unwrap(), Some(0));
        assert_eq!(repository.age_trash(60).await.unwrap(), Some(60));
        assert_eq!(repository.trash().await.unwrap()[0].age_s, 60);
    }
    std::fs::write(directory.path().join(".trash-ages"), "{").unwrap();
    assert_eq!(repository.age_trash(60).await.unwrap(), Some(0));
}
