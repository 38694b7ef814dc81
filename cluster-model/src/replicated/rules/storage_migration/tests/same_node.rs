//! Tests storage migration of a VM that stays on its node.

use super::*;

#[test]
fn new_monitor_runs_before_old_is_killed() {
    let mut world = world();
    let vm = running(&mut world);
    let expects = world.token(vm);
    let storage = Some(StorageMove {
        volume: Some(volume(&world, "shared")),
        in_place: false,
    });
    let Outcome::Migration(migration) = world.done(queue(vm, S, storage)) else {
        panic!("no migration");
    };
    world.done(world.start_command(migration));
    world.cutover(migration);
    let token = world.token(vm);
    let monitor = |nonce, token, phase, side| MonitorView {
        vm,
        token,
        nonce,
        phase,
        said_quiet: side == Side::Source,
        writes_unanswered: false,
        write_latency_p999_us: 0,
        stop_asked: false,
        undrained: false,
        reboots: 0,
        to_restart: false,
        snapshots: Vec::new(),
        migration: Some(MonitorMigration {
            id: migration,
            side,
            quiet_received: true,
            blackout_ms: 0,
            failed: None,
            memory: Arrival::Whole,
        }),
        failure: None,
        lease_deadline_passed: false,
        attends: Default::default(),
    };
    let source = monitor(1, expects, MonitorPhase::Quiet, Side::Source);
    let view = |monitors: Vec<MonitorView>| NodeView {
        me: S,
        incarnation: Incarnation(1),
        session_since: Some(LogIndex(6)),
        lease_valid: true,
        monitors,
        ..NodeView::default()
    };
    let complete = monitor(2, token, MonitorPhase::Complete, Side::Destination);
    let acts = decide(&world.state, &view(vec![source.clone(), complete.clone()]));
    assert!(
        matches!(acts[..], [Act::RunAfterCutover { nonce: 2, .. }]),
        "{acts:?}"
    );
    // Without a successor, the old monitor is killed first.
    let acts = decide(&world.state, &view(vec![source.clone()]));
    assert!(matches!(acts[..], [Act::Kill { nonce: 1, .. }]), "{acts:?}");
    world.activate(vm);
    let running = MonitorView {
        phase: MonitorPhase::Running,
        ..complete
    };
    let acts = decide(&world.state, &view(vec![source, running]));
    assert!(matches!(acts[..], [Act::Kill { nonce: 1, .. }]), "{acts:?}");
}

/// A move in place whose monitor has copied the disks and reported *quiet*.
fn quiet_in_place(world: &mut World, vm: VmId) -> (MigrationId, NodeView) {
    let storage = Some(StorageMove {
        volume: Some(volume(world, "shared")),
        in_place: true,
    });
    world.refused(queue(vm, D, storage.clone()));
    let committed = world.state.committed(S);
    let Outcome::Migration(id) = world.done(queue(vm, S, storage)) else {
        panic!("no migration");
    };
    world.done(world.start_command(id));
    assert_eq!(world.state.committed(S), committed);
    let monitor = MonitorView {
        vm,
        token: world.token(vm),
        nonce: 1,
        phase: MonitorPhase::Quiet,
        said_quiet: true,
        writes_unanswered: false,
        write_latency_p999_us: 0,
        stop_asked: false,
        undrained: false,
        reboots: 0,
        to_restart: false,
        snapshots: Vec::new(),
        migration: Some(MonitorMigration {
            id,
            side: Side::Source,
            quiet_received: false,
            blackout_ms: 0,
            failed: None,
            memory: Arrival::Whole,
        }),
        failure: None,
        lease_deadline_passed: false,
        attends: Default::default(),
    };
    let view = NodeView {
        me: S,
        incarnation: Incarnation(1),
        session_since: Some(LogIndex(6)),
        lease_valid: true,
        monitors: vec![monitor],
        ..NodeView::default()
    };
    (id, view)
}

#[test]
fn in_place_move_rekeys_the_same_monitor() {
    let mut world = world();
    let vm = running(&mut world);
    let (migration, view) = quiet_in_place(&mut world, vm);
    let acts = decide(&world.state, &view);
    assert!(matches!(acts[..], [Act::SwitchDisks { .. }]), "{acts:?}");
    let expects = world.token(vm);
    world.done(Command::SwitchDisks { migration, expects });
    assert_eq!(world.vm(vm).disks[0].volume, volume(&world, "shared"));
    let acts = decide(&world.state, &view);
    assert!(
        matches!(acts[..], [Act::TakeUpToken { settle: false, .. }]),
        "{acts:?}"
    );
    assert!(world.state.leftovers.is_empty());
    world.activate(vm);
    assert_eq!(world.state.leftovers.len(), 1, "the old disk");
}

#[test]
fn in_place_move_aborts_without_its_monitor() {
    let mut world = world();
    let vm = running(&mut world);
    let (migration, mut view) = quiet_in_place(&mut world, vm);
    view.monitors.clear();
    view.quiet_lost.insert(migration);
    let acts = decide(&world.state, &view);
    assert!(matches!(acts[..], [Act::ProposeAbort { .. }]), "{acts:?}");
    world.abort(migration);
    let expects = world.token(vm);
    world.refused(Command::SwitchDisks { migration, expects });
}

#[test]
fn disks_change_volume_on_the_same_node() {
    let mut world = world();
    let vm = running(&mut world);
    let shared = Some(StorageMove {
        volume: Some(world.volume()),
        in_place: false,
    });
    let nothing_moves = world.refused(queue(vm, S, Some(StorageMove::default())));
    assert!(
        matches!(nothing_moves, Rejection::SameNode { .. }),
        "{nothing_moves}"
    );
    let Outcome::Migration(migration) = world.done(queue(vm, S, shared)) else {
        panic!("no migration");
    };
    let Outcome::Token(reserved) = world.done(world.start_command(migration)) else {
        panic!("no token");
    };
    let view = NodeView {
        me: S,
        incarnation: Incarnation(1),
        session_since: Some(LogIndex(6)),
        lease_valid: true,
        ..NodeView::default()
    };
    let acts = decide(&world.state, &view);
    assert_eq!(
        acts,
        vec![Act::PrepareIncoming {
            vm,
            migration,
            reserved
        }]
    );
    world.cutover(migration);
    world.activate(vm);
    // A queued migration with nothing left to move is aborted.
    let other = world.done(queue(
        vm,
        S,
        Some(StorageMove {
            volume: Some(volume(&world, "local-1")),
            in_place: false,
        }),
    ));
    let Outcome::Migration(other) = other else {
        panic!("{other:?}");
    };
    let known = world.state.migrations.get_mut(&other).expect("queued");
    known.options.storage = known.options.storage.take().map(|_| StorageMove {
        volume: Some(VolumeId(u64::MAX)),
        in_place: false,
    });
    let next = crate::migration::queue::next(&world.state, &Observed::default());
    assert!(
        matches!(&next[..], [crate::migration::queue::Next::Abort { .. }]),
        "{next:?}"
    );
    let vm = world.vm(vm);
    assert_eq!(vm.ownership.owner, Some(S));
    assert!(vm.disks.iter().all(|disk| disk.volume == world.volume()));
}
