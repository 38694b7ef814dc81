//! Tests the flows of a live migration.

use super::*;

#[test]
fn unready_destination_aborts_migration() {
    let (world, vm, migration, _) = migrating();
    let token = world.state.vms[&vm].ownership.token;
    let send = Act::Send {
        vm,
        migration,
        expects: token,
    };
    for refuses in [true, false] {
        let mut bench = Bench::new(&world, S, send.clone());
        bench.seen.monitors = vec![monitor(vm, token, MonitorPhase::Running)];
        let ended = bench.run(|_, step, seen| match step {
            Step::AskReady { .. } => Answer::NotReady {
                why: "no memory".into(),
                for_good: refuses,
            },
            Step::Wait { ns, .. } => {
                seen.now_ns += 50 * ns;
                Answer::Done
            }
            _ => Answer::Done,
        });
        assert!(ended.failed);
        assert_eq!(bench.steps.last().map(String::as_str), Some("abort"));
        assert!(!bench.steps.contains(&"send".to_owned()));
        assert_eq!(bench.steps.len() == 2, refuses, "{:?}", bench.steps);
    }
}

#[test]
fn destination_has_time_to_load_a_large_map() {
    for (size_bytes, fails) in [(1 << 30, true), (64 << 40, false)] {
        let (mut world, vm, migration, _) = migrating();
        let disk = &mut world.state.vms.get_mut(&vm).unwrap().disks[0];
        (disk.size_bytes, disk.made) = (size_bytes, true);
        let volume = disk.volume;
        world.state.volumes.get_mut(&volume).unwrap().url = "lun:/dev/sdb".into();
        let expects = world.state.vms[&vm].ownership.token;
        let mut bench = Bench::new(
            &world,
            S,
            Act::Send {
                vm,
                migration,
                expects,
            },
        );
        bench.seen.monitors = vec![monitor(vm, expects, MonitorPhase::Running)];
        let mut asked = 0;
        let ended = bench.run(|_, step, seen| match step {
            Step::AskReady { .. } if asked < 3 => {
                asked += 1;
                seen.now_ns += 60_000 * MS;
                Answer::NotReady {
                    why: "its monitor is still starting".into(),
                    for_good: false,
                }
            }
            Step::AskReady { .. } => Answer::Ready(Ready::default()),
            _ => Answer::Done,
        });
        assert_eq!(ended.failed, fails, "{:?}", bench.steps);
    }
}

#[test]
fn unreachable_destination_is_retried() {
    let (world, vm, migration, _) = migrating();
    let token = world.state.vms[&vm].ownership.token;
    let send = Act::Send {
        vm,
        migration,
        expects: token,
    };
    let mut bench = Bench::new(&world, S, send);
    bench.seen.monitors = vec![monitor(vm, token, MonitorPhase::Running)];
    let mut asked = 0;
    let ended = bench.run(|_, step, seen| match step {
        Step::AskReady { .. } => {
            asked += 1;
            // Each request takes three seconds, and fails until the link recovers.
            seen.now_ns += 3_000 * MS;
            match asked {
                0..=5 => Answer::NotReady {
                    why: "it does not answer".into(),
                    for_good: false,
                },
                _ => Answer::Ready(Ready::default()),
            }
        }
        _ => Answer::Done,
    });
    assert!(!ended.failed, "{:?}", bench.steps);
    assert_eq!(bench.steps.last().map(String::as_str), Some("send"));
}

#[test]
fn cutover_claim_counts_only_if_acknowledged() {
    let (world, vm, migration, reserved) = migrating();
    let claim = Act::ClaimForCutover {
        vm,
        migration,
        reserved,
    };
    let with = |answer: Answer| {
        let mut bench = Bench::new(&world, D, claim.clone());
        let ended = bench.run(|_, step, _| match step {
            Step::Claim { .. } => answer.clone(),
            _ => Answer::Done,
        });
        (ended.learnt, ended.failed, bench.steps.last().cloned())
    };
    let claimed = format!("claim {reserved}");
    let learnt = vec![FlowObservation::Claimed(vm, reserved)];
    assert_eq!(with(Answer::Done), (learnt, false, Some(claimed.clone())));
    let failure = |kind| Answer::Failed(Failure::new(kind, "no"));
    let burnt = with(failure(FailureKind::Burnt));
    assert_eq!(burnt, (Vec::new(), false, Some(claimed)));
    let refused = with(failure(FailureKind::RefusedForGood));
    assert_eq!(refused, (Vec::new(), false, Some("abort".into())));
}

#[test]
fn applied_cutover_suffices_to_run() {
    let (mut world, vm, migration, reserved) = migrating();
    let act = Act::RunAfterCutover {
        vm,
        token: reserved,
        migration,
        nonce: 77,
    };
    let mut complete = monitor(vm, reserved, MonitorPhase::Complete);
    complete.migration = Some(MonitorMigration {
        id: migration,
        side: Side::Destination,
        quiet_received: true,
        blackout_ms: 0,
        failed: None,
        memory: Arrival::Whole,
    });
    let run = |world: &World| {
        let mut bench = Bench::new(world, D, act.clone());
        bench.seen.monitors = vec![complete.clone()];
        let ended = bench.run(good(world, vm, reserved));
        (ended.failed, bench.steps)
    };
    assert_eq!(run(&world), (true, Vec::new()), "before it is applied");
    world.cutover(migration);
    let (failed, steps) = run(&world);
    assert_eq!(
        (failed, steps),
        (false, vec!["run".into(), "activated".into()])
    );
}
