//! A cluster that does not answer.

use std::collections::BTreeSet;
use std::process::Command;
use std::time::Duration;

use futures::future::join_all;
use rbd_store::RbdConfig;
use test_servers::host::run;

use crate::rig::{MIB, Rig, assert_fails, connect, lock, locked_disk};

pub async fn unreachable_monitors_fail_in_time(rig: &mut Rig) {
    let config = RbdConfig {
        monitors: vec!["127.0.0.1:3301".into()],
        ..rig.config("a")
    };
    assert_fails!(
        connect(config).await,
        Unavailable(_),
        "no Ceph monitor answers (127.0.0.1:3301)"
    );
}

pub async fn a_silent_monitor_connection_is_replaced(rig: &mut Rig) {
    let client_ports = || -> BTreeSet<String> {
        let sockets = run(Command::new("ss").args(["-Htn", "dst", &rig.ceph.monitor()]));
        let port = |line: &str| Some(line.split(':').nth(1)?.split(' ').next()?.to_owned());
        sockets.lines().filter_map(port).collect()
    };
    let others = client_ports();
    let session = rig.session("a").await;
    let ports = Vec::from_iter(&client_ports() - &others).join(",");
    let chain = format!("type filter hook input priority 0; tcp sport {{ {ports} }} drop;");
    run(Command::new("nft").arg(format!("table inet silent {{ chain in {{ {chain} }}; }}")));
    // Both attempts end before librados would give up the connection by default.
    if session.space().await.is_err() {
        session.space().await.unwrap();
    }
    run(Command::new("nft").arg("delete table inet silent"));
}

pub async fn a_hung_cluster_fails_metadata_and_delays_data(rig: &mut Rig) {
    let (patient, changing) = (rig.session("a").await, rig.session("b").await);
    let disk = locked_disk(&patient, "delayed", MIB).await;
    let mut uncertain = locked_disk(&changing, "uncertain", MIB).await;
    disk.write(0, "early".into()).await.unwrap();
    rig.ceph.pause();
    // Ceph fills this read's buffer after its future is gone.
    assert!(
        tokio::time::timeout(Duration::ZERO, disk.read(0, 4096))
            .await
            .is_err()
    );
    let write = tokio::spawn(async move { disk.write(0, "later".into()).await });
    let stats = join_all((0..2000).map(|_| patient.stat("delayed")));
    let (stats, unlocked, connected) =
        tokio::join!(stats, uncertain.unlock(), connect(rig.config("c")));
    assert!(!write.is_finished());
    rig.ceph.resume();
    for stat in stats {
        assert_fails!(stat, Unavailable(_), "does not answer");
    }
    assert_fails!(connected, Unavailable(_));
    assert_fails!(unlocked, Lost(_));
    assert!(patient.is_open() && !changing.is_open());
    write.await.unwrap().unwrap();
    patient.evict("uncertain").await.unwrap();
    lock(&patient, "uncertain", 2).await;
}

pub async fn a_lock_and_its_data_survive_an_osd_crash(rig: &mut Rig) {
    let (session, other) = (rig.session("a").await, rig.session("b").await);
    let mut disk = locked_disk(&session, "crashed", 8 * MIB).await;
    disk.write(0, "durable".into()).await.unwrap();
    rig.ceph.crash_and_restart();
    assert_eq!(disk.read(0, 7).await.unwrap(), "durable");
    disk.write(4 * MIB, "again".into()).await.unwrap();
    let mut successor = other.open("crashed", true).await.unwrap();
    assert_fails!(successor.lock(2).await, Locked(_));
    disk.unlock().await.unwrap();
    successor.lock(2).await.unwrap();
    assert!(session.stat("crashed").await.is_ok());
}
