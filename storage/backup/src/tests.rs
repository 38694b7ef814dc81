mod compression;
mod encryption;
mod order;
mod random_access;
mod reads;
mod removal;
mod trash;
mod verification;

use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, UNIX_EPOCH};

use tokio::sync::mpsc;

use super::*;

const BLOCK: usize = BLOCK_BYTES as usize;

fn repository(directory: &Path) -> Repository {
    Repository::new(LocalDirectory(directory.to_owned()))
}

fn extent(offset: u64, length: usize, value: u8) -> Extent {
    Extent {
        offset,
        length: length as u64,
        data: vec![value; length].into(),
    }
}

fn manifest(day: u64, disks: Vec<DiskBackup>) -> Manifest {
    let time = UNIX_EPOCH + Duration::from_secs(day * 86_400);
    Manifest {
        version: Manifest::VERSION,
        name: format!("db-{day:05}"),
        vm: "db".into(),
        origin: None,
        taken_at: humantime::format_rfc3339(time).to_string(),
        quiesced: None,
        schedule: None,
        changes: format!("changes-{day:05}"),
        spec: serde_json::json!({}),
        disks,
        sequence: None,
        encryption: None,
        checksum: None,
    }
}

async fn back_up(
    repository: &Repository,
    (day, size_bytes): (u64, u64),
    base: Option<&Manifest>,
    extents: Vec<Extent>,
) -> Manifest {
    let mut manifest = manifest(day, Vec::new());
    let plan = DiskPlan {
        file: DiskPlan::file_name(&manifest.name, 0, 1),
        size_bytes,
        from: "vol:db.raw".into(),
        base: base.map(|base| base.disks[0].clone()),
    };
    let (send, receive) = mpsc::channel(extents.len() + 1);
    extents
        .into_iter()
        .for_each(|it| send.try_send(it).unwrap());
    drop(send);
    manifest.disks = vec![repository.write_disk(&plan, receive).await.unwrap()];
    repository.append(manifest).await.unwrap()
}

/// Backs up a disk of four blocks, of which one changes.
async fn small(repository: &Repository, day: u64, base: Option<&Manifest>) -> Manifest {
    let extents = vec![extent(day % 4 * BLOCK_BYTES, BLOCK, day as u8 + 1)];
    back_up(repository, (day, 4 * BLOCK_BYTES), base, extents).await
}

/// Rewrites a manifest as release 1996265 wrote it.
async fn make_unnumbered(repository: &Repository, backup: &mut Manifest) {
    (backup.sequence, backup.checksum) = (None, None);
    repository.publish(backup).await.unwrap();
}

async fn extents_of(
    repository: &Repository,
    backup: &Manifest,
) -> Result<Vec<Extent>, BackupError> {
    let (mut chain, mut all) = (repository.open(&backup.disks[0]).await?, Vec::new());
    while let Some(extents) = chain.next().await? {
        all.extend(extents);
    }
    Ok(all)
}

async fn restore(repository: &Repository, backup: &Manifest) -> Result<Vec<u8>, BackupError> {
    let mut disk = vec![0; backup.disks[0].size_bytes as usize];
    for extent in extents_of(repository, backup).await? {
        disk[extent.offset as usize..][..extent.data.len()].copy_from_slice(&extent.data);
    }
    Ok(disk)
}

fn qemu_img_or_skip(test: &str) -> bool {
    let is_installed = Command::new("qemu-img").arg("--version").output().is_ok();
    if !is_installed {
        host_util::skip!(test, "qemu-img is not installed");
    }
    is_installed
}

fn assert_qemu_accepts(file: &Path) {
    let check = Command::new("qemu-img").arg("check").arg(file).output();
    let check = check.unwrap();
    assert!(check.status.success(), "{check:?}");
}

#[tokio::test]
async fn long_series_restores_and_is_valid_qcow2() {
    let has_qemu_img = qemu_img_or_skip("long_series_restores_and_is_valid_qcow2");
    let directory = tempfile::tempdir().unwrap();
    let repository = repository(directory.path());
    let mut disk = vec![0_u8; 40 * BLOCK + 512];
    let size_bytes = disk.len() as u64;
    let (mut history, mut full_days) = (Vec::<(Manifest, Vec<u8>)>::new(), Vec::new());
    for day in 0..40_u64 {
        let offset = (day as usize * 7 % 41) * BLOCK;
        let length = (3 * BLOCK).min(disk.len() - offset);
        let value = if day % 5 == 4 { 0 } else { day as u8 + 1 };
        disk[offset..][..length].fill(value);
        let trackers: Vec<String> = history.iter().map(|it| it.0.changes.clone()).collect();
        let (name, disks) = (
            format!("db-{day:05}"),
            [("vol:db.raw".to_owned(), size_bytes)],
        );
        let plan = repository.plan((&name, 1), &disks, &trackers, false).await;
        let base = plan
            .unwrap()
            .since
            .and(history.last())
            .map(|it| it.0.clone());
        let extents = match base {
            Some(_) => vec![extent(offset as u64, length, value)],
            None => {
                full_days.push(day);
                let data = disk.clone().into();
                vec![Extent {
                    offset: 0,
                    length: size_bytes,
                    data,
                }]
            }
        };
        let backup = back_up(&repository, (day, size_bytes), base.as_ref(), extents).await;
        history.push((backup, disk.clone()));
    }
    assert_eq!(full_days, [0, 16, 32]);
    for (backup, expected) in &history {
        assert!(restore(&repository, backup).await.unwrap() == *expected);
        let file = directory.path().join(&backup.disks[0].layer.file);
        assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        if has_qemu_img {
            assert_qemu_accepts(&file);
        }
        let mut found = vec![0; expected.len()];
        let image = disk_image::DiskImage::open(&file).unwrap();
        image.read(&mut found, 0).unwrap();
        assert!(found == *expected, "another reader disagrees");
    }
}

