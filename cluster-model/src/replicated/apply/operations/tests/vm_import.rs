use super::*;

fn task(scene: &Scene) -> Task {
    let mut target = scene.clone_task("old").target().unwrap().clone();
    target.disks.push(target.disks[0].clone());
    Task::ImportVm { target }
}

/// Starts an import of two disks, and uploads the first.
fn half_done() -> (Scene, OperationId) {
    let mut scene = Scene::new(FenceClass::GidToken);
    let id = scene.ask(start_command(task(&scene), Some("key"), false));
    scene.checkpoint(id, 0, true);
    (scene, id)
}

fn wait(scene: &mut Scene, ms: u64) {
    scene.world.now_ms += ms;
    scene.settle();
}

fn heartbeat() -> Report {
    Report::Progress {
        done_bytes: 0,
        total_bytes: 0,
    }
}

#[track_caller]
fn assert_nothing_remains(scene: &Scene, id: OperationId) {
    let state = &scene.world.state;
    assert!(!scene.get(id).is_open());
    assert!(state.vm_named(&name("old")).is_none() && state.images.is_empty());
    let files = state.leftovers.values();
    let kept: Vec<_> = files.map(|it| it.keep || it.trash.is_some()).collect();
    assert_eq!(kept, [false; 2]);
}

#[test]
fn a_complete_upload_needs_no_client() {
    let (mut scene, id) = half_done();
    scene.checkpoint(id, 1, true);
    wait(&mut scene, 120_000);
    let files = scene.get(id).files.clone();
    scene.report(id, finish());
    let vm = scene.world.state.vm_named(&name("old")).unwrap();
    let paths = vm.disks.iter().map(|disk| &disk.path);
    assert!(paths.eq(files.iter().map(|file| &file.path)));
    assert!(scene.world.state.leftovers.is_empty());
}

#[test]
fn a_silent_client_leaves_nothing() {
    let (mut scene, id) = half_done();
    for _ in 0..3 {
        wait(&mut scene, 59_000);
        scene.report(id, heartbeat());
    }
    wait(&mut scene, 60_000);
    assert_nothing_remains(&scene, id);
}

#[test]
fn heartbeats_do_not_hide_a_stall() {
    let (mut scene, id) = half_done();
    for _ in 0..STALL_MS / 30_000 {
        scene.report(id, heartbeat());
        wait(&mut scene, 30_000);
    }
    assert_nothing_remains(&scene, id);
}

#[test]
fn a_cancelled_import_leaves_nothing() {
    let (mut scene, id) = half_done();
    scene.world.done(command(OperationCommand::Cancel { id }));
    assert_nothing_remains(&scene, id);
}

#[test]
fn a_repeated_import_replaces_the_first() {
    let (mut scene, id) = half_done();
    let again = scene.ask(start_command(task(&scene), Some("key"), false));
    assert_nothing_remains(&scene, id);
    assert!(scene.get(again).is_open());
}

#[test]
fn a_name_that_was_taken_meanwhile_keeps_its_vm() {
    let (mut scene, id) = half_done();
    let users = scene.world.running("old", 64, NodeId(2));
    let disks = scene.world.vm(users).disks.clone();
    scene.checkpoint(id, 1, true);
    scene.report(id, finish());
    assert!(matches!(scene.get(id).ending, Some(Ending::Failed(_))));
    assert_eq!(scene.world.vm(users).disks, disks);
    let kept = scene.world.state.leftovers.values().map(|it| it.keep);
    assert!(kept.eq([false; 2]));
}

#[test]
fn vm_import_needs_level_4() {
    let scene = Scene::new(FenceClass::GidToken);
    assert_eq!(start_command(task(&scene), None, false).level(), 4);
}
