use super::*;

const SIZE_BYTES: u64 = 6 * BLOCK_BYTES + 512;

fn key(digit: &str) -> BackupKey {
    digit.repeat(64).parse().unwrap()
}

fn encrypted(directory: &Path, digit: &str) -> Repository {
    repository(directory).with_key(Some(key(digit)))
}

/// A full and an incremental backup, each with the disk's contents. The second zeroes a block and writes the short last one.
async fn chain(repository: &Repository) -> [(Manifest, Vec<u8>); 2] {
    let mut disk = vec![0; SIZE_BYTES as usize];
    let mut apply = |extents: &[Extent]| {
        for extent in extents {
            disk[extent.offset as usize..][..extent.data.len()].copy_from_slice(&extent.data);
        }
        disk.clone()
    };
    let first = vec![
        extent(0, 3 * BLOCK, b'A'),
        extent(4 * BLOCK_BYTES, BLOCK, b'B'),
    ];
    let second = vec![
        extent(BLOCK_BYTES, BLOCK, 0),
        extent(5 * BLOCK_BYTES, BLOCK + 512, b'C'),
    ];
    let (before, after) = (apply(&first), apply(&second));
    let full = back_up(repository, (0, SIZE_BYTES), None, first).await;
    let incremental = back_up(repository, (1, SIZE_BYTES), Some(&full), second).await;
    [(full, before), (incremental, after)]
}

#[tokio::test]
async fn only_the_key_opens_a_chain() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    for (backup, expected) in chain(&encrypted(path, "a")).await {
        assert!(restore(&encrypted(path, "A"), &backup).await.unwrap() == expected);
        assert!(restore(&encrypted(path, "b"), &backup).await.is_err());
        assert!(restore(&repository(path), &backup).await.is_err());
        repository(path).verify(&backup, |_| {}).await.unwrap();
        let bytes = std::fs::read(path.join(&backup.disks[0].layer.file)).unwrap();
        let is_plaintext = |block: &[u8]| b"ABC".iter().any(|it| block == [*it; 16]);
        assert!(!bytes.chunks(16).any(is_plaintext));
    }
}

#[tokio::test]
async fn qemu_img_opens_full_and_incremental_backups() {
    if !qemu_img_or_skip("qemu_img_opens_full_and_incremental_backups") {
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    std::fs::write(path.join("key"), key("a").passphrase()).unwrap();
    let qemu_img = |arguments: &str| {
        let mut command = Command::new("qemu-img");
        let output = command
            .current_dir(path)
            .args(arguments.split(' '))
            .output();
        let output = output.unwrap();
        assert!(output.status.success(), "{output:?}");
    };
    let mut secrets = "encrypt.key-secret=key".to_owned();
    for (backup, expected) in chain(&encrypted(path, "a")).await {
        let file = &backup.disks[0].layer.file;
        let image = format!(
            "--object secret,id=key,file=key --image-opts driver=qcow2,file.filename={file},{secrets}"
        );
        qemu_img(&format!("check {image}"));
        qemu_img(&format!("convert -O raw {image} disk.raw"));
        assert!(std::fs::read(path.join("disk.raw")).unwrap() == expected);
        secrets += ",backing.encrypt.key-secret=key";
    }
}

#[tokio::test]
async fn the_manifest_reveals_no_secret() {
    let directory = tempfile::tempdir().unwrap();
    let repository = encrypted(directory.path(), "a");
    let mut plain = manifest(0, Vec::new());
    plain.spec = serde_json::json!({"uuid": "u", "tags": ["prod"], "user_data": "hunter2"});
    repository.append(plain.clone()).await.unwrap();
    let text = std::fs::read_to_string(directory.path().join("db-00000.json")).unwrap();
    assert!(!text.contains("hunter2"), "{text}");

    let stored = repository.manifest(&plain.name).await.unwrap();
    assert_ne!(
        stored.version,
        Manifest::VERSION,
        "an older release would read it"
    );
    assert_eq!(
        stored.spec,
        serde_json::json!({"uuid": "u", "tags": ["prod"]})
    );
    assert_eq!(stored.decrypted(Some(&key("a"))).unwrap().spec, plain.spec);
    for wrong in [None, Some(&key("b"))] {
        let error = stored.decrypted(wrong).unwrap_err();
        assert!(error.to_string().contains(&key("a").id()), "{error}");
    }

    // Equal checksums would confirm a guess of the data.
    let (one, other) = (
        small(&repository, 1, None).await,
        small(&repository, 1, None).await,
    );
    assert_ne!(one.disks[0].layer.checksum, other.disks[0].layer.checksum);
}

#[tokio::test]
async fn another_key_starts_a_new_chain() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    let disks = [("vol:db.raw".to_owned(), 4 * BLOCK_BYTES)];
    let repositories = [repository(path), encrypted(path, "a"), encrypted(path, "b")];
    for (day, writer) in repositories.iter().enumerate() {
        let previous = small(writer, day as u64, None).await;
        for (index, next) in repositories.iter().enumerate() {
            assert_eq!(
                next.can_extend(&previous, &disks).await.unwrap(),
                index == day
            );
        }
    }
}

#[tokio::test]
async fn damage_to_the_key_material_is_found_without_the_key() {
    let directory = tempfile::tempdir().unwrap();
    let backup = small(&encrypted(directory.path(), "a"), 0, None).await;
    let file = directory.path().join(&backup.disks[0].layer.file);
    let mut bytes = std::fs::read(&file).unwrap();
    bytes[2 * BLOCK] ^= 1;
    std::fs::write(&file, bytes).unwrap();
    let verified = repository(directory.path()).verify(&backup, |_| {}).await;
    assert_eq!(verified.unwrap_err().code(), "E-DAMAGED");
}

#[test]
fn a_key_is_read_as_people_store_it_and_never_printed() {
    let key = BackupKey::generate().unwrap();
    let written = format!("\u{feff} {}\r\n", key.passphrase().to_uppercase());
    assert_eq!(written.parse::<BackupKey>().unwrap().id(), key.id());
    assert!(!format!("{key:?}").contains(&key.passphrase()));
    for text in ["", "hunter2", &key.passphrase()[1..], &"g".repeat(64)] {
        assert!(text.parse::<BackupKey>().is_err());
    }
}
