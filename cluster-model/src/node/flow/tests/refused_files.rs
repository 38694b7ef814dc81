use super::*;
use crate::replicated::state::{SnapshotChange, SnapshotKind};

/// Fails a VM over with a pending snapshot whose file cannot be created. Returns the steps and the reason for a release.
fn start_with(change: SnapshotChange, kind: FailureKind) -> (String, String) {
    let mut world = World::new(3, 4_096);
    let vm = world.running("a", 64, D);
    let token = world.token(vm);
    world.done(Command::DisksMade { vm, token });
    world.done(Command::Snapshot { vm, change });
    world.lose(D);
    let (token, settle) = (world.start(vm, S), true);
    let why = format!("no space for `{}`", world.vm(vm).snapshots[0].files[0].path);
    let mut bench = Bench::new(&world, S, Act::Start { vm, token, settle });
    let mut otherwise = good(&world, vm, token);
    let ended = bench.run(|name, step, seen| match step {
        Step::MakeDisks { .. } => Answer::Failed(Failure::new(kind, &why)),
        _ => otherwise(name, step, seen),
    });
    (bench.steps.join(", "), format!("{:?}", ended.learnt))
}

#[test]
fn a_start_gives_up_the_snapshot_of_a_backup_but_not_that_of_a_user() {
    let name = || crate::testing::name("s");
    for kind in [FailureKind::RefusedForGood, FailureKind::Host] {
        let (steps, release) = start_with(SnapshotChange::TakeTemporary { name: name() }, kind);
        assert!(
            steps.contains("Refused") && release == "[]",
            "{steps} {release}"
        );

        let keeps = SnapshotKind::Contents;
        let (steps, release) = start_with(
            SnapshotChange::Take {
                name: name(),
                keeps,
            },
            kind,
        );
        assert!(!steps.contains("Refused"), "{steps}");
        assert!(release.contains("vm snapshot delete a s"), "{release}");
    }
    let change = SnapshotChange::TakeTemporary { name: name() };
    assert!(
        !start_with(change, FailureKind::Storage)
            .0
            .contains("Refused")
    );
}
