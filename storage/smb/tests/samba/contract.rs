//! Disks, drafts and private files, as the traits describe them.

use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use futures::future::try_join_all;
use session_store::{File, NewFile, StoreError};
use smb_store::SmbConfig;
use test_servers::host;

use crate::support::*;

async fn data_ranges(file: &dyn File) -> Vec<(u64, u64)> {
    let (mut ranges, mut offset) = (Vec::new(), 0);
    while let Some(range) = file.next_data(offset).await.unwrap() {
        offset = range.end;
        ranges.extend((!range.is_empty()).then_some((range.start, range.end)));
    }
    ranges
}

#[test]
fn a_disk_is_a_sparse_raw_file() {
    with_samba(&[], async |samba| {
        let config = SmbConfig {
            directory: "new/volume".into(),
            ..config(samba)
        };
        let session = connect_with(config).await.unwrap();
        assert!(session.space().await.unwrap().free_bytes > 0);
        assert_eq!(session.list_disks().await.unwrap(), []);
        let lines = session.describe().await.unwrap().join("\n");
        assert!(
            lines.contains("3.1.1") && !lines.contains("WARN"),
            "{lines}"
        );

        let file = new_locked(&*session, "a/b.raw").await;
        assert_eq!(data_ranges(&*file).await, []);
        let data = pattern(8 * MIB);
        file.write(40 * MIB, data.clone()).await.unwrap();
        assert!(file.read(40 * MIB, 8 << 20).await.unwrap() == data);
        let stored = std::fs::read(samba.path().join("new/volume/a/b.raw")).unwrap();
        assert!(stored[40 << 20..48 << 20] == data);

        file.zero(41 * MIB, 6 * MIB).await.unwrap();
        file.flush().await.unwrap();
        assert_eq!(file.read(42 * MIB, 4096).await.unwrap(), block(0));
        let expected = [(40 * MIB, 41 * MIB), (47 * MIB, 48 * MIB)];
        assert_eq!(data_ranges(&*file).await, expected);
        assert!(session.used_bytes("a/b.raw").await.unwrap() < 3 * MIB);

        assert_eq!(file.read(DISK_BYTES - 5, 8 << 20).await.unwrap().len(), 5);
        assert_eq!(file.read(DISK_BYTES, 1).await.unwrap().len(), 0);
        file.grow(2 * DISK_BYTES).await.unwrap();
        file.grow(MIB).await.unwrap();
        let info = session.stat("a/b.raw").await.unwrap().unwrap();
        assert_eq!((info.size_bytes, info.token), (2 * DISK_BYTES, 1));
        let disks = session.list_disks().await.unwrap();
        assert_eq!(disks, [("a/b.raw".into(), info)]);
        assert_fails!(file.write(u64::MAX, block(1)).await, Invalid, "too large");
    });
}

#[test]
fn a_name_is_taken_once_and_is_free_after_removal() {
    with_samba(&[], async |samba| {
        let (session, other) = (connect(samba).await, connect(samba).await);
        let file = new_locked(&*session, DISK).await;
        file.write(0, block(1)).await.unwrap();
        let first = other.stat(DISK).await.unwrap().unwrap();
        assert_eq!(create_disk(&*other, DISK, 9).await, Err(StoreError::Exists));
        assert_eq!(other.stat(DISK).await.unwrap(), Some(first));

        let mut reader = other.open(DISK, true).await.unwrap();
        file.remove().await.unwrap();
        assert_eq!(other.stat(DISK).await.unwrap(), None);
        assert_eq!(reader.lock(2).await, Err(StoreError::NotFound));
        assert!(!samba.path().join(".baton-disk.raw.json").exists());

        create_disk(&*session, DISK, 1).await.unwrap();
        assert_eq!(reader.read(0, 4096).await.unwrap(), block(1));
        assert_eq!(reader.lock(2).await, Err(StoreError::NotFound));
        drop(reader);
        let drafts = samba.path().join(".baton-drafts");
        host::wait_until("the deletion", || count_files(&drafts) == 0);

        let mut identities = vec![first.identity];
        for _ in 0..3 {
            let identity = other.stat(DISK).await.unwrap().unwrap().identity;
            assert!(!identities.contains(&identity));
            identities.push(identity);
            let file = lock(&*session, DISK, 1).await.unwrap();
            file.remove().await.unwrap();
            create_disk(&*session, DISK, 1).await.unwrap();
        }
    });
}

