//! Namespaces, wrong settings, unsuitable keys and a full pool.

use rbd_store::RbdConfig;
use session_store::{NewFile, StoreError};
use test_servers::ceph::MON_CAPS;

use crate::rig::{
    MIB, Rig, assert_fails, connect, eventually, filled, lock, locked_disk, put_private,
};

pub async fn namespaces_are_separate(rig: &mut Rig) {
    let outside = rig.config_with_caps("tenant", MON_CAPS, "profile rbd pool=vms namespace=tenant");
    let inside = RbdConfig {
        namespace: "tenant".into(),
        ..outside.clone()
    };
    assert_fails!(connect(outside).await, Invalid(_), "has no access");
    assert_fails!(
        connect(inside.clone()).await,
        Invalid(_),
        "rbd namespace create vms/tenant"
    );
    rig.rbd("namespace create vms/tenant");
    let (old, new) = (
        connect(inside.clone()).await.unwrap(),
        connect(inside.clone()).await.unwrap(),
    );
    assert_eq!(old.describe().await.unwrap().len(), 1);
    assert_eq!(old.list_disks().await.unwrap(), []);
    let _stale = locked_disk(&old, "inner", MIB).await;
    put_private(&old, ".baton-inner", "x", false).await.unwrap();
    assert_eq!(rig.rbd("ls vms/tenant"), "inner\n");
    let session = rig.session("a").await;
    for name in ["inner", ".baton-inner"] {
        assert_eq!(session.stat(name).await, Ok(None));
    }
    new.evict("inner").await.unwrap();
    lock(&new, "inner", 2).await.remove().await.unwrap();
    eventually("the deletion", async || rig.rbd("ls vms/tenant").is_empty()).await;
    rbd_store::open(inside).unwrap().tidy().await.unwrap();
}

pub async fn bad_settings_name_their_cause(rig: &mut Rig) {
    let good = rig.config("a");
    let key = good
        .key
        .split_whitespace()
        .find(|it| it.ends_with("=="))
        .unwrap()
        .to_owned();
    let bare = |user: &str, key: &str| RbdConfig {
        user: user.into(),
        key: key.into(),
        ..good.clone()
    };
    connect(bare("client.baton", &key)).await.unwrap();
    let wrong = "AQAAAAAAAAAAABAAAAAAAAAAAAAAAAAAAAAAAA==";
    assert_fails!(
        connect(bare("baton", wrong)).await,
        Rejected(_),
        "the key is wrong"
    );
    assert_fails!(
        connect(bare("nobody", &key)).await,
        Rejected(_),
        "ceph auth get client.nobody"
    );
    assert_fails!(
        rbd_store::open(bare("baton", "secret")),
        Invalid(_),
        "neither a keyring nor"
    );
    let other_pool = RbdConfig {
        pool: "absent".into(),
        ..good.clone()
    };
    assert_fails!(
        connect(other_pool).await,
        Invalid(_),
        "pool absent does not exist"
    );
    // A host's own configuration would name real monitors.
    if std::path::Path::new("/etc/ceph/ceph.conf").exists() {
        host_util::skip!("a pool without monitors", "/etc/ceph/ceph.conf exists");
    } else {
        let nowhere = RbdConfig {
            monitors: Vec::new(),
            ..good.clone()
        };
        assert_fails!(
            connect(nowhere).await,
            Invalid(_),
            "no Ceph monitors are configured"
        );
    }
}

pub async fn weak_and_broad_keys_are_reported(rig: &mut Rig) {
    let session = rig.session("a").await;
    assert_eq!(session.describe().await.unwrap().len(), 1);
    let disk = locked_disk(&session, "guarded", MIB).await;
    let warnings =
        async |config| connect(config).await.unwrap().describe().await.unwrap()[1..].join("\n");

    let reader = rig.config_with_caps("reader", "profile rbd", "profile rbd-read-only pool=vms");
    let text = warnings(reader.clone()).await;
    assert!(
        text.contains("may not write") && text.contains("cannot remove blocklist entries"),
        "{text}"
    );
    let reader = connect(reader).await.unwrap();
    reader
        .open("guarded", false)
        .await
        .unwrap()
        .read(0, 1)
        .await
        .unwrap();
    assert_fails!(
        reader.open("guarded", true).await,
        ReadOnly(_),
        "ceph auth get-or-create client.baton-vms "
    );
    assert_fails!(reader.create(NewFile::Private).await, ReadOnly(_));

    let meek = rig.config_with_caps("meek", "allow r", "profile rbd pool=vms");
    assert!(warnings(meek.clone()).await.contains("cannot blocklist"));
    assert_fails!(
        connect(meek).await.unwrap().evict("guarded").await,
        Unavailable(_),
        "may not blocklist"
    );
    assert!(rig.lock_owner("guarded").is_some());
    disk.write(0, "still ours".into()).await.unwrap();

    let key = std::fs::read_to_string(rig.ceph.config().with_file_name("admin.keyring")).unwrap();
    assert!(
        warnings(RbdConfig {
            key,
            ..rig.config("a")
        })
        .await
        .contains("not limited")
    );
    rig.ceph.ceph(&["osd", "pool", "create", "other", "1"]);
    let broad = rig.config_with_caps("broad", MON_CAPS, "profile rbd");
    assert!(warnings(broad).await.contains("not limited to vms"));
    assert_eq!(session.describe().await.unwrap().len(), 1);
}

pub async fn a_full_pool_can_be_locked_and_emptied(rig: &mut Rig) {
    let session = rig.session("a").await;
    let space = session.space().await.unwrap();
    assert!(
        space.size_bytes > 4 << 30 && (1..=space.size_bytes).contains(&space.free_bytes),
        "{space:?}"
    );
    let mut disk = locked_disk(&session, "full", 8 << 30).await;
    disk.write(0, filled(1, 2 * MIB)).await.unwrap();
    put_private(&session, ".baton-full", "x", false)
        .await
        .unwrap();
    rig.ceph
        .ceph(&["osd", "pool", "set-quota", "vms", "max_bytes", "1M"]);
    let mut offset = 0;
    eventually("the quota", async || {
        offset += 4 * MIB;
        matches!(disk.write(offset, "x".into()).await, Err(StoreError::Full(text)) if text.contains("set-quota"))
    })
    .await;
    let space = session.space().await.unwrap();
    assert_eq!((space.size_bytes, space.free_bytes), (MIB, 0));
    assert_fails!(
        session
            .create(NewFile::Disk {
                size_bytes: MIB,
                token: 1
            })
            .await,
        Full(_)
    );
    assert_fails!(
        put_private(&session, ".baton-more", "x", false).await,
        Full(_)
    );
    disk.unlock().await.unwrap();
    drop(disk);

    let successor = rig.session("b").await;
    let id = crate::rig::json(&rig.rbd("info full --format json"))["id"]
        .as_str()
        .unwrap()
        .to_owned();
    lock(&successor, "full", 2).await.remove().await.unwrap();
    successor.remove_private(".baton-full").await.unwrap();
    eventually("the deletion", async || {
        rig.tidy("b").await;
        !rig.rados(&["ls"]).contains(&id)
    })
    .await;
    rig.ceph
        .ceph(&["osd", "pool", "set-quota", "vms", "max_bytes", "0"]);
}
