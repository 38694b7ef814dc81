//! Tests that a probe of the fence neither waits for the disk's I/O nor disturbs it.

use super::*;
use crate::nfs::scripted_server::ServerState;

#[tokio::test]
async fn probe_survives_a_lost_connection_and_follows_a_rekey() {
    let server = server().await;
    let disk = disk(&server).await;
    assert_eq!(disk.probe_fence().await, Ok(FIRST));
    server.cut();
    assert_eq!(disk.probe_fence().await, Ok(FIRST));
    server.world().gid = SECOND.gid();
    let refused = ProbeError::Refused { token: FIRST };
    assert_eq!(disk.probe_fence().await, Err(refused));
    assert_eq!(disk.watch().borrow().state, DiskState::Ready);
    disk.rekey(SECOND, SOON).await.unwrap();
    assert_eq!(disk.probe_fence().await, Ok(SECOND));
    assert!(server.world().seen.iter().all(|call| call.length == 0));
}

#[tokio::test]
async fn probe_passes_writes_that_fill_the_connection() {
    let server = server().await;
    let disk = disk(&server).await;
    server.behavior(Behavior::Mute);
    let count = crate::nfs::IN_FLIGHT_MAX;
    for number in 0..2 * count as u64 {
        spawn_write(&disk, number * 4096, 1);
    }
    let filled = async {
        while server.world().seen.len() < count {
            tokio::task::yield_now().await;
        }
    };
    soon("the writes", filled).await;
    server.behavior(Behavior::Normal);
    assert_eq!(soon("the probe", disk.probe_fence()).await, Ok(FIRST));
}

#[tokio::test]
async fn unanswered_probes_do_not_close_the_connection() {
    let server = server().await;
    let disk = disk(&server).await;
    server.behavior(Behavior::Mute);
    let calls = server.world().seen.len();
    let overdue = async {
        // The probe is also sent on a second connection, which must be open before the connections are counted.
        let both_sent = |world: &ServerState| {
            let probes = world.seen[calls..].iter();
            let write = NFS_PROGRAM::NFSPROC3_WRITE;
            probes.filter(|call| call.procedure == write).count() == 2
        };
        server.skip_after(2 * CALL_TIMEOUT, both_sent).await;
        // The connection's own timer, which is overdue now, fires before this one.
        tokio::time::sleep(Duration::from_millis(1)).await;
    };
    tokio::select! {
        biased;
        probed = disk.probe_fence() => panic!("{probed:?}"),
        () = overdue => {}
    }
    server.behavior(Behavior::Normal);
    let connections = server.world().connections;
    soon("a write", disk.write(0, block(1))).await.unwrap();
    assert_eq!(server.world().connections, connections);
}
