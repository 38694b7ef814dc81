//! Tests that a guest's memory never runs again after another cluster has taken its disks.

use super::*;
use crate::replicated::state::remotes::Share;

/// Returns a running VM on a shared volume, whose cluster has issued ten more tokens since its start.
fn running() -> (World, VmId, Token) {
    let mut world = World::new(2, 4_096);
    let vm = world.running("a", 64, S);
    world.state.vms.get_mut(&vm).expect("it is there").disks[0].made = true;
    let volume = world.volume();
    let shares = &mut world.state.remotes.shares;
    shares.insert(volume, Share::Lent(["peer".into()].into()));
    world.state.token_last.0 += 10;
    let token = world.token(vm);
    (world, vm, token)
}

/// Re-keys a VM whose files carry `found`, and applies the proposals. Returns the steps.
fn rekey(world: &mut World, vm: VmId, phase: Option<MonitorPhase>, found: Token) -> String {
    let expects = world.token(vm);
    let act = Act::Rekey {
        vm,
        expects,
        settle: phase != Some(MonitorPhase::Refused),
        reason: "refused".into(),
    };
    let mut bench = Bench::new(world, S, act);
    bench.seen.monitors = Vec::from_iter(phase.map(|phase| monitor(vm, expects, phase)));
    bench.run(|_, step, _| match step {
        Step::LookAtDisks { .. } => Answer::Newest {
            token: found,
            apart: 1,
        },
        Step::Confirm => Answer::Confirmed(Arc::new(world.state.clone())),
        Step::Propose(command) => {
            world.done((**command).clone());
            Answer::Done
        }
        _ => Answer::Done,
    });
    bench.steps.join(", ")
}

#[test]
fn only_a_foreign_token_stops_and_holds_a_guest() {
    let (refused, quiet) = (Some(MonitorPhase::Refused), Some(MonitorPhase::Quiet));
    // The monitor, the distance of the files' token from the VM's, and whether the VM is held.
    let cases = [
        // A former owner's late claim, and a write with an unknown outcome.
        (refused, -1, false),
        (refused, 0, false),
        // The other cluster's counter may be behind or ahead of this one.
        (refused, 5, true),
        (refused, 500, true),
        // The destination of an aborted move had claimed, or has also kept the VM.
        (quiet, 5, false),
        (quiet, 500, true),
        // A start has no memory to lose, as after the second restore of one backup.
        (None, 500, false),
    ];
    for (phase, distance, is_held) in cases {
        let (mut world, vm, token) = running();
        let found = Token(token.0.saturating_add_signed(distance));
        let steps = rekey(&mut world, vm, phase, found);
        let known = world.vm(vm);
        if is_held {
            assert_eq!(steps, "look at disks, confirm, end, release");
            let held = known.held.as_deref().expect("it is held");
            assert!(held.contains("vm forget a"), "{held}");
            assert!(known.ownership.owner.is_none() && known.ownership.settle);
        } else {
            assert!(steps.starts_with("look at disks") && steps.ends_with("propose re-key"));
            assert!(known.held.is_none() && known.ownership.token > found);
        }
    }
}

#[test]
fn a_lagging_replica_holds_nothing() {
    let (mut world, vm, expects) = running();
    world.state.remotes.shares.clear();
    let act = Act::Rekey {
        vm,
        expects,
        settle: true,
        reason: "refused".into(),
    };
    let mut bench = Bench::new(&world, S, act);
    bench.seen.monitors = vec![monitor(vm, expects, MonitorPhase::Refused)];
    world.state.token_last.0 += 1;
    bench.run(|_, step, _| match step {
        Step::LookAtDisks { .. } => Answer::Newest {
            token: world.state.token_last,
            apart: 1,
        },
        Step::Confirm => Answer::Confirmed(Arc::new(world.state.clone())),
        _ => Answer::Done,
    });
    assert_eq!(bench.steps.last().expect("a step"), "propose re-key");
}

#[test]
fn a_start_never_lowers_or_repeats_the_token_of_a_shared_file() {
    for (distance, claims) in [(-1, true), (0, false), (5, false)] {
        let (world, vm, token) = running();
        let settle = false;
        let mut bench = Bench::new(&world, S, Act::Start { vm, token, settle });
        bench.run(|_, step, _| match step {
            Step::LookAtDisks { .. } => Answer::Newest {
                token: Token(token.0.saturating_add_signed(distance)),
                apart: 1,
            },
            Step::Claim { .. } => Answer::Failed(Failure::new(FailureKind::Storage, "enough")),
            _ => Answer::Done,
        });
        let has_claimed = bench.steps.iter().any(|step| step.starts_with("claim"));
        assert_eq!(has_claimed, claims, "{distance}");
    }
}

#[test]
fn a_foreign_owner_record_ends_a_rekey() {
    let (world, vm, token) = running();
    let act = Act::TakeUpToken {
        vm,
        token,
        settle: false,
        nonce: 77,
    };
    let mut bench = Bench::new(&world, S, act);
    bench.seen.monitors = vec![monitor(vm, token, MonitorPhase::Refused)];
    bench.run(|_, step, _| match step {
        Step::Claim { .. } => Answer::Failed(Failure::new(FailureKind::NotItsDisks, "theirs")),
        _ => Answer::Done,
    });
    assert!(bench.steps.join(", ").ends_with("end, release") && bench.permit.is_none());
}
