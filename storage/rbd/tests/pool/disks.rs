//! Creating, reading, writing and removing disks.

use session_store::NewFile;

use crate::rig::{MIB, Rig, assert_fails, data_ranges, eventually, filled, locked_disk};

pub async fn a_published_disk_is_an_ordinary_image(rig: &mut Rig) {
    let (session, size_bytes) = (rig.session("a").await, 5 * MIB + 3);
    let draft = session
        .create(NewFile::Disk {
            size_bytes,
            token: 7,
        })
        .await
        .unwrap();
    draft.write(size_bytes - 5, "hello".into()).await.unwrap();
    assert_eq!(session.list_disks().await.unwrap(), []);
    draft.publish("plain", size_bytes, false).await.unwrap();
    let info = session.stat("plain").await.unwrap().unwrap();
    assert_eq!((info.size_bytes, info.token), (size_bytes, 7));
    assert_eq!(
        rig.rbd("export plain -"),
        "\0".repeat(size_bytes as usize - 5) + "hello"
    );

    let rival = session
        .create(NewFile::Disk {
            size_bytes: 0,
            token: 9,
        })
        .await
        .unwrap();
    rival.write(3, "beyond its size".into()).await.unwrap();
    assert_fails!(rival.publish("plain", 1, false).await, Exists);
    assert_eq!(
        session.list_disks().await.unwrap(),
        [("plain".into(), info)]
    );
    eventually("the draft's deletion", async || rig.rbd("ls") == "plain\n").await;

    assert_eq!(session.stat("absent").await, Ok(None));
    assert_fails!(session.open("absent", true).await, NotFound);
    for name in ["a/b", "a@b", ""] {
        assert_fails!(session.open(name, false).await, Invalid(_));
    }
}

pub async fn a_reader_sees_writes_growth_and_deletion(rig: &mut Rig) {
    let (session, other) = (rig.session("a").await, rig.session("b").await);
    let disk = locked_disk(&session, "read", 8 * MIB).await;
    let identity = session.stat("read").await.unwrap().unwrap().identity;
    let reader = other.open("read", false).await.unwrap();
    assert_eq!(rig.rbd("status read").matches("watcher=").count(), 1);
    let mut waiting = other.open("read", true).await.unwrap();
    assert_fails!(waiting.write(0, "x".into()).await, Lost(_));
    assert_fails!(disk.write(8 * MIB - 1, "xx".into()).await, Invalid(_));
    for (file, offset) in [(&reader, 0), (&waiting, 4 * MIB)] {
        assert_eq!(file.read(offset, 3).await.unwrap(), filled(0, 3));
        disk.write(offset, "new".into()).await.unwrap();
        assert_eq!(file.read(offset, 3).await.unwrap(), "new");
    }
    disk.grow(12 * MIB + 4).await.unwrap();
    disk.grow(MIB).await.unwrap();
    disk.write(12 * MIB, "tail".into()).await.unwrap();
    for file in [&disk, &reader, &waiting] {
        assert_eq!(file.read(12 * MIB, 100).await.unwrap(), "tail");
        assert_eq!(file.read(13 * MIB, 100).await.unwrap(), "");
    }

    disk.remove().await.unwrap();
    assert_eq!(session.stat("read").await, Ok(None));
    assert_fails!(waiting.lock(2).await, NotFound);
    locked_disk(&session, "read", MIB).await;
    assert_ne!(
        session.stat("read").await.unwrap().unwrap().identity,
        identity
    );
    drop(waiting);
    eventually("the watched image's deletion", async || {
        rig.tidy("a").await;
        !rig.rbd("ls").contains(".baton-")
    })
    .await;
    assert_fails!(reader.read(0, 3).await, NotFound);
    assert_fails!(reader.next_data(0).await, NotFound);
}

pub async fn zeroed_ranges_read_as_zeroes(rig: &mut Rig) {
    let session = rig.session("a").await;
    let disk = locked_disk(&session, "zero", 3 << 30).await;
    let mut expected = vec![1; 13 * MIB as usize];
    disk.write(0, expected.clone().into()).await.unwrap();
    for (offset, length) in [
        (1, 1),
        (700, 70_001),
        (4 * MIB - 9, 4 * MIB + 20),
        (9 * MIB, 0),
    ] {
        disk.zero(offset, length).await.unwrap();
        expected[offset as usize..][..length as usize].fill(0);
    }
    assert!(disk.read(0, 13 * MIB as u32).await.unwrap() == expected);
    assert_eq!(session.used_bytes("zero").await, Ok(12 * MIB));
    disk.zero(0, 3 << 30).await.unwrap();
    assert_eq!(session.used_bytes("zero").await, Ok(0));
}

pub async fn searches_never_skip_data(rig: &mut Rig) {
    let session = rig.session("a").await;
    rig.rbd("create unmapped --size 10G --image-feature layering,exclusive-lock");
    let unmapped = crate::rig::lock(&session, "unmapped", 1).await;
    let far = 9 << 30;
    for (name, disk) in [
        ("mapped", locked_disk(&session, "mapped", 10 << 30).await),
        ("unmapped", unmapped),
    ] {
        let reader = session.open(name, false).await.unwrap();
        assert_eq!(data_ranges(&*reader, 0).await, []);
        for offset in [5 * MIB, 9 * MIB, far + 1] {
            disk.write(offset, "x".into()).await.unwrap();
        }
        let last = (far, far + 4 * MIB);
        assert_eq!(
            data_ranges(&*reader, 1).await,
            [(4 * MIB, 12 * MIB), last],
            "{name}"
        );
        assert_eq!(
            data_ranges(&*disk, 9 * MIB - 1).await,
            [(9 * MIB - 1, 12 * MIB), last],
            "{name}"
        );
    }
}

pub async fn an_image_with_snapshots_is_not_removed(rig: &mut Rig) {
    let session = rig.session("a").await;
    let mut disk = locked_disk(&session, "kept", MIB).await;
    disk.write(0, "data".into()).await.unwrap();
    disk.unlock().await.unwrap();
    rig.rbd("snap create kept@first");
    disk.lock(1).await.unwrap();
    assert_fails!(disk.remove().await, Invalid(_), "rbd snap purge vms/kept");
    let disk = crate::rig::lock(&session, "kept", 1).await;
    assert_eq!(disk.read(0, 4).await.unwrap(), "data");
    assert_eq!(data_ranges(&*disk, 0).await, [(0, MIB)]);
}
