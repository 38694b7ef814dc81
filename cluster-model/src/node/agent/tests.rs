//! Tests each rule of the node agent.

mod migration;
mod stops;

use super::*;
use crate::RENEWALS_MAX;
use crate::ids::{Incarnation, LogIndex};
use crate::replicated::command::{Command, ReleaseReason};
use crate::replicated::state::Desired;
use crate::testing::World;

const S: NodeId = NodeId(1);
const D: NodeId = NodeId(2);

fn view(world: &World, me: NodeId, monitors: Vec<MonitorView>) -> NodeView {
    NodeView {
        me,
        incarnation: Incarnation(1),
        // By default, the daemon has been running since the cluster was created.
        session_since: Some(LogIndex(6).min(world.state.applied)),
        lease_valid: true,
        monitors,
        ..NodeView::default()
    }
}

fn monitor(vm: VmId, token: Token, phase: MonitorPhase) -> MonitorView {
    MonitorView {
        vm,
        token,
        nonce: 77,
        phase,
        said_quiet: phase == MonitorPhase::Quiet,
        writes_unanswered: false,
        stop_asked: false,
        undrained: false,
        reboots: 0,
        to_restart: false,
        snapshots: Vec::new(),
        migration: None,
        failure: None,
        write_latency_p999_us: 0,
        lease_deadline_passed: false,
        attends: Default::default(),
    }
}

fn part(id: MigrationId, side: Side) -> Option<MonitorMigration> {
    Some(MonitorMigration {
        id,
        side,
        quiet_received: false,
        blackout_ms: 0,
        failed: None,
        memory: Arrival::Whole,
    })
}

fn failed_part(id: MigrationId, side: Side) -> Option<MonitorMigration> {
    Some(MonitorMigration {
        failed: Some("link lost".into()),
        ..part(id, side).expect("a part")
    })
}

fn world() -> World {
    World::new(3, 4_096)
}

#[test]
fn fresh_grant_starts_and_takeover_settles() {
    let mut world = world();
    let vm = world.create("a", 64);
    let token = world.start(vm, S);
    let start = |settle, token| vec![Act::Start { vm, token, settle }];
    assert_eq!(
        decide(&world.state, &view(&world, S, vec![])),
        start(false, token)
    );
    assert_eq!(decide(&world.state, &view(&world, D, vec![])), vec![]);
    world.lose(S);
    let token = world.start(vm, D);
    assert_eq!(
        decide(&world.state, &view(&world, D, vec![])),
        start(true, token)
    );
}

#[test]
fn possibly_used_token_is_rekeyed_first() {
    let mut world = world();
    let vm = world.create("a", 64);
    let token = world.start(vm, S);
    let mut earlier = view(&world, S, vec![]);
    earlier.session_since = Some(world.state.applied);
    let mut begun = view(&world, S, vec![]);
    begun.begun.insert((vm, token));
    for view in [earlier, begun] {
        let acts = decide(&world.state, &view);
        assert!(
            matches!(acts[..], [Act::Rekey { settle: true, expects, .. }] if expects == token),
            "{acts:?}"
        );
    }
    // The re-keyed grant is fresh, and settles.
    let since = world.state.applied;
    let fresh = world.rekey(vm, true);
    let mut after = view(&world, S, vec![]);
    after.session_since = Some(since);
    after.begun.insert((vm, token));
    assert_eq!(
        decide(&world.state, &after),
        vec![Act::Start {
            vm,
            token: fresh,
            settle: true
        }]
    );
}

#[test]
fn busy_vm_gets_no_second_flow() {
    let mut world = world();
    let vm = world.create("a", 64);
    world.start(vm, S);
    let mut busy = view(&world, S, vec![]);
    busy.flows.insert(vm, FlowKind::Start);
    assert_eq!(decide(&world.state, &busy), vec![]);
}

#[test]
fn failed_start_releases_with_its_reason() {
    let mut world = world();
    let vm = world.create("a", 64);
    let token = world.start(vm, S);
    let mut after = view(&world, S, vec![]);
    after.begun.insert((vm, token));
    let failed = ReleaseReason::StartFailed("no kernel".into());
    after.start_failures.insert((vm, token), failed);
    assert_eq!(
        decide(&world.state, &after),
        vec![Act::Release {
            vm,
            expects: token,
            reason: ReleaseReason::StartFailed("no kernel".into())
        }]
    );
}

#[test]
fn active_vm_without_monitor_is_released() {
    let mut world = world();
    let vm = world.running("a", 64, S);
    let acts = decide(&world.state, &view(&world, S, vec![]));
    assert!(
        matches!(
            &acts[..],
            [Act::Release {
                reason: ReleaseReason::MonitorEnded(_),
                ..
            }]
        ),
        "{acts:?}"
    );
    // A stop request changes nothing, because the VM did not stop cleanly.
    world.desire(vm, Desired::Stopped);
    assert_eq!(decide(&world.state, &view(&world, S, vec![])), acts);
}

