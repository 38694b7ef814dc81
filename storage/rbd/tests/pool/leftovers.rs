//! The leftovers of ended sessions, and which of them `tidy` removes.

use std::sync::Arc;

use session_store::{Draft, NewFile, Session};

use crate::rig::{MIB, Rig, eventually, json, lock, locked_disk};

pub async fn ended_sessions_return_their_memory(rig: &mut Rig) {
    let resident_kib = || {
        let status = std::fs::read_to_string("/proc/self/status").unwrap();
        let (_, rest) = status.split_once("RssAnon:").unwrap();
        let number = rest.split_whitespace().next().unwrap();
        number.parse::<u64>().unwrap()
    };
    let (before, mut sessions) = (resident_kib(), Vec::new());
    for _ in 0..30 {
        sessions.push(rig.session("busy").await);
    }
    // A later session keeps the heap from simply shrinking.
    let _last = sessions.pop();
    let halfway = before.midpoint(resident_kib());
    drop(sessions);
    eventually("the memory's return", async || resident_kib() < halfway).await;
}

pub async fn entries_and_locks_go_after_a_reboot(rig: &mut Rig) {
    let (old, new) = (rig.session("rebooted").await, rig.session("b").await);
    let disks = [
        locked_disk(&old, "taken", MIB).await,
        locked_disk(&old, "left", MIB).await,
    ];
    let address = rig.lock_owner("taken").unwrap();
    new.evict("taken").await.unwrap();
    rig.tidy("rebooted").await;
    assert!(
        rig.blocklisted_until(&address).is_some(),
        "the client is still running"
    );

    // A blocklisted client can neither release its other lock nor unregister.
    drop((disks, old));
    eventually("the client's end", async || {
        rig.tidy("rebooted").await;
        !registration(rig, &address)["ended_seconds"].is_null()
    })
    .await;
    rig.tidy("rebooted").await;
    let mut registered = registration(rig, &address);
    registered["boot_id"] = "an earlier boot".into();
    rig.rados(&[
        "setomapval",
        "baton_clients",
        &address,
        &registered.to_string(),
    ]);
    rig.tidy("b").await;
    assert!(
        rig.blocklisted_until(&address).is_some(),
        "only its own host knows"
    );

    rig.tidy("rebooted").await;
    lock(&new, "left", 2).await.unlock().await.unwrap();
    assert_eq!(rig.blocklisted_until(&address), None);
    let is_registered = |address: &str| {
        rig.rados(&["listomapkeys", "baton_clients"])
            .contains(address)
    };
    assert!(!is_registered(&address));

    let disk = lock(&new, "taken", 2).await;
    let address = rig.lock_owner("taken").unwrap();
    drop((disk, new));
    eventually("a clean end", async || !is_registered(&address)).await;
    assert_eq!(rig.lock_owner("taken"), None);
}

pub async fn only_abandoned_data_is_deleted(rig: &mut Rig) {
    let (dead, live) = (rig.session("a").await, rig.session("b").await);
    let _disk = locked_disk(&dead, "bait", MIB).await;
    let (_abandoned, [disk, private]) = (drafts(&dead).await, drafts(&live).await);
    live.evict("bait").await.unwrap();
    // These are the traces of an interrupted deletion and of an interrupted rename.
    rig.rbd("create .baton-removed-1 --size 1M");
    rig.rbd("create interrupted --size 1M");
    rig.rados(&["cp", "rbd_id.interrupted", "rbd_id.survivor"]);
    rig.rbd("rm interrupted");
    eventually("the deletions", async || {
        rig.tidy("c").await;
        let (images, objects) = (rig.rbd("ls"), rig.rados(&["ls"]));
        (
            images.matches(".baton-").count(),
            objects.matches("baton_data.").count(),
        ) == (1, 2)
    })
    .await;
    assert_eq!(rig.rbd("trash ls --all"), "");
    for (draft, name) in [(disk, "survivor"), (private, ".baton-survivor")] {
        draft.publish(name, 5, false).await.unwrap();
        let file = live.open(name, false).await.unwrap();
        assert_eq!(file.read(0, 9).await.unwrap(), "draft");
    }
}

async fn drafts(session: &Arc<dyn Session>) -> [Box<dyn Draft>; 2] {
    let disk = session.create(NewFile::Disk {
        size_bytes: MIB,
        token: 1,
    });
    let drafts = [
        disk.await.unwrap(),
        session.create(NewFile::Private).await.unwrap(),
    ];
    for draft in &drafts {
        draft.write(0, "draft".into()).await.unwrap();
    }
    drafts
}

fn registration(rig: &Rig, address: &str) -> serde_json::Value {
    let file = rig.ceph.config().with_file_name("registration");
    rig.rados(&[
        "getomapval",
        "baton_clients",
        address,
        file.to_str().unwrap(),
    ]);
    json(&std::fs::read_to_string(file).unwrap())
}
