use super::*;
use crate::operations::{Failure, RestoreOptions};
use crate::replicated::command::TrashCommand;
use crate::replicated::state::Quota;

fn scene() -> Scene {
    let mut scene = Scene::new(FenceClass::GidToken);
    scene.world.state.settings.trash_retention_s = 3_600;
    scene
}

/// Restores a backup with twice the memory and other tags.
fn restore(scene: &Scene) -> Task {
    let mut target = scene.clone_task("db").target().unwrap().clone();
    target.spec.memory_mib = 128;
    target.spec.tags = scene.world.vm(scene.vm).spec.tags.clone();
    target.spec.tags.insert(name("former"));
    Task::Restore {
        backup: "db-1".into(),
        from: None,
        target,
        options: RestoreOptions {
            replaces: Some(scene.vm),
            ..Default::default()
        },
    }
}

fn path(scene: &Scene) -> String {
    scene.world.vm(scene.vm).disks[0].path.clone()
}

fn trash(scene: &Scene) -> Vec<String> {
    let files = scene.world.state.trash();
    files.map(|(file, _)| file.path.clone()).collect()
}

fn undo(scene: &Scene) -> Command {
    let deletions = scene.world.state.trash().map(|(_, it)| it.deletion);
    Command::Trash(TrashCommand::RestoreVm {
        deletion: deletions.max().unwrap(),
        name: name("db"),
    })
}

#[test]
fn a_restore_does_not_replace_the_disks_of_a_vm_that_has_become_a_replica() {
    let mut scene = scene();
    let (old, id) = (path(&scene), scene.start(restore(&scene)));
    let vm = scene.world.state.vms.get_mut(&scene.vm).unwrap();
    vm.replica = Some(Box::new(crate::replica::tests::receiver()));
    scene.complete(id);
    assert_eq!(path(&scene), old);
}

#[test]
fn a_restore_keeps_the_identity_and_can_be_undone() {
    let mut scene = scene();
    let backup = scene.start(scene.backup_task(None));
    scene.complete(backup);
    let (before, old) = (scene.world.vm(scene.vm).clone(), path(&scene));
    let id = scene.start(restore(&scene));
    let copy = scene.get(id).files[0].clone();
    assert_eq!(path(&scene), old);
    scene.complete(id);

    let after = scene.world.vm(scene.vm);
    assert_eq!(
        (after.uuid(), &after.spec.tags),
        (before.uuid(), &before.spec.tags)
    );
    assert_eq!(after.spec.memory_mib, 128);
    assert!(after.ownership.token > copy.token && after.ownership.settle);
    assert!(after.snapshots.is_empty() && after.generation.is_some());
    assert_eq!(
        (path(&scene), trash(&scene)),
        (copy.path.clone(), vec![old.clone()])
    );

    scene.world.done(undo(&scene));
    assert_eq!((path(&scene), trash(&scene)), (old, vec![copy.path]));
    assert_eq!(scene.world.vm(scene.vm).spec, before.spec);

    scene.world.desire(scene.vm, Desired::Running);
    let trashed = trash(&scene);
    scene.world.refused(undo(&scene));
    assert_eq!(trash(&scene), trashed);
    scene.world.desire(scene.vm, Desired::Stopped);
    let vm = scene.vm;
    scene
        .world
        .done(Command::Trash(TrashCommand::PurgeVm { vm }));
    assert!(trash(&scene).is_empty());
}

#[test]
fn an_unsuccessful_restore_leaves_the_vm_alone() {
    let endings: [fn(&mut Scene, OperationId); 3] = [
        |scene, id| _ = scene.world.done(command(OperationCommand::Cancel { id })),
        |scene, id| scene.report(id, Report::Fail(Failure::new("E-DAMAGED", "checksum"))),
        |scene, _| {
            scene.world.desire(scene.vm, Desired::Running);
            scene.settle();
        },
    ];
    for end in endings {
        let mut scene = scene();
        let disks = scene.world.vm(scene.vm).disks.clone();
        let id = scene.start(restore(&scene));
        scene
            .world
            .refused(start_command(restore(&scene), None, false));
        let copy = scene.get(id).files[0].path.clone();
        scene.checkpoint(id, 0, true);
        end(&mut scene, id);
        assert!(!scene.get(id).is_open() && scene.is_doomed(&copy));
        assert_eq!(scene.world.vm(scene.vm).disks, disks);
    }
}

#[test]
fn the_switch_waits_for_a_backup_and_keeps_the_disks_without_a_trash() {
    let mut scene = scene();
    scene.world.state.settings.trash_retention_s = 0;
    let (old, id) = (path(&scene), scene.start(restore(&scene)));
    let backup = scene.start(scene.backup_task(None));
    scene.complete(id);
    assert!(scene.get(id).is_open() && path(&scene) == old);
    scene.complete(backup);
    scene.complete(id);
    assert_ne!(path(&scene), old);
    let mut leftovers = scene.world.state.leftovers.values();
    assert!(leftovers.any(|file| file.path == old && file.keep));
}

#[test]
fn only_the_additional_memory_counts_against_a_quota() {
    for (max_mib, fits) in [(127, false), (128, true)] {
        let mut scene = scene();
        let mut vm = scene.world.vm(scene.vm).clone();
        vm.spec.tags.insert(name("team"));
        scene.world.state.vms.insert(vm.id, vm);
        let quota = Quota {
            memory_mib: Some(max_mib),
            ..Quota::default()
        };
        scene.world.state.quotas.insert(name("team"), quota);
        let start = start_command(restore(&scene), None, false);
        if fits {
            scene.world.done(start);
        } else {
            scene.world.refused(start);
        }
    }
}
