//! Tests the decisions of both sides of a live migration.

use super::*;

#[test]
fn source_never_resumes_after_cutover() {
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
    // The VM migrates back. No incoming monitor starts while the old one exists.
    let (back, _) = world.migrate(vm, S);
    killed(&world, vec![quiet.clone()]);
    world.cutover(back);
    killed(&world, vec![quiet.clone()]);
    world.activate(vm);
    world.rekey(vm, false);
    killed(&world, vec![quiet]);
}

#[test]
fn source_sends_once_and_reports_failure() {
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
fn abort_before_quiet_only_cancels_sending() {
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
fn quiet_source_needs_abort_and_new_token() {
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
        // The monitor has the new token but received no permit, so the agent confirms and permits again.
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
fn rekey_before_abort_does_not_free_source() {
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
fn cutover_needs_claim_and_complete_state() {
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
fn burnt_token_is_renewed_twice_at_most() {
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
    // A restarted daemon cannot know which claims its predecessor sent.
    seen.begun.clear();
    seen.session_since = Some(world.state.applied);
    let acts = decide(&world.state, &seen);
    assert!(matches!(acts[..], [Act::ProposeAbort { .. }]), "{acts:?}");
}

#[test]
fn failed_destination_aborts_and_discards() {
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
    // A monitor that the source never contacted has the reserved token, but no migration ID.
    cut.migration = None;
    cut.phase = MonitorPhase::Ready;
    let acts = decide(&world.state, &view(&world, D, vec![cut]));
    assert!(matches!(acts[..], [Act::Kill { .. }]), "{acts:?}");
}

#[test]
fn cutover_resumes_vm_or_restarts_it() {
    let mut world = world();
    let vm = world.running("a", 64, S);
    let (migration, reserved) = world.migrate(vm, D);
    let mut complete = monitor(vm, reserved, MonitorPhase::Complete);
    complete.migration = part(migration, Side::Destination);
    // The reserved token is replaced after the monitor has started.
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
    // After a re-key, the existing monitor takes the new token and the guest does not reboot.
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
fn source_aborts_after_excessive_downtime() {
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
        let sight = NodeObservation {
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
fn dead_quiet_source_awaits_destination() {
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
fn slowly_exiting_source_awaits_destination() {
    let mut world = world();
    let vm = world.running("a", 64, S);
    let mut exiting = monitor(vm, world.token(vm), MonitorPhase::Failed);
    let (migration, _) = world.migrate(vm, D);
    exiting.migration = part(migration, Side::Source);
    exiting.writes_unanswered = true;
    let acts = decide(&world.state, &view(&world, S, vec![exiting]));
    assert!(matches!(acts[..], [Act::Kill { .. }]), "{acts:?}");
}

#[test]
fn no_restart_while_migration_is_open() {
    let mut world = world();
    let vm = world.running("a", 64, S);
    let (migration, _) = world.migrate(vm, D);
    // The VM is re-keyed during the migration, and its activation under the new token never commits.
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
fn post_copy_source_serves_until_complete() {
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
    // In a storage move on one node, the remaining memory was in a local monitor, which has died.
    let mut stayed = world.clone();
    let known = stayed.state.vms.get_mut(&vm).unwrap();
    known.remainder.as_mut().unwrap().with = D;
    let actions = decided(&stayed, frozen, Arrival::CutOff, false);
    assert!(
        matches!(actions[..], [Act::EndPostCopy { lost: Some(_), .. }]),
        "{actions:?}"
    );
    assert_eq!(decided(&stayed, running, Arrival::Follows, false), vec![]);
    // A destination with all of the memory no longer needs the source.
    let whole = decided(&without, running, Arrival::Whole, false);
    let is_reported = matches!(
        whole[..],
        [
            Act::ReportMigration { .. },
            Act::EndPostCopy { lost: None, .. }
        ]
    );
    assert!(is_reported, "{whole:?}");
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
