//! Private files.

use futures::future::join_all;
use session_store::{NewFile, StoreError};

use crate::rig::{MIB, Rig, assert_fails, data_ranges, eventually, filled, put_private};

pub async fn names_change_atomically(rig: &mut Rig) {
    let session = rig.session("a").await;
    assert_eq!(session.list_private(".baton-vms").await.unwrap(), []);
    let results =
        join_all((0..6).map(|_| put_private(&session, ".baton-vms/a", "one", false))).await;
    assert_eq!(
        results
            .iter()
            .filter(|it| **it == Err(StoreError::Exists))
            .count(),
        5
    );
    let first = session.stat(".baton-vms/a").await.unwrap().unwrap();
    put_private(&session, ".baton-vms/a", "three", true)
        .await
        .unwrap();
    assert_ne!(
        session
            .stat(".baton-vms/a")
            .await
            .unwrap()
            .unwrap()
            .identity,
        first.identity
    );
    for name in [
        ".baton-vms/b",
        ".baton-vms/sub/c",
        ".baton-vms/sub/d",
        ".baton-vms2/e",
    ] {
        put_private(&session, name, "", false).await.unwrap();
    }
    let reader = session.open(".baton-vms/a", false).await.unwrap();
    session
        .rename_private(".baton-vms/a", ".baton-vms/b")
        .await
        .unwrap();
    assert_eq!(reader.read(1, 100).await.unwrap(), "hree");
    assert_fails!(
        session.rename_private(".baton-vms/a", ".baton-vms/b").await,
        NotFound
    );
    assert_eq!(
        session.list_private(".baton-vms").await.unwrap(),
        [("b".into(), 5), ("sub".into(), 0)]
    );
    for name in ["vms/a", "vms/b", "vms/sub/c", "vms/sub/d", "vms2/e"] {
        session
            .remove_private(&format!(".baton-{name}"))
            .await
            .unwrap();
    }
    eventually("the data's deletion", async || {
        !rig.rados(&["ls"]).contains("baton_data")
    })
    .await;
}

pub async fn a_sparse_file_is_complete_or_fails(rig: &mut Rig) {
    let (session, name, far) = (
        rig.session("a").await,
        ".baton-vm-backups/vm/x.qcow2",
        2 << 40,
    );
    let draft = session.create(NewFile::Private).await.unwrap();
    draft.write(4 * MIB - 2, "span".into()).await.unwrap();
    draft.write(far, "far".into()).await.unwrap();
    draft.publish(name, far + 5, false).await.unwrap();
    let file = session.open(name, false).await.unwrap();
    assert_eq!(file.read(4 * MIB - 3, 6).await.unwrap(), "\0span\0");
    assert_eq!(file.read(far - 1, 100).await.unwrap(), "\0far\0\0");
    assert_eq!(file.read(1 << 40, 9).await.unwrap(), filled(0, 9));
    assert_eq!(data_ranges(&*file, 1).await, [(1, 8 * MIB), (far, far + 5)]);
    assert_eq!(session.used_bytes(name).await, Ok(12 * MIB));
    session.remove_private(name).await.unwrap();
    eventually("the data's deletion", async || {
        match file.read(far, 3).await {
            Ok(data) => {
                assert_eq!(data, "far");
                false
            }
            Err(error) => error == StoreError::NotFound,
        }
    })
    .await;
}