#[test]
fn stale_monitor_is_killed() {
    let mut world = world();
    let vm = world.running("a", 64, S);
    let old = world.token(vm);
    world.lose(S);
    let frozen = monitor(vm, old, MonitorPhase::Frozen);
    let killed = |acts: &[Act]| matches!(acts, [Act::Kill { token, .. }] if *token == old);
    assert!(killed(&decide(
        &world.state,
        &view(&world, S, vec![frozen.clone()])
    )));
    // The VM returns to the same node. The old monitor is still stale, and is killed before the new boot.
    world.register(S, Incarnation(1), 4_096);
    world.start(vm, S);
    assert!(killed(&decide(
        &world.state,
        &view(&world, S, vec![frozen.clone()])
    )));
    // The same holds after a re-key of the new grant.
    world.rekey(vm, true);
    assert!(killed(&decide(
        &world.state,
        &view(&world, S, vec![frozen.clone()])
    )));
    // Killing needs neither a registration nor a lease.
    let mut unregistered = view(&world, S, vec![frozen]);
    unregistered.session_since = None;
    unregistered.lease_valid = false;
    assert!(killed(&decide(&world.state, &unregistered)));
}

#[test]
fn monitor_ahead_of_the_log_is_left_alone() {
    let mut world = world();
    let vm = world.running("a", 64, S);
    let ahead_of = |change: &dyn Fn(&mut MonitorView)| {
        let mut monitor = monitor(vm, world.token(vm), MonitorPhase::Running);
        change(&mut monitor);
        decide(&world.state, &view(&world, S, vec![monitor]))
    };
    let beyond = MigrationId(world.state.applied.0 + 5);
    assert_eq!(
        ahead_of(&|monitor| monitor.vm = VmId(beyond.0))
            .iter()
            .filter(|act| act.vm() != vm)
            .count(),
        0
    );
    assert_eq!(ahead_of(&|monitor| monitor.token = Token(900)), vec![]);
    assert_eq!(
        ahead_of(&|monitor| {
            monitor.phase = MonitorPhase::Incoming;
            monitor.migration = part(beyond, Side::Destination);
        }),
        vec![]
    );
}

#[test]
fn monitor_of_deleted_vm_is_killed() {
    let mut world = world();
    let vm = world.running("a", 64, S);
    let stray = monitor(vm, world.token(vm), MonitorPhase::Stopped);
    world.desire(vm, Desired::Stopped);
    world.done(Command::Release {
        vm,
        node: S,
        expects: world.token(vm),
        reason: ReleaseReason::Stopped,
    });
    world.done(Command::DeleteVm {
        vm,
        keep_disks: false,
    });
    let acts = decide(&world.state, &view(&world, S, vec![stray]));
    assert!(matches!(acts[..], [Act::Kill { .. }]), "{acts:?}");
}

#[test]
fn thaw_needs_same_token_and_valid_lease() {
    let mut world = world();
    let vm = world.running("a", 64, S);
    let token = world.token(vm);
    let mut frozen = view(&world, S, vec![monitor(vm, token, MonitorPhase::Frozen)]);
    assert_eq!(
        decide(&world.state, &frozen),
        vec![Act::Thaw {
            vm,
            token,
            nonce: 77
        }]
    );
    frozen.lease_valid = false;
    assert_eq!(decide(&world.state, &frozen), vec![]);
}

#[test]
fn rekey_settles_only_unanswered_writes() {
    for unanswered in [false, true] {
        let mut world = world();
        let vm = world.running("a", 64, S);
        let token = world.token(vm);
        let mut refused = monitor(vm, token, MonitorPhase::Refused);
        refused.writes_unanswered = unanswered;
        let acts = decide(&world.state, &view(&world, S, vec![refused.clone()]));
        assert!(
            matches!(acts[..], [Act::Rekey { expects, settle, .. }] if expects == token && settle == unanswered),
            "{acts:?}"
        );
        let fresh = world.rekey(vm, unanswered);
        assert_eq!(
            decide(&world.state, &view(&world, S, vec![refused.clone()])),
            vec![Act::TakeUpToken {
                vm,
                token: fresh,
                settle: unanswered,
                nonce: 77
            }]
        );
        // The claim of the new token was not acknowledged, so the token is burnt.
        let mut burnt = view(&world, S, vec![refused]);
        burnt.begun.insert((vm, fresh));
        let acts = decide(&world.state, &burnt);
        assert!(
            matches!(acts[..], [Act::Rekey { expects, .. }] if expects == fresh),
            "{acts:?}"
        );
    }
}