#[tokio::test]
async fn sparse_disk_costs_only_its_data() {
    let directory = tempfile::tempdir().unwrap();
    let repository = repository(directory.path());
    let extents = vec![
        extent((512 << 20) - BLOCK_BYTES, 2 * BLOCK, 1),
        extent((4 << 40) - BLOCK_BYTES, BLOCK, 2),
    ];
    let backup = back_up(&repository, (0, 4 << 40), None, extents).await;
    assert!(backup.file_bytes() < 1 << 20);
    if qemu_img_or_skip("sparse_disk_costs_only_its_data") {
        assert_qemu_accepts(&directory.path().join(&backup.disks[0].layer.file));
    }
    let expected = [
        extent((512 << 20) - BLOCK_BYTES, BLOCK, 1),
        extent(512 << 20, BLOCK, 1),
        extent((4 << 40) - BLOCK_BYTES, BLOCK, 2),
    ];
    assert!(extents_of(&repository, &backup).await.unwrap() == expected);
}

#[tokio::test]
async fn legacy_chain_restores_unless_truncated() {
    let directory = tempfile::tempdir().unwrap();
    let repository = repository(directory.path());
    let (size_bytes, mut last) = (8 * BLOCK_BYTES, None);
    let mut disk = vec![0; size_bytes as usize];
    for day in 0..60 {
        let changed = extent(day % 8 * BLOCK_BYTES, BLOCK, day as u8 + 1);
        disk[changed.offset as usize..][..BLOCK].copy_from_slice(&changed.data);
        let base = last.as_ref();
        let mut backup = back_up(&repository, (day, size_bytes), base, vec![changed]).await;
        let old = &mut backup.disks[0];
        (old.layer.checksum, old.layer.file_bytes, old.bases) = (None, None, Vec::new());
        last = Some(backup);
    }
    let last = last.unwrap();
    assert!(restore(&repository, &last).await.unwrap() == disk);
    let disks = [("vol:db.raw".to_owned(), size_bytes)];
    assert!(!repository.can_extend(&last, &disks).await.unwrap());
    let base = directory.path().join("db-00055-disk0.qcow2");
    let base = std::fs::File::options().write(true).open(base).unwrap();
    base.set_len(BLOCK_BYTES + 10).unwrap();
    let error = restore(&repository, &last).await.unwrap_err();
    assert!(error.to_string().contains("truncated"), "{error}");
}

#[tokio::test]
async fn a_damaged_base_is_refused_and_not_extended() {
    type Damage = fn(&Path);
    fn open(path: &Path) -> std::fs::File {
        std::fs::File::options().write(true).open(path).unwrap()
    }
    let cases: [(Damage, &str); 3] = [
        (|path| open(path).set_len(100_000).unwrap(), "100000 bytes"),
        (|path| std::fs::remove_file(path).unwrap(), "missing"),
        (
            |path| open(path).write_all_at(&[9], 140_000).unwrap(),
            "checksum",
        ),
    ];
    for (damage, words) in cases {
        let directory = tempfile::tempdir().unwrap();
        let repository = repository(directory.path());
        let size_bytes = 4 * BLOCK_BYTES;
        let extents = vec![extent(0, 4 * BLOCK, 1)];
        let full = back_up(&repository, (0, size_bytes), None, extents).await;
        let extents = vec![extent(0, BLOCK, 2)];
        let next = back_up(&repository, (1, size_bytes), Some(&full), extents).await;
        repository.verify(&next, drop).await.unwrap();
        damage(&directory.path().join(&full.disks[0].layer.file));
        let error = repository.verify(&next, drop).await.unwrap_err();
        assert!(error.to_string().contains(words), "{error}");
        assert!(restore(&repository, &next).await.is_err());
        let disks = [("vol:db.raw".to_owned(), size_bytes)];
        assert!(!repository.can_extend(&next, &disks).await.unwrap());
    }
}

