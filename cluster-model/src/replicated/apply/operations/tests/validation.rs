use super::*;
use crate::scheduling::failover;

fn task(scene: &Scene, memory_mib: u64) -> Task {
    let mut target = scene.clone_task("test").target().unwrap().clone();
    target.spec.memory_mib = memory_mib;
    Task::Validate {
        target,
        client_timeout_s: 60,
    }
}

fn upload(scene: &mut Scene, id: OperationId) -> Option<VmId> {
    scene.report(
        id,
        Report::Checkpoint {
            file: 0,
            offset: 0,
            complete: true,
        },
    );
    scene.settle();
    scene.get(id).test_vm
}

fn wait(scene: &mut Scene, seconds: u64) {
    scene.settle();
    scene.world.now_ms += seconds * 1_000;
    scene.settle();
}

fn kept_files(scene: &Scene) -> Vec<bool> {
    scene
        .world
        .state
        .leftovers
        .values()
        .map(|it| it.keep)
        .collect()
}

#[test]
fn client_timeout_removes_the_test_vm() {
    let mut scene = Scene::new(FenceClass::GidToken);
    let id = scene.start(task(&scene, 64));
    let vm = upload(&mut scene, id).unwrap();
    scene.world.desire(vm, Desired::Running);
    for command in failover::plan(&scene.world.state, &Observed::default()) {
        scene.world.done(command);
    }
    for _ in 0..3 {
        wait(&mut scene, 40);
        scene.report(
            id,
            Report::Progress {
                done_bytes: 0,
                total_bytes: 0,
            },
        );
    }
    assert!(scene.get(id).is_open());
    wait(&mut scene, 60);
    assert!(scene.world.vm(vm).stop_forced);
    let owner = scene.world.vm(vm).ownership.owner.unwrap();
    scene.world.lose(owner);
    scene.settle();
    assert!(
        scene
            .world
            .state
            .vms
            .records()
            .map(|it| it.id)
            .eq([scene.vm])
    );
    assert_eq!(kept_files(&scene), [false]);
}

#[test]
fn a_users_vm_with_the_same_name_is_never_removed() {
    for is_replaced in [false, true] {
        let mut scene = Scene::new(FenceClass::GidToken);
        let id = scene.start(task(&scene, 64));
        if is_replaced {
            let vm = upload(&mut scene, id).unwrap();
            scene.world.done(Command::DeleteVm {
                vm,
                keep_disks: false,
            });
        }
        let users = scene.world.running("test", 64, NodeId(2));
        let before = scene.world.vm(users).clone();
        assert_eq!(upload(&mut scene, id), None);
        assert!(!scene.get(id).is_open());
        let after = scene.world.vm(users);
        assert_eq!(
            (after.desired, &after.disks),
            (before.desired, &before.disks)
        );
        assert_eq!(kept_files(&scene), [false]);
    }
}

#[test]
fn no_room_is_made_for_a_test_vm() {
    let mut scene = Scene::new(FenceClass::GidToken);
    for node in 1..=3 {
        scene
            .world
            .running(&format!("web-{node}"), 400, NodeId(node));
    }
    let id = scene.start(task(&scene, 700));
    let vm = upload(&mut scene, id).unwrap();
    scene.world.desire(vm, Desired::Running);
    wait(&mut scene, 30);
    let makes_room = |world: &World| {
        let observed = Observed {
            at_ms: world.now_ms + DAY_MS,
            ..Observed::default()
        };
        let plan = failover::plan(&world.state, &observed);
        plan.iter()
            .any(|it| matches!(it, Command::QueueMigration { .. }))
    };
    assert!(!makes_room(&scene.world));
    scene.world.state.operations.records.clear();
    assert!(makes_room(&scene.world));
}

#[test]
fn validation_needs_level_4() {
    let scene = Scene::new(FenceClass::GidToken);
    assert_eq!(start_command(task(&scene, 64), None, false).level(), 4);
    let id = OperationId(1);
    assert_eq!(command(OperationCommand::RemoveTestVm { id }).level(), 4);
}