#[test]
fn the_disks_of_a_directory_volume_keep_their_tokens() {
    with_samba(&["force user = root"], async |samba| {
        let sidecar = samba.path().join(".baton-disk.raw.json");
        std::fs::write(samba.path().join(DISK), block(1)).unwrap();
        let session = connect(samba).await;
        let before = session.stat(DISK).await.unwrap().unwrap();
        assert_eq!(before.token, 0);
        assert_eq!(session.list_disks().await.unwrap(), []);

        std::fs::write(&sidecar, r#"{"token":9}"#).unwrap();
        let stale = lock(&*session, DISK, 8).await;
        assert_eq!(stale.err(), Some(StoreError::NewerToken(9)));
        let file = lock(&*session, DISK, 10).await.unwrap();
        file.write(0, block(2)).await.unwrap();
        let stored = std::fs::read_to_string(&sidecar).unwrap();
        assert_eq!(stored.trim_end(), r#"{"token":10}"#);
        let after = session.stat(DISK).await.unwrap().unwrap();
        assert_eq!((after.identity, after.token), (before.identity, 10));
    });
}

#[test]
fn private_files_are_listed_renamed_and_removed() {
    with_samba(&[], async |samba| {
        let session = connect(samba).await;
        let (a, b) = (".baton-x/vm/a 1:2", ".baton-x/vm/b");
        assert_eq!(session.list_private(".baton-x").await.unwrap(), []);
        put(&*session, a, pattern(MIB), false).await.unwrap();
        put(&*session, b, Bytes::new(), false).await.unwrap();
        let again = put(&*session, b, block(1), false).await;
        assert_eq!(again, Err(StoreError::Exists));
        let listed = session.list_private(".baton-x/vm").await.unwrap();
        assert_eq!(listed, [("a 1:2".into(), MIB), ("b".into(), 0)]);
        let listed = session.list_private(".baton-x").await.unwrap();
        assert_eq!(listed, [("vm".into(), 0)]);

        let empty = session.open(b, false).await.unwrap();
        session.rename_private(a, b).await.unwrap();
        assert_eq!(empty.read(0, 10).await.unwrap().len(), 0);
        let large = session.open(b, false).await.unwrap();
        assert!(large.read(0, 2 << 20).await.unwrap() == pattern(MIB));
        put(&*session, b, pattern(MIB), true).await.unwrap();
        assert_fails!(large.read(0, 1).await, Unavailable, "replaced");

        session.remove_private(b).await.unwrap();
        session.remove_private(b).await.unwrap();
        assert_eq!(large.read(0, 1).await, Err(StoreError::NotFound));
        assert_eq!(count_files(samba.path().join(".baton-drafts")), 0);
    });
}

#[test]
fn a_private_file_is_never_missing_while_it_is_replaced() {
    with_samba(&[], async |samba| {
        let (writer, reader) = (connect(samba).await, connect(samba).await);
        let name = ".baton-volume.json";
        put(&*writer, name, block(0), false).await.unwrap();
        let is_done = AtomicBool::new(false);
        let replace = async {
            for version in 1..100 {
                put(&*writer, name, block(version), true).await.unwrap();
            }
            is_done.store(true, Ordering::Relaxed);
        };
        let read = async {
            while !is_done.load(Ordering::Relaxed) {
                assert!(reader.stat(name).await.unwrap().is_some());
                let file = reader.open(name, false).await.unwrap();
                let content = file.read(0, 8192).await.unwrap();
                assert_eq!(content, block(content[0]));
            }
        };
        tokio::join!(replace, read);
    });
}

#[test]
fn only_abandoned_drafts_are_deleted() {
    with_samba(&[], async |samba| {
        let storage = smb_store::open(config(samba)).unwrap();
        let drafts = samba.path().join(".baton-drafts");
        let session = storage.connect().await.unwrap();
        drop(session.create(NewFile::Private).await.unwrap());
        host::wait_until("the deletion", || count_files(&drafts) == 0);

        let _crashed = session.create(NewFile::Private).await.unwrap();
        samba.crash_and_restart();
        let session = connect(samba).await;
        let live = session.create(NewFile::Private).await.unwrap();
        assert_eq!(count_files(&drafts), 2);
        storage.tidy().await.unwrap();
        assert_eq!(count_files(&drafts), 1);
        live.publish(".baton-kept", 0, false).await.unwrap();
    });
}

/// Transfers several large blocks at once, and checks the session's description.
fn check_transfer(lines: &[&str], encrypts: bool, described: &str) {
    with_samba(lines, async |samba| {
        let config = SmbConfig {
            encrypts: Some(encrypts),
            ..config(samba)
        };
        let session = connect_with(config).await.unwrap();
        let lines = session.describe().await.unwrap().join("\n");
        assert!(lines.contains(described), "{lines}");
        let (file, data) = (new_locked(&*session, DISK).await, pattern(MIB + 1));
        let offsets = || (0..4).map(|index| index * 2 * MIB);
        let writes = offsets().map(|offset| file.write(offset, data.clone()));
        try_join_all(writes).await.unwrap();
        let reads = offsets().map(|offset| file.read(offset, data.len() as u32));
        let reads = try_join_all(reads).await.unwrap();
        assert!(reads.iter().all(|it| *it == data));
    });
}

#[test]
fn either_side_can_require_encryption() {
    let required = "server smb encrypt = required";
    check_transfer(&[], true, "encrypted with AES-128-GCM");
    check_transfer(&["[vms]", required], false, "encrypted with");
    let strong = "server smb3 encryption algorithms = AES-256-GCM";
    check_transfer(&[required, strong], false, "AES-256-GCM");
}

#[test]
fn a_share_of_an_earlier_release_is_encrypted_if_its_server_can() {
    let off = "server smb encrypt = off";
    for (lines, expected) in [(&[][..], true), (&["[vms]", off], true), (&[off], false)] {
        with_samba(lines, async |samba| {
            let config = SmbConfig {
                encrypts: None,
                ..config(samba)
            };
            let session = connect_with(config).await.unwrap();
            assert_eq!(session.is_encrypted(), expected);
            new_locked(&*session, DISK).await.flush().await.unwrap();
        });
    }
}

#[test]
fn an_older_server_with_small_limits_works() {
    let old = ["server max protocol = SMB3_00", "smb2 max write = 65536"];
    check_transfer(&old, false, "AES-CMAC");
    check_transfer(&old, true, "AES-128-CCM");
    // Only some versions of Samba support GMAC.
    check_transfer(&["smb2 max credits = 8"], false, "signed with AES-");
}

#[test]
fn a_file_system_without_holes_gets_zeroes_written() {
    with_samba(&[], async |samba| {
        mount(samba, "ramfs", "mode=777");
        let session = connect(samba).await;
        let lines = session.describe().await.unwrap().join("\n");
        assert!(lines.contains("WARNING: the share cannot zero"), "{lines}");
        let file = new_locked(&*session, DISK).await;
        file.write(0, pattern(8192)).await.unwrap();
        file.zero(0, 4096).await.unwrap();
        let expected = [block(0), pattern(8192).slice(4096..)].concat();
        assert_eq!(file.read(0, 8192).await.unwrap(), expected);
        assert_eq!(file.next_data(0).await.unwrap().unwrap().start, 0);
        unmount(samba);
    });
}