#[tokio::test]
async fn prune_keeps_bases_and_removes_leftovers() {
    let directory = tempfile::tempdir().unwrap();
    let repository = repository(directory.path());
    let mut last: Option<Manifest> = None;
    for day in 0..6 {
        let base = last.as_ref().filter(|_| day != 3);
        let extents = vec![extent(0, BLOCK, day as u8 + 1)];
        last = Some(back_up(&repository, (day, BLOCK_BYTES), base, extents).await);
    }
    repository
        .plan(("db-00007", 1), &[], &[], true)
        .await
        .unwrap();
    for file in ["db-00007-disk0.qcow2", "db-00007-disk1-9-disk0.qcow2"] {
        std::fs::write(directory.path().join(file), "partial").unwrap();
    }
    let listing = repository.list(Some("db")).await.unwrap();
    let verdicts = listing.judge(Retention::default(), |_| true);
    let removed = repository.prune("db", &listing, &verdicts).await.unwrap();
    assert_eq!(removed, ["db-00000", "db-00001", "db-00002"]);
    let left = LocalDirectory(directory.path().to_owned()).list().await;
    assert_eq!(left.unwrap().len(), 3 * 2 + 1, "another VM's file stays");
    assert_eq!(restore(&repository, &last.unwrap()).await.unwrap()[0], 6);
}

#[test]
fn retention_keeps_newest_per_period_and_vm() {
    // Day 90 is Wednesday, 1 April 1970.
    let mut backups: Vec<Manifest> = (0..=90).map(|day| manifest(day, Vec::new())).collect();
    backups[5].spec = serde_json::json!({"uuid": "an earlier VM of this name"});
    backups[6].schedule = Some("another".into());
    let retention = Retention {
        last: 0,
        daily: 2,
        weekly: 3,
        monthly: 3,
    };
    let verdicts = retention.judge(&backups, u64::MAX, |_| true, |it| it.schedule.is_none());
    let kept = (0..=90).filter(|day| verdicts[*day] == Verdict::Keep);
    assert_eq!(kept.collect::<Vec<_>>(), [5, 6, 58, 80, 87, 89, 90]);
}

#[tokio::test]
async fn damaged_backup_does_not_expire_a_good_one() {
    let directory = tempfile::tempdir().unwrap();
    let repository = repository(directory.path());
    let mut backups = Vec::new();
    for day in 0..3 {
        let extents = vec![extent(0, BLOCK, 1)];
        backups.push(back_up(&repository, (day, BLOCK_BYTES), None, extents).await);
    }
    let newest = &backups[2].disks[0];
    let file = directory.path().join(&newest.layer.file);
    let file = std::fs::File::options().write(true).open(file).unwrap();
    file.write_all_at(&[9], BLOCK_BYTES).unwrap();
    let mut chain = repository.open(newest).await.unwrap();
    while let Ok(extents) = repository.read_next(&mut chain).await {
        assert!(extents.is_some(), "the damage was not noticed");
    }
    let listing = repository.list(None).await.unwrap();
    let verdicts = listing.judge(Retention::default(), |_| true);
    assert_eq!(verdicts, [Verdict::Remove, Verdict::Keep, Verdict::Keep]);
}

#[tokio::test]
async fn a_changed_definition_is_detected() {
    let directory = tempfile::tempdir().unwrap();
    let repository = repository(directory.path());
    let mut backup = small(&repository, 1, None).await;
    backup.spec = serde_json::json!({"memory_mib": 64, "disks": [{"volume": "vol"}]});
    let mut backup = repository.append(backup).await.unwrap();
    let text = serde_json::to_string(&backup).unwrap();
    assert!(Manifest::parse("renamed.json", text.as_bytes()).is_ok());
    for (old, new) in [
        ("\"memory_mib\":64", "\"memory_mib\":65"),
        ("\"size_bytes\":262144", "\"size_bytes\":262145"),
        ("\"sequence\":8", "\"sequence\":9"),
        ("\"vm\":\"db\"", "\"vm\":\"dc\""),
    ] {
        let error = Manifest::parse("db.json", text.replace(old, new).as_bytes()).unwrap_err();
        assert!(error.to_string().contains("checksum"), "{error}");
    }

    make_unnumbered(&repository, &mut backup).await;
    let old = repository.manifest(&backup.name).await.unwrap();
    let summary = repository.verify(&old, drop).await.unwrap();
    assert!(summary.contains("definition has no checksum"), "{summary}");
}

#[test]
fn the_checksum_of_a_manifest_never_changes() {
    let layer = |file: &str| Layer {
        file: file.into(),
        file_bytes: Some(1),
        checksum: Some("2".into()),
    };
    let disk = DiskBackup {
        layer: layer("new"),
        size_bytes: 3,
        from: "vol:db.raw".into(),
        copied_bytes: 4,
        based_on: Some("old".into()),
        bases: vec![layer("old")],
    };
    let mut backup = manifest(1, vec![disk]);
    backup.spec = serde_json::json!({"b": 1, "a": "é"});
    let covered = concat!(
        r#"[["db","1970-01-02T00:00:00Z",null,null],null,"changes-00001",{"a":"é","b":1},"#,
        r#"[[["vol:db.raw",3,4],"old",[["new",1,"2"],["old",1,"2"]]]]]"#
    );
    let expected = xxhash_rust::xxh3::xxh3_128(covered.as_bytes());
    assert_eq!(backup.computed_checksum(), format!("{expected:032x}"));
}
