//! Images that Baton did not create.

use std::process::Stdio;

use crate::rig::{MIB, Rig, assert_fails, data_ranges, eventually, json, lock, locked_disk};

pub async fn an_image_is_adopted_unless_it_is_in_use(rig: &mut Rig) {
    let session = rig.session("a").await;
    rig.rbd("create foreign --size 8M --image-feature layering");
    rig.rbd("bench foreign --io-type write --io-total 4K --io-size 4K");
    let info = session.stat("foreign").await.unwrap().unwrap();
    assert_eq!((info.token, info.size_bytes), (0, 8 * MIB));
    assert!(
        session
            .list_disks()
            .await
            .unwrap()
            .iter()
            .all(|it| it.0 != "foreign")
    );

    let mut watch = rig.ceph.command("rbd");
    watch
        .args(["watch", "vms/foreign"])
        .stdin(Stdio::piped())
        .stdout(Stdio::null());
    let mut guest = watch.spawn().unwrap();
    eventually("the watch", async || {
        rig.rbd("status foreign").contains("watcher=")
    })
    .await;
    let status = json(&rig.rbd("status foreign --format json"));
    let mut disk = session.open("foreign", true).await.unwrap();
    assert_fails!(
        disk.lock(1).await,
        Locked(_),
        status["watchers"][0]["address"].as_str().unwrap()
    );
    // Waiting closes its input, which ends the watch.
    guest.wait().unwrap();

    rig.rbd("lock add foreign theirs");
    let locks = json(&rig.rbd("lock ls foreign --format json"));
    let [locker, address] = ["locker", "address"].map(|it| locks[0][it].as_str().unwrap());
    assert_fails!(disk.lock(1).await, Locked(_), address);
    assert_fails!(session.evict("foreign").await, Locked(_), address);
    assert_eq!(rig.blocklisted_until(address), None);
    rig.rbd(&format!("lock rm foreign theirs {locker}"));

    let before = disk.read(0, 4096).await.unwrap();
    disk.lock(1).await.unwrap();
    disk.write(4 * MIB, "ours".into()).await.unwrap();
    assert_eq!(disk.read(0, 4096).await.unwrap(), before);
    let adopted = session.stat("foreign").await.unwrap().unwrap();
    assert_eq!((adopted.identity, adopted.token), (info.identity, 1));
    // Another program's write does not take the lock away.
    let mut write = rig.ceph.command("rbd");
    write.args([
        "bench",
        "vms/foreign",
        "--io-type",
        "write",
        "--io-total",
        "4K",
    ]);
    assert!(!write.output().unwrap().status.success());
    disk.write(4 * MIB, "still".into()).await.unwrap();
}

pub async fn copies_and_clones_have_no_token(rig: &mut Rig) {
    let (session, other) = (rig.session("a").await, rig.session("b").await);
    let mut original = locked_disk(&session, "original", 12 * MIB).await;
    original.write(5 * MIB, "data".into()).await.unwrap();
    original.unlock().await.unwrap();
    rig.rbd("snap create original@base");
    original.lock(9).await.unwrap();
    rig.rbd("cp original copy");
    rig.rbd("clone original@base clone --rbd-default-clone-format 2");
    for name in ["copy", "clone"] {
        assert_eq!(other.stat(name).await.unwrap().unwrap().token, 0);
        let disk = lock(&other, name, 1).await;
        assert_eq!(disk.read(5 * MIB, 4).await.unwrap(), "data");
        let ranges = data_ranges(&*disk, 3).await;
        assert!(
            ranges.iter().any(|it| (it.0..it.1).contains(&(5 * MIB))),
            "{name}"
        );
        disk.zero(4 * MIB, 4 * MIB).await.unwrap();
        assert_eq!(disk.read(5 * MIB, 4).await.unwrap(), "\0\0\0\0");
        disk.remove().await.unwrap();
    }
    original.write(0, "not fenced".into()).await.unwrap();
}