#[test]
fn leftover_monitor_is_killed_unless_running() {
    let mut world = world();
    let vm = world.create("a", 64);
    let token = world.start(vm, S);
    let ready = decide(
        &world.state,
        &view(&world, S, vec![monitor(vm, token, MonitorPhase::Ready)]),
    );
    assert!(matches!(ready[..], [Act::Kill { .. }]), "{ready:?}");
    assert_eq!(
        decide(
            &world.state,
            &view(&world, S, vec![monitor(vm, token, MonitorPhase::Running)])
        ),
        vec![Act::Activated { vm, token }]
    );
}

#[test]
fn rekey_does_not_reset_claim_backoff() {
    let mut world = world();
    let vm = world.create("a", 64);
    world.start(vm, S);
    let mut memory = Memory::default();
    let mut pauses = Vec::new();
    for _ in 0..4 {
        let sight = NodeObservation {
            me: S,
            incarnation: Incarnation(1),
            session_since: Some(LogIndex(6)),
            lease_valid: true,
            ..NodeObservation::default()
        };
        let [work] = &memory.look(&world.state, sight)[..] else {
            panic!("one act");
        };
        let claims = matches!(work.acts[..], [Act::Start { .. }]);
        if claims {
            pauses.push(work.failures);
        } else {
            world.rekey(vm, true);
        }
        memory.take_in(Ended {
            vm,
            nonces: Vec::new(),
            is_flow: true,
            failed: claims,
            learnt: Vec::new(),
        });
    }
    assert_eq!(pauses, [0, 1]);
}

#[test]
fn nothing_starts_before_registration() {
    let mut world = world();
    let vm = world.create("a", 64);
    world.start(vm, S);
    let mut unregistered = view(&world, S, vec![]);
    unregistered.session_since = None;
    assert_eq!(decide(&world.state, &unregistered), vec![]);
    let mut other_host_life = view(&world, S, vec![]);
    other_host_life.incarnation = Incarnation(9);
    assert_eq!(decide(&world.state, &other_host_life), vec![]);
}

#[test]
fn no_guest_runs_without_a_lease() {
    let mut world = world();
    let fresh = world.create("fresh", 64);
    world.start(fresh, S);
    let frozen = world.running("frozen", 64, S);
    let behind = world.running("behind", 64, S);
    let old = world.token(behind);
    world.rekey(behind, false);
    let mut seen = view(
        &world,
        S,
        vec![
            monitor(frozen, world.token(frozen), MonitorPhase::Frozen),
            monitor(behind, old, MonitorPhase::Refused),
        ],
    );
    assert_eq!(decide(&world.state, &seen).len(), 3);
    seen.lease_valid = false;
    assert_eq!(decide(&world.state, &seen), vec![]);
}

#[test]
fn permit_needs_owner_and_current_token() {
    let mut world = world();
    let vm = world.running("a", 64, S);
    let old = world.token(vm);
    assert_eq!(
        permit_allowed(&world.state, vm, S, old),
        Ok(world.vm(vm).ownership.since)
    );
    assert!(matches!(
        permit_allowed(&world.state, vm, D, old),
        Err(PermitRefusal::NotOwner { .. })
    ));
    let fresh = world.rekey(vm, false);
    assert_eq!(
        permit_allowed(&world.state, vm, S, old),
        Err(PermitRefusal::TokenMoved {
            vm,
            asked: old,
            token: fresh
        })
    );
    assert!(matches!(
        permit_allowed(&world.state, VmId(999), S, fresh),
        Err(PermitRefusal::Unknown { .. })
    ));
}

#[test]
fn a_pass_decides_only_for_the_vms_that_changed() {
    for count in [4, 40] {
        let mut world = World::new(3, 100_000);
        let vms = Vec::from_iter((0..count).map(|it| world.running(&format!("v{it}"), 64, S)));
        let running = |&vm: &VmId| MonitorView {
            nonce: vm.0,
            ..monitor(vm, world.token(vm), MonitorPhase::Running)
        };
        let mut sight = NodeObservation {
            me: S,
            incarnation: Incarnation(1),
            session_since: Some(LogIndex(6)),
            lease_valid: true,
            monitors: vms.iter().map(running).collect(),
            now_ns: 0,
        };
        let mut memory = Memory::default();
        let mut decided = |world: &World, sight: &NodeObservation| {
            let works = memory.look_at_changes(&world.state, sight.clone());
            Vec::from_iter(works.into_iter().map(|work| work.vm))
        };
        assert!(decided(&world, &sight).is_empty());
        // This change bypasses the log, so that every decision yields an action.
        for vm in world.state.vms.values_mut() {
            vm.desired = Desired::Stopped;
        }
        assert!(decided(&world, &sight).is_empty());
        sight.monitors[0].write_latency_p999_us = 1;
        assert_eq!(decided(&world, &sight), vms[..1]);
        sight.monitors.remove(1);
        assert_eq!(decided(&world, &sight), vms[1..2]);
        world.create("other", 64);
        assert_eq!(decided(&world, &sight), vms[2..]);
    }
}
