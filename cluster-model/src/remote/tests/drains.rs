//! Tests the waits of a drain to another cluster.

use super::*;
use crate::replicated::state::{MaintenanceState, SnapshotChange, SnapshotKind};
use crate::scheduling::drain::{self, Wait};
use crate::{Command, Observed};

const NODE: NodeId = NodeId(1);

fn start_drain(world: &mut World) {
    let drain = RemoteCommand::Drain {
        node: NODE,
        reason: String::new(),
        target: Target {
            cluster: "b".into(),
            ..Target::default()
        },
    };
    world.done(drain.into());
    look(world, 0);
}

fn look(world: &mut World, at_ms: u64) {
    let observed = Observed {
        at_ms,
        ..Observed::default()
    };
    for _ in 0..3 {
        for command in drain::next(&world.state, &observed) {
            world.done(command);
        }
    }
}

/// Checks the reason of the drain's only wait, and lets its limit pass.
fn outwait(world: &mut World, words: &str) -> Wait {
    let mut waits = drain::waits(&world.state, &world.state.drains[&NODE]);
    assert!(
        waits.len() == 1 && waits[0].reason.contains(words),
        "{waits:?}"
    );
    look(world, waits[0].ends_at_ms.unwrap());
    assert_eq!(world.state.nodes[&NODE].duty, MaintenanceState::Draining);
    waits.remove(0)
}

#[test]
fn drain_gives_up_on_a_snapshot_that_is_never_deleted() {
    let Scene { mut a, web, .. } = scene();
    let change = SnapshotChange::Take {
        name: name("s"),
        keeps: SnapshotKind::Contents,
    };
    a.done(Command::Snapshot { vm: web, change });
    let snapshot = &mut a.state.vms.get_mut(&web).unwrap().snapshots[0];
    (snapshot.taken, snapshot.deleted) = (true, true);
    start_drain(&mut a);
    outwait(&mut a, "after a restart");
    let ended = &a.state.drains[&NODE];
    assert!(ended.ended_at_ms > 0 && ended.stuck[&web].contains("deleting a snapshot"));
}

#[test]
fn drain_gives_up_on_a_remote_that_stays_busy() {
    let Scene { mut a, web, .. } = scene();
    start_drain(&mut a);
    outwait(&mut a, "b has not accepted it");
    assert!(a.state.drains[&NODE].ended_at_ms > 0 && a.state.open_migration(web).is_none());
}

#[test]
fn unacknowledged_move_keeps_the_node_in_use() {
    let mut scene = scene();
    start_drain(&mut scene.a);
    scene.exchange();
    let key = scene.a.state.remotes.exports.values().next().unwrap().key;
    let token = scene.reserved();
    serve(&mut scene.a, "b", &Request::Commit { key, token });
    let wait = outwait(&mut scene.a, "has not acknowledged");
    let end_ms = wait.ends_at_ms.unwrap();
    assert!(wait.is_stalled(end_ms) && !wait.is_stalled(end_ms - 1));
    scene.exchange();
    look(&mut scene.a, end_ms);
    assert_eq!(scene.a.state.nodes[&NODE].duty, MaintenanceState::Drained);
}
