//! One test for each rule of the agent.

use super::*;
use crate::RENEWALS_MAX;
use crate::ids::Incarnation;
use crate::ids::LogIndex;
use crate::replicated::command::{Command, ReleaseReason};
use crate::replicated::state::Desired;
use crate::testing::World;

const S: NodeId = NodeId(1);
const D: NodeId = NodeId(2);

fn view(world: &World, me: NodeId, monitors: Vec<MonitorView>) -> NodeView {
    NodeView {
        me,
        incarnation: Incarnation(1),
        // By default this life is as old as the cluster.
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
fn a_fresh_grant_is_started_and_settles_as_its_record_says() {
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
fn a_grant_that_an_earlier_life_or_flow_may_have_begun_is_rekeyed_before_any_start() {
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
fn a_machine_with_work_under_way_gets_no_second_flow() {
    let mut world = world();
    let vm = world.create("a", 64);
    world.start(vm, S);
    let mut busy = view(&world, S, vec![]);
    busy.flows.insert(vm, FlowKind::Start);
    assert_eq!(decide(&world.state, &busy), vec![]);
}

#[test]
fn a_start_that_failed_gives_the_machine_up_with_the_reason() {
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
fn an_activated_machine_without_monitor_is_given_up() {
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
    // It is asked to stop: no difference, it did not stop cleanly.
    world.desire(vm, Desired::Stopped);
    assert_eq!(decide(&world.state, &view(&world, S, vec![])), acts);
}

#[test]
fn a_monitor_that_is_not_the_owners_or_began_before_the_record_is_killed() {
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
    // Back on the same node: the old image is void all the same, and goes before the fresh boot.
    world.register(S, Incarnation(1), 4_096);
    world.start(vm, S);
    assert!(killed(&decide(
        &world.state,
        &view(&world, S, vec![frozen.clone()])
    )));
    // Even where the fresh grant was re-keyed since.
    world.rekey(vm, true);
    assert!(killed(&decide(
        &world.state,
        &view(&world, S, vec![frozen.clone()])
    )));
    // And with no registration yet, and no lease.
    let mut unregistered = view(&world, S, vec![frozen]);
    unregistered.session_since = None;
    unregistered.lease_valid = false;
    assert!(killed(&decide(&world.state, &unregistered)));
}

#[test]
fn a_source_whose_cutover_is_applied_is_void_for_ever_even_when_the_machine_comes_back() {
    let mut world = world();
    let vm = world.running("a", 64, S);
    let old = world.token(vm);
    let (first, _) = world.migrate(vm, D);
    let mut quiet = monitor(vm, old, MonitorPhase::Quiet);
    quiet.migration = part(first, Side::Source);
    world.cutover(first);
    let killed = |world: &World, monitors| {
        let acts = decide(&world.state, &view(world, S, monitors));
        assert!(
            matches!(acts[..], [Act::Kill { token, .. }] if token == old),
            "{acts:?}"
        );
    };
    killed(&world, vec![quiet.clone()]);
    world.activate(vm);
    // On its way back: the incoming monitor is not made beside it.
    let (back, _) = world.migrate(vm, S);
    killed(&world, vec![quiet.clone()]);
    world.cutover(back);
    killed(&world, vec![quiet.clone()]);
    world.activate(vm);
    world.rekey(vm, false);
    killed(&world, vec![quiet]);
}

#[test]
fn what_this_replica_has_not_applied_is_left_alone() {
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
fn a_monitor_of_a_deleted_machine_is_killed() {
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
fn a_frozen_monitor_thaws_under_an_unmoved_token_and_a_valid_lease() {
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
fn a_refused_monitor_is_rekeyed_and_settles_only_if_a_write_has_no_answer() {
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
        // The claim of the fresh token got no good answer: it is burnt.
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
fn a_machine_that_is_to_stop_is_stopped_then_given_up_by_how_it_ended() {
    let mut world = world();
    let vm = world.running("a", 64, S);
    let token = world.token(vm);
    let with = |world: &World, phase| {
        decide(
            &world.state,
            &view(world, S, vec![monitor(vm, token, phase)]),
        )
    };
    assert_eq!(with(&world, MonitorPhase::Running), vec![]);
    assert_eq!(
        with(&world, MonitorPhase::Stopped),
        vec![Act::Release {
            vm,
            expects: token,
            reason: ReleaseReason::GuestShutDown
        }]
    );
    world.desire(vm, Desired::Stopped);
    assert_eq!(
        with(&world, MonitorPhase::Running),
        vec![Act::StopGuest {
            vm,
            token,
            forced: false
        }]
    );
    world.done(Command::SetDesired {
        vm,
        desired: Desired::Stopped,
        forced: true,
        on: None,
    });
    world.desire(vm, Desired::Stopped);
    assert_eq!(
        with(&world, MonitorPhase::Running),
        vec![Act::StopGuest {
            vm,
            token,
            forced: true
        }],
        "a gentler request does not take back a forced one"
    );
    assert_eq!(
        with(&world, MonitorPhase::Stopped),
        vec![Act::Release {
            vm,
            expects: token,
            reason: ReleaseReason::Stopped
        }]
    );
    let acts = with(&world, MonitorPhase::Failed);
    assert!(
        matches!(
            &acts[..],
            [
                Act::Kill { .. },
                Act::Release {
                    reason: ReleaseReason::MonitorEnded(_),
                    ..
                }
            ]
        ),
        "{acts:?}"
    );
}

#[test]
fn a_monitor_left_by_a_start_that_ended_is_killed_and_one_that_runs_is_reported() {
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
fn the_source_sends_once_and_reports_its_failure() {
    let mut world = world();
    let vm = world.running("a", 64, S);
    let token = world.token(vm);
    let (migration, _) = world.migrate(vm, D);
    let mut running = monitor(vm, token, MonitorPhase::Running);
    let with =
        |monitor: &MonitorView| decide(&world.state, &view(&world, S, vec![monitor.clone()]));
    assert_eq!(
        with(&running),
        vec![Act::Send {
            vm,
            migration,
            expects: token
        }]
    );
    running.migration = part(migration, Side::Source);
    assert_eq!(with(&running), vec![]);
    running.migration = failed_part(migration, Side::Source);
    for phase in [MonitorPhase::Running, MonitorPhase::Quiet] {
        running.phase = phase;
        running.said_quiet = phase == MonitorPhase::Quiet;
        let acts = with(&running);
        assert!(matches!(acts[..], [Act::ProposeAbort { .. }]), "{acts:?}");
    }
}

#[test]
fn an_abort_before_quiet_only_ends_the_sending() {
    let mut world = world();
    let vm = world.running("a", 64, S);
    let (migration, _) = world.migrate(vm, D);
    world.abort(migration);
    let mut running = monitor(vm, world.token(vm), MonitorPhase::Running);
    running.migration = part(migration, Side::Source);
    assert_eq!(
        decide(&world.state, &view(&world, S, vec![running.clone()])),
        vec![Act::CancelSend { vm, migration }]
    );
    running.migration = failed_part(migration, Side::Source);
    assert_eq!(
        decide(&world.state, &view(&world, S, vec![running])),
        vec![]
    );
}

#[test]
fn a_quiet_source_waits_for_the_log_and_never_thaws_under_the_token_it_had() {
    let mut world = world();
    let vm = world.running("a", 64, S);
    let token = world.token(vm);
    let (migration, reserved) = world.migrate(vm, D);
    for phase in [
        MonitorPhase::Quiet,
        MonitorPhase::Frozen,
        MonitorPhase::Refused,
    ] {
        let mut world = world.clone();
        let mut quiet = monitor(vm, token, phase);
        quiet.said_quiet = true;
        quiet.migration = part(migration, Side::Source);
        let with = |world: &World, monitor: &MonitorView| {
            decide(&world.state, &view(world, S, vec![monitor.clone()]))
        };
        assert_eq!(with(&world, &quiet), vec![], "{phase:?}");
        world.abort(migration);
        let acts = with(&world, &quiet);
        assert!(
            matches!(acts[..], [Act::Rekey { expects, settle: false, .. }] if expects == token),
            "{phase:?}: {acts:?}"
        );
        let fresh = world.rekey(vm, false);
        assert!(fresh > reserved);
        assert_eq!(
            with(&world, &quiet),
            vec![Act::TakeUpToken {
                vm,
                token: fresh,
                settle: false,
                nonce: 77
            }]
        );
        // Taken up, but the permit did not come through: confirm and permit again.
        quiet.token = fresh;
        let acts = with(&world, &quiet);
        match phase {
            MonitorPhase::Refused => assert!(matches!(acts[..], [Act::Rekey { .. }]), "{acts:?}"),
            _ => assert_eq!(
                acts,
                vec![Act::Thaw {
                    vm,
                    token: fresh,
                    nonce: 77
                }]
            ),
        }
    }
}

#[test]
fn a_rekey_from_before_the_abort_does_not_free_a_quiet_source() {
    let mut world = world();
    let vm = world.running("a", 64, S);
    let token = world.token(vm);
    let (migration, _) = world.migrate(vm, D);
    let between = world.rekey(vm, false);
    let mut quiet = monitor(vm, token, MonitorPhase::Quiet);
    quiet.migration = part(migration, Side::Source);
    world.abort(migration);
    for held in [token, between] {
        quiet.token = held;
        let acts = decide(&world.state, &view(&world, S, vec![quiet.clone()]));
        assert!(
            matches!(acts[..], [Act::Rekey { expects, .. }] if expects == between),
            "{acts:?}"
        );
    }
}

#[test]
fn the_destination_prepares_claims_at_quiet_and_cuts_over_when_complete_and_acknowledged() {
    let mut world = world();
    let vm = world.running("a", 64, S);
    let expects = world.token(vm);
    let (migration, reserved) = world.migrate(vm, D);
    let mut seen = view(&world, D, vec![]);
    let decided = |view: &NodeView| decide(&world.state, view);
    assert_eq!(
        decided(&seen),
        vec![Act::PrepareIncoming {
            vm,
            migration,
            reserved
        }]
    );
    seen.prepared.insert(migration);
    let mut incoming = monitor(vm, reserved, MonitorPhase::Incoming);
    incoming.migration = part(migration, Side::Destination);
    seen.monitors = vec![incoming.clone()];
    assert_eq!(decided(&seen), vec![]);
    incoming.migration.as_mut().expect("a part").quiet_received = true;
    seen.monitors = vec![incoming.clone()];
    assert_eq!(
        decided(&seen),
        vec![Act::ClaimForCutover {
            vm,
            migration,
            reserved
        }]
    );
    seen.begun.insert((vm, reserved));
    seen.claimed.insert((vm, reserved));
    assert_eq!(decided(&seen), vec![], "not complete yet");
    incoming.phase = MonitorPhase::Complete;
    seen.monitors = vec![incoming];
    assert_eq!(
        decided(&seen),
        vec![Act::ProposeCutover {
            vm,
            migration,
            expects,
            claimed: reserved,
            post_copy: false,
        }]
    );
    seen.lease_valid = false;
    assert_eq!(decided(&seen), vec![]);
}

#[test]
fn a_burnt_claim_is_renewed_twice_and_then_the_migration_aborts() {
    let mut world = world();
    let vm = world.running("a", 64, S);
    let (migration, mut reserved) = world.migrate(vm, D);
    let mut incoming = monitor(vm, reserved, MonitorPhase::Complete);
    incoming.migration = part(migration, Side::Destination);
    let mut seen = view(&world, D, vec![incoming]);
    for _ in 0..RENEWALS_MAX {
        assert_eq!(
            decide(&world.state, &seen),
            vec![Act::ClaimForCutover {
                vm,
                migration,
                reserved
            }]
        );
        seen.begun.insert((vm, reserved));
        assert_eq!(
            decide(&world.state, &seen),
            vec![Act::RenewToken {
                vm,
                migration,
                burnt: reserved
            }]
        );
        world.done(Command::RenewMigrationToken {
            migration,
            burnt: reserved,
        });
        match world.state.migrations[&migration].state {
            MigrationState::Active {
                reserved: renewed, ..
            } => {
                assert!(renewed > reserved);
                reserved = renewed;
            }
            _ => panic!("not under way"),
        }
    }
    seen.begun.insert((vm, reserved));
    let acts = decide(&world.state, &seen);
    assert!(matches!(acts[..], [Act::ProposeAbort { .. }]), "{acts:?}");
    // Another life of the destination's clusterd cannot know what the one before sent.
    seen.begun.clear();
    seen.session_since = Some(world.state.applied);
    let acts = decide(&world.state, &seen);
    assert!(matches!(acts[..], [Act::ProposeAbort { .. }]), "{acts:?}");
}

#[test]
fn a_destination_without_its_monitor_proposes_the_abort_and_an_abort_discards_the_image() {
    let mut world = world();
    let vm = world.running("a", 64, S);
    let (migration, reserved) = world.migrate(vm, D);
    let mut gone = view(&world, D, vec![]);
    gone.prepared.insert(migration);
    let mut failed = monitor(vm, reserved, MonitorPhase::Failed);
    failed.migration = part(migration, Side::Destination);
    let mut cut = monitor(vm, reserved, MonitorPhase::Incoming);
    cut.migration = failed_part(migration, Side::Destination);
    for seen in [
        gone,
        view(&world, D, vec![failed]),
        view(&world, D, vec![cut.clone()]),
    ] {
        let acts = decide(&world.state, &seen);
        assert!(matches!(acts[..], [Act::ProposeAbort { .. }]), "{acts:?}");
    }
    world.abort(migration);
    assert_eq!(
        decide(&world.state, &view(&world, D, vec![cut.clone()])),
        vec![Act::DiscardIncoming {
            vm,
            migration,
            nonce: 77
        }]
    );
    // One that never heard from its source does not know its migration, but bears its token.
    cut.migration = None;
    cut.phase = MonitorPhase::Ready;
    let acts = decide(&world.state, &view(&world, D, vec![cut]));
    assert!(matches!(acts[..], [Act::Kill { .. }]), "{acts:?}");
}

#[test]
fn after_the_cutover_a_complete_image_runs_and_a_lost_one_boots_anew_with_settle() {
    let mut world = world();
    let vm = world.running("a", 64, S);
    let (migration, reserved) = world.migrate(vm, D);
    let mut complete = monitor(vm, reserved, MonitorPhase::Complete);
    complete.migration = part(migration, Side::Destination);
    // Made for a token that was replaced since: the monitor learns the newer one from its permit.
    world.rekey(vm, false);
    world.cutover(migration);
    let token = world.token(vm);
    assert!(token > reserved);
    let mut seen = view(&world, D, vec![complete.clone()]);
    let run = vec![Act::RunAfterCutover {
        vm,
        token,
        migration,
        nonce: 77,
    }];
    assert_eq!(decide(&world.state, &seen), run);
    seen.session_since = Some(world.state.applied);
    assert_eq!(
        decide(&world.state, &seen),
        run,
        "a later life runs it, too"
    );
    seen.lease_valid = false;
    assert_eq!(decide(&world.state, &seen), vec![]);
    let acts = decide(&world.state, &view(&world, D, vec![]));
    assert!(
        matches!(acts[..], [Act::Rekey { settle: true, .. }]),
        "{acts:?}"
    );
    // Re-keyed with the image still there: it is taken up, not booted anew.
    let fresh = world.rekey(vm, false);
    assert_eq!(
        decide(&world.state, &view(&world, D, vec![complete.clone()])),
        vec![Act::TakeUpToken {
            vm,
            token: fresh,
            settle: false,
            nonce: 77
        }]
    );
    complete.token = fresh;
    complete.phase = MonitorPhase::Running;
    world.activate(vm);
    assert_eq!(
        decide(&world.state, &view(&world, D, vec![complete])),
        vec![Act::ReportMigration { vm, migration }]
    );
}

#[test]
fn a_stop_that_has_begun_is_finished_and_a_start_asked_for_meanwhile_stands() {
    let mut world = world();
    let vm = world.running("a", 64, S);
    let token = world.vm(vm).ownership.token;
    let told = |phase, undrained| MonitorView {
        stop_asked: true,
        undrained,
        ..monitor(vm, token, phase)
    };
    // Stop, and start again before the disks were drained: the record says that it should run.
    world.desire(vm, Desired::Stopped);
    world.desire(vm, Desired::Running);
    let seen = view(&world, S, vec![told(MonitorPhase::Running, false)]);
    let acts = decide(&world.state, &seen);
    assert!(matches!(acts[..], [Act::StopGuest { .. }]), "{acts:?}");

    let seen = view(&world, S, vec![told(MonitorPhase::Stopped, false)]);
    let acts = decide(&world.state, &seen);
    let [Act::Release { reason, .. }] = &acts[..] else {
        panic!("{acts:?}");
    };
    assert_eq!(*reason, ReleaseReason::Stopped);
    world.done(Command::Release {
        vm,
        node: S,
        expects: token,
        reason: reason.clone(),
    });
    assert_eq!(world.vm(vm).desired, Desired::Running);
    assert!(!world.vm(vm).ownership.settle, "its disks were drained");
}

#[test]
fn a_stop_by_force_settles_whatever_was_asked_for_before_it_was_released() {
    let run = (Desired::Running, false);
    let gently = (Desired::Stopped, false);
    for since in [vec![], vec![run], vec![run, gently], vec![gently]] {
        let mut world = world();
        let vm = world.running("a", 64, S);
        let expects = world.vm(vm).ownership.token;
        for (desired, forced) in [(Desired::Stopped, true)].into_iter().chain(since.clone()) {
            world.done(Command::SetDesired {
                vm,
                desired,
                forced,
                on: None,
            });
        }
        let stopped = MonitorView {
            stop_asked: true,
            undrained: true,
            ..monitor(vm, expects, MonitorPhase::Stopped)
        };
        let acts = decide(&world.state, &view(&world, S, vec![stopped]));
        let [Act::Release { reason, .. }] = &acts[..] else {
            panic!("{acts:?}");
        };
        world.done(Command::Release {
            vm,
            node: S,
            expects,
            reason: reason.clone(),
        });
        assert!(world.vm(vm).ownership.settle, "{since:?}");
        assert!(world.vm(vm).crashes.is_empty(), "it was asked to stop");
    }
}

#[test]
fn a_machine_that_stopped_with_writes_under_way_has_its_next_owner_settle() {
    let mut world = world();
    let vm = world.running("a", 64, S);
    let token = world.vm(vm).ownership.token;
    let ended = ReleaseReason::MonitorEnded("it stopped before its disk I/O had completed".into());
    for (stop_asked, says) in [(false, ended), (true, ReleaseReason::StoppedUndrained)] {
        let stopped = MonitorView {
            stop_asked,
            undrained: true,
            ..monitor(vm, token, MonitorPhase::Stopped)
        };
        let acts = decide(&world.state, &view(&world, S, vec![stopped]));
        let [Act::Release { reason, .. }] = &acts[..] else {
            panic!("{acts:?}");
        };
        assert_eq!(*reason, says);
    }
}

#[test]
fn claims_that_fail_are_tried_ever_more_slowly_though_the_re_keys_between_them_succeed() {
    let mut world = world();
    let vm = world.create("a", 64);
    world.start(vm, S);
    let mut memory = Memory::default();
    let mut pauses = Vec::new();
    for _ in 0..4 {
        let sight = Sight {
            me: S,
            incarnation: Incarnation(1),
            session_since: Some(LogIndex(6)),
            lease_valid: true,
            ..Sight::default()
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
fn a_source_that_stands_still_longer_than_the_machine_may_be_down_and_two_seconds_asks_for_an_abort()
 {
    let mut world = world();
    let vm = world.running("a", 64, S);
    let (migration, _) = world.migrate(vm, D);
    let token = world.vm(vm).ownership.token;
    let quiet = |phase| MonitorView {
        said_quiet: phase == MonitorPhase::Quiet,
        migration: Some(MonitorMigration {
            id: migration,
            side: Side::Source,
            quiet_received: false,
            blackout_ms: 0,
            failed: None,
            memory: Arrival::Whole,
        }),
        ..monitor(vm, token, phase)
    };
    let mut memory = Memory::default();
    let state = world.state.clone();
    let mut look = |phase, now_ms: u64| {
        let sight = Sight {
            me: S,
            incarnation: Incarnation(1),
            session_since: Some(LogIndex(6)),
            lease_valid: true,
            monitors: vec![quiet(phase)],
            now_ns: now_ms * 1_000_000,
        };
        memory.look(&state, sight)
    };
    let may_ms = 2_000 + u64::from(crate::Settings::default().downtime_max_ms);
    assert_eq!(look(MonitorPhase::Running, 0), vec![]);
    assert_eq!(look(MonitorPhase::Quiet, 10_000), vec![]);
    assert_eq!(look(MonitorPhase::Quiet, 10_000 + may_ms), vec![]);
    let works = look(MonitorPhase::Quiet, 10_001 + may_ms);
    let acts: Vec<&Act> = works.iter().flat_map(|work| &work.acts).collect();
    assert!(
        matches!(acts[..], [Act::ProposeAbort { migration: of, .. }] if *of == migration),
        "{acts:?}"
    );
}

#[test]
fn a_monitor_that_is_being_ended_is_not_let_run_on_though_the_log_thinks_better_of_it() {
    let mut world = world();
    let vm = world.running("a", 64, S);
    let token = world.vm(vm).ownership.token;
    let frozen = Sight {
        me: S,
        incarnation: Incarnation(1),
        session_since: Some(LogIndex(6)),
        lease_valid: true,
        monitors: vec![monitor(vm, token, MonitorPhase::Frozen)],
        ..Sight::default()
    };
    let desire = |world: &mut World, desired, forced| {
        world.done(Command::SetDesired {
            vm,
            desired,
            forced,
            on: None,
        });
    };
    let mut memory = Memory::default();
    desire(&mut world, Desired::Stopped, true);
    let works = memory.look(&world.state, frozen.clone());
    assert!(
        matches!(works[..], [Work { ref acts, .. }] if matches!(acts[..], [Act::Kill { .. }])),
        "{works:?}"
    );
    desire(&mut world, Desired::Running, false);
    assert_eq!(memory.look(&world.state, frozen.clone()), vec![]);
    memory.take_in(Ended {
        vm,
        nonces: vec![77],
        is_flow: false,
        failed: true,
        learnt: Vec::new(),
    });
    let works = memory.look(&world.state, frozen);
    assert!(
        matches!(works[..], [Work { ref acts, .. }] if matches!(acts[..], [Act::Thaw { .. }])),
        "it was not ended after all: {works:?}"
    );
}

#[test]
fn a_machine_whose_quiet_source_died_waits_for_its_destination() {
    let mut world = world();
    let vm = world.running("a", 64, S);
    let (migration, _) = world.migrate(vm, D);
    let mut seen = view(&world, S, vec![]);
    seen.quiet_lost.insert(migration);
    assert_eq!(decide(&world.state, &seen), vec![]);
    world.abort(migration);
    let acts = decide(&world.state, &seen);
    assert!(matches!(acts[..], [Act::Release { .. }]), "{acts:?}");
}

#[test]
fn a_source_whose_monitor_is_gone_starts_nothing_while_its_migration_is_open() {
    let mut world = world();
    let vm = world.running("a", 64, S);
    let (migration, _) = world.migrate(vm, D);
    // Re-keyed on the way; the entry that it runs under the fresh token was never committed.
    world.rekey(vm, false);
    let acts = decide(&world.state, &view(&world, S, vec![]));
    assert!(
        matches!(acts[..], [Act::ProposeAbort { migration: asked, .. }] if asked == migration),
        "{acts:?}"
    );
    world.abort(migration);
    let acts = decide(&world.state, &view(&world, S, vec![]));
    assert!(
        matches!(acts[..], [Act::Start { .. } | Act::Rekey { .. }]),
        "{acts:?}"
    );
}

#[test]
fn before_its_registration_is_applied_a_life_begins_nothing() {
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
fn nothing_that_lets_a_guest_run_is_decided_without_a_lease() {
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
fn a_permit_needs_the_owner_and_its_present_token() {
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
fn a_forced_stop_ends_a_machine_whose_disks_do_not_let_it() {
    for phase in [
        MonitorPhase::Frozen,
        MonitorPhase::Refused,
        MonitorPhase::Quiet,
    ] {
        let mut world = world();
        let vm = world.running("a", 64, S);
        let token = world.token(vm);
        world.done(Command::SetDesired {
            vm,
            desired: Desired::Stopped,
            forced: true,
            on: None,
        });
        let acts = decide(
            &world.state,
            &view(&world, S, vec![monitor(vm, token, phase)]),
        );
        assert!(
            matches!(acts[..], [Act::Kill { .. }]),
            "{phase:?}: {acts:?}"
        );
        let gone = decide(&world.state, &view(&world, S, vec![]));
        let reason = ReleaseReason::StoppedUndrained;
        let expects = token;
        assert_eq!(
            gone,
            vec![Act::Release {
                vm,
                expects,
                reason
            }]
        );
    }
}

#[test]
fn a_forced_stop_ends_a_machine_that_was_rekeyed_and_did_not_run_since() {
    let mut world = world();
    let vm = world.running("a", 64, S);
    let old = world.token(vm);
    let token = world.rekey(vm, true);
    world.done(Command::SetDesired {
        vm,
        desired: Desired::Stopped,
        forced: true,
        on: None,
    });
    let refused = monitor(vm, old, MonitorPhase::Refused);
    let acts = decide(&world.state, &view(&world, S, vec![refused]));
    assert!(matches!(acts[..], [Act::Kill { .. }]), "{acts:?}");
    let mut gone = view(&world, S, vec![]);
    gone.begun.insert((vm, token));
    let expects = token;
    let reason = ReleaseReason::StoppedUndrained;
    assert_eq!(
        decide(&world.state, &gone),
        vec![Act::Release {
            vm,
            expects,
            reason
        }]
    );
}

#[test]
fn a_machine_runs_before_its_memory_has_come_and_its_source_serves_it_until_all_has() {
    let mut world = world();
    let vm = world.running("a", 64, S);
    let expects = world.token(vm);
    let (migration, reserved) = world.migrate(vm, D);
    let mut arrived = monitor(vm, reserved, MonitorPhase::Complete);
    let with =
        |memory| part(migration, Side::Destination).map(|part| MonitorMigration { memory, ..part });
    arrived.migration = with(Arrival::Follows);
    let mut at_destination = view(&world, D, vec![arrived.clone()]);
    at_destination.begun.insert((vm, reserved));
    at_destination.claimed.insert((vm, reserved));
    let proposed = decide(&world.state, &at_destination);
    let marked = matches!(
        proposed[..],
        [Act::ProposeCutover {
            post_copy: true,
            ..
        }]
    );
    assert!(marked, "{proposed:?}");
    world.done(Command::Cutover {
        migration,
        expects,
        claimed: reserved,
        post_copy: true,
    });
    world.done(Command::Activated {
        vm,
        node: D,
        token: reserved,
    });

    let mut source = monitor(vm, expects, MonitorPhase::Quiet);
    source.migration = part(migration, Side::Source);
    let at_source = |world: &World, monitors| decide(&world.state, &view(world, S, monitors));
    assert_eq!(at_source(&world, vec![source.clone()]), vec![]);
    let lost = at_source(&world, vec![]);
    assert!(
        matches!(lost[..], [Act::EndPostCopy { lost: Some(_), .. }]),
        "{lost:?}"
    );

    let decided = |world: &World, phase, memory, given_up: bool| {
        let mut here = monitor(vm, reserved, phase);
        here.migration = with(memory);
        let mut seen = view(world, D, vec![here]);
        if given_up {
            seen.cut_off.insert(migration);
        }
        decide(&world.state, &seen)
    };
    let (running, frozen) = (MonitorPhase::Running, MonitorPhase::Frozen);
    assert_eq!(decided(&world, running, Arrival::Follows, false), vec![]);
    assert_eq!(
        decided(&world, frozen, Arrival::CutOff, true),
        vec![],
        "its source is up"
    );
    assert!(matches!(
        decided(&world, frozen, Arrival::Follows, false)[..],
        [Act::Thaw { .. }]
    ));
    let mut without = world.clone();
    without.lose(S);
    assert_eq!(
        decided(&without, frozen, Arrival::CutOff, false),
        vec![],
        "for a moment"
    );
    let begins_anew = |acts: Vec<Act>| {
        let reason = matches!(
            acts[..],
            [
                Act::Kill { .. },
                Act::Release {
                    reason: ReleaseReason::MemoryLost(_),
                    ..
                }
            ]
        );
        assert!(reason, "{acts:?}");
    };
    begins_anew(decided(&without, frozen, Arrival::CutOff, true));
    // Only its disks moved: the node that it runs on had the rest, in a monitor that has died.
    let mut stayed = world.clone();
    let known = stayed.state.vms.get_mut(&vm).unwrap();
    known.remainder.as_mut().unwrap().with = D;
    let told = decided(&stayed, frozen, Arrival::CutOff, false);
    assert!(
        matches!(told[..], [Act::EndPostCopy { lost: Some(_), .. }]),
        "{told:?}"
    );
    assert_eq!(decided(&stayed, running, Arrival::Follows, false), vec![]);
    // Who has everything needs nobody.
    let whole = decided(&without, running, Arrival::Whole, false);
    let told = matches!(
        whole[..],
        [
            Act::ReportMigration { .. },
            Act::EndPostCopy { lost: None, .. }
        ]
    );
    assert!(told, "{whole:?}");
    let mut lost = world.clone();
    lost.done(Command::EndPostCopy {
        migration,
        lost: Some("killed".into()),
    });
    begins_anew(decided(&lost, running, Arrival::Follows, false));

    world.done(Command::ReportMigration {
        migration,
        summary: crate::MigrationSummary::default(),
    });
    let whole = decided(&world, running, Arrival::Whole, false);
    assert!(
        matches!(whole[..], [Act::EndPostCopy { lost: None, .. }]),
        "{whole:?}"
    );
    world.done(Command::EndPostCopy {
        migration,
        lost: None,
    });
    let over = at_source(&world, vec![source]);
    assert!(matches!(over[..], [Act::Kill { .. }]), "{over:?}");
    assert_eq!(decided(&world, running, Arrival::Whole, false), vec![]);
}

#[test]
fn no_guest_starts_under_a_token_whose_release_may_still_commit() {
    let mut world = world();
    let vm = world.create("a", 64);
    world.start(vm, S);
    let sight = Sight {
        me: S,
        incarnation: Incarnation(1),
        session_since: Some(LogIndex(6)),
        lease_valid: true,
        ..Sight::default()
    };
    let mut memory = Memory::default();
    world.desire(vm, Desired::Stopped);
    let works = memory.look(&world.state, sight.clone());
    assert!(
        matches!(works[0].acts[..], [Act::Release { .. }]),
        "{works:?}"
    );
    memory.take_in(Ended {
        vm,
        nonces: Vec::new(),
        is_flow: true,
        failed: true,
        learnt: Vec::new(),
    });
    world.desire(vm, Desired::Running);
    let works = memory.look(&world.state, sight);
    assert!(
        matches!(works[0].acts[..], [Act::Rekey { .. }]),
        "{works:?}"
    );
}
