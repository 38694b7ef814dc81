mod comparison;
mod images;
mod records;
mod space;

use crate::ReleaseReason;
use crate::ids::{NodeId, Token, VmId, VolumeId};
use crate::operations::control::Controller;
use crate::operations::{Ending, OperationCommand, Report, Task};
use crate::replicated::command::{Command, PreparationStep, SchedulingCommand, VolumeChange};
use crate::replicated::event::Why;
use crate::replicated::reply::Outcome;
use crate::replicated::state::{
    Backing, Contents, Desired, DiskSource, DiskSpec, FenceClass, FileRecord, ImageChange,
    Leftover, MigrationCause, TrashOrigin, Trashed, VmSpec, VolumeListing,
};
use crate::scheduling::fleet::Observed;
use crate::testing::{World, disk, hash, name, pc, qemu, spec};

const NODE: NodeId = NodeId(1);
/// The disk of the VM that [`create`] makes.
const FILE: &str = "web.raw";

fn image(change: ImageChange) -> Command {
    let name = name("base");
    Command::Image { name, change }
}

fn import(world: &mut World, volume: VolumeId) {
    let begun = world.done(image(ImageChange::Begin {
        kind: Default::default(),
        volume,
        size_bytes: 1 << 20,
        through: NODE,
    }));
    let Outcome::Token(token) = begun else {
        panic!("{begun:?}");
    };
    let content = hash("base");
    world.done(image(ImageChange::Whole { token, content }));
}

fn world() -> World {
    World::with_qemus(&[Some(qemu(9)), Some(qemu(9))])
}

fn world_with_image() -> World {
    let mut world = world();
    let volume = world.volume();
    import(&mut world, volume);
    world
}

fn create_with(spec: VmSpec, source: DiskSource) -> Command {
    Command::CreateVm {
        name: name("web"),
        spec,
        disks: vec![DiskSpec {
            source,
            ..disk("web")
        }],
        desired: Desired::Running,
    }
}

fn create(world: &mut World, source: DiskSource) -> VmId {
    world.done(create_with(pc(|_| {}), source));
    VmId(world.state.applied.0)
}

fn filled() -> DiskSource {
    DiskSource::Image("base".into())
}

fn linked() -> DiskSource {
    DiskSource::Linked("base".into())
}

fn run(world: &mut World, vm: VmId) {
    let token = world.start(vm, NODE);
    world.done(Command::DisksMade { vm, token });
    world.activate(vm);
    settle(world);
}

fn stop(world: &mut World, vm: VmId) {
    world.desire(vm, Desired::Stopped);
    world.done(Command::Release {
        vm,
        node: NODE,
        expects: world.token(vm),
        reason: ReleaseReason::Stopped,
    });
    settle(world);
}

fn settle(world: &mut World) {
    for _ in 0..5 {
        for command in Controller::default().look(&world.state, &Observed::default(), 0, 0) {
            world.done(command);
        }
    }
}

fn operation(command: OperationCommand) -> Command {
    Command::Operation(Box::new(command))
}

fn report_filled(world: &World, vm: VmId, token: Token) -> Command {
    let fill = world.state.fill_of(vm).expect("an open fill");
    let disk = world.vm(vm).disks[0].id;
    operation(OperationCommand::Report {
        id: fill.id,
        attempt: fill.attempt,
        report: Report::Filled { disk, token },
    })
}

fn add_library(world: &mut World) -> VolumeId {
    world.done(Command::AddVolume {
        name: name("library"),
        url: "nfs://10.0.0.9/library".into(),
        uuid: "library".into(),
        fence: FenceClass::GidToken,
        settle_ms: 0,
        size_bytes: 1 << 30,
        nodes: Default::default(),
        tls_ca: None,
    });
    VolumeId(world.state.applied.0)
}

fn start_task(task: Task) -> Command {
    operation(OperationCommand::Start {
        task: Box::new(task),
        client_key: None,
        resume: false,
    })
}

fn assert_refused(world: &mut World, command: Command, words: &str) {
    let refused = world.refused(command).to_string();
    assert!(refused.contains(words), "{refused}");
}

fn record_of(since: Token, contents: Contents) -> FileRecord {
    FileRecord { since, contents }
}

fn backing_of(world: &World, vm: VmId) -> Backing {
    *world.vm(vm).disks[0]
        .backing
        .clone()
        .expect("a backed disk")
}

fn is_backed(world: &World, vm: VmId) -> bool {
    world.vm(vm).disks[0].backing.is_some()
}

#[test]
fn fill_ends_only_for_the_monitor_that_closed_the_map() {
    let mut world = world_with_image();
    let vm = create(&mut world, filled());
    run(&mut world, vm);
    let map = world.vm(vm).map_files().remove(0);
    let refused = world.refused(image(ImageChange::Delete));
    assert!(refused.to_string().contains("VM web"), "{refused}");

    let old = world.token(vm);
    let migration = world.queue(vm, NodeId(2), MigrationCause::Asked);
    world.refused(report_filled(&world, vm, old));
    world.done(world.start_command(migration));
    world.cutover(migration);
    world.activate(vm);
    settle(&mut world);
    let fill = world.state.fill_of(vm).unwrap().clone();
    assert_eq!(fill.runner, Some(NodeId(2)));
    world.refused(report_filled(&world, vm, old));

    world.done(report_filled(&world, vm, world.token(vm)));
    settle(&mut world);
    let ending = &world.state.operations.records[&fill.id].ending;
    assert!(matches!(ending, Some(Ending::Succeeded(_))), "{ending:?}");
    assert!(!is_backed(&world, vm));
    assert!(!world.state.leftovers[&Leftover::key(map.volume, &map.path)].keep);
    world.done(image(ImageChange::Delete));
}

#[test]
fn stopping_ends_the_operation_and_cancelling_links_the_disk() {
    let mut world = world_with_image();
    let vm = create(&mut world, filled());
    run(&mut world, vm);
    stop(&mut world, vm);
    assert!(world.state.fill_of(vm).is_none() && is_backed(&world, vm));
    world.desire(vm, Desired::Running);
    run(&mut world, vm);
    let id = world.state.fill_of(vm).expect("the fill continues").id;
    world.done(operation(OperationCommand::Cancel { id }));
    settle(&mut world);
    assert!(world.state.fill_of(vm).is_none());
    world.done(start_task(Task::Fill { vm }));
    assert_eq!(world.vm(vm).unfilled_disks().count(), 1);
}

#[test]
fn image_is_copied_where_it_cannot_be_shared() {
    let mut world = world_with_image();
    let refused = world.refused(create_with(spec(64), linked()));
    assert!(refused.to_string().contains("QEMU guest"), "{refused}");
    world.done(create_with(spec(64), filled()));
    assert!(!is_backed(&world, VmId(world.state.applied.0)));

    let mut world = self::world();
    let local = world.add_local_volume("local", NODE);
    import(&mut world, local);
    let refused = world.refused(create_with(pc(|_| {}), linked()));
    assert!(refused.to_string().contains("is on local"), "{refused}");
    let vm = create(&mut world, filled());
    assert!(!is_backed(&world, vm));
}

#[test]
fn kept_disk_keeps_its_map_and_its_image() {
    let mut world = world_with_image();
    let vm = create(&mut world, linked());
    run(&mut world, vm);
    assert!(world.state.fill_of(vm).is_none());
    stop(&mut world, vm);
    let map = world.vm(vm).map_files().remove(0);
    let keep_disks = true;
    world.done(Command::DeleteVm { vm, keep_disks });
    let refused = world.refused(image(ImageChange::Delete));
    let advice = "first attach the kept file";
    assert!(refused.to_string().contains(advice), "{refused}");
    world.refused(Command::LeaveFile {
        volume: map.volume,
        path: map.path.clone(),
        size_bytes: map.size_bytes,
        token: map.since,
        keep: false,
    });
    let vm = create(&mut world, DiskSource::Existing);
    assert_eq!(world.vm(vm).map_files()[0].path, map.path);
}

#[test]
fn adopted_disk_finds_its_image_by_its_map() {
    let mut lost = world_with_image();
    let vm = create(&mut lost, linked());
    let (file, map) = (&lost.vm(vm).disks[0], lost.vm(vm).map_files().remove(0));

    let mut world = world();
    let volume = world.volume();
    for file in [&map, file] {
        world.done(Command::LeaveFile {
            volume,
            path: file.path.clone(),
            size_bytes: file.size_bytes,
            token: file.since,
            keep: true,
        });
    }
    let refused = world.refused(create_with(pc(|_| {}), DiskSource::Existing));
    assert!(refused.to_string().contains("is incomplete"), "{refused}");
    import(&mut world, volume);
    world.refused(image(ImageChange::Delete));

    let mut state = world.state.clone();
    let record = Trashed::new(state.applied, TrashOrigin::MovedDisk { vm });
    let key = Leftover::key(volume, &file.path);
    state.leftovers.get_mut(&key).unwrap().trash = Some(Box::new(record));
    let advice = state.image_users(&name("base"), |_| true).unwrap();
    assert!(crate::worded(&advice).contains("expires"), "{advice}");

    let vm = create(&mut world, DiskSource::Existing);
    assert_eq!(world.vm(vm).map_files()[0].path, map.path);
    assert!(world.state.leftovers.is_empty());
}

#[test]
fn upgraded_cluster_without_a_trash_copies_images_in_full() {
    for (retention_s, source, is_shared) in [
        (0, filled(), false),
        (0, linked(), true),
        (1_000, filled(), true),
    ] {
        let mut world = world_with_image();
        world.state.level = 4;
        world.settings(|it| it.trash_retention_s = retention_s);
        world.done(Command::RaiseLevel { to: 5 });
        let vm = create(&mut world, source);
        assert_eq!(is_backed(&world, vm), is_shared);
    }
}

/// Reports the deletion of every file that awaits it, and returns their paths.
fn delete_files(world: &mut World) -> Vec<String> {
    let mut deleted = Vec::new();
    loop {
        let next = world.state.leftovers.values().find(|it| !it.keep).cloned();
        let Some(file) = next else {
            return deleted;
        };
        world.done(Command::FileGone {
            volume: file.volume,
            path: file.path.clone(),
            token: file.token,
        });
        deleted.push(file.path);
    }
}

/// Begins an attempt to prepare a stopped VM, and returns its node and token.
fn begin_attempt(world: &mut World, vm: VmId) -> (NodeId, Token) {
    let node = world.state.preparing_node(world.vm(vm)).expect("a node");
    let step = PreparationStep::Begin {
        node,
        expects: world.token(vm),
        above: None,
    };
    world.done(Command::Prepare { vm, step });
    (node, world.token(vm))
}

#[test]
fn stopped_vm_is_unlinked_by_its_preparation() {
    let mut world = world_with_image();
    let vm = create(&mut world, linked());
    run(&mut world, vm);
    stop(&mut world, vm);
    let unlink = operation(OperationCommand::Start {
        task: Box::new(Task::Fill { vm }),
        client_key: None,
        resume: false,
    });
    let level = std::mem::replace(&mut world.state.level, 4);
    world.refused(unlink.clone());
    world.state.level = level;
    world.done(unlink);
    settle(&mut world);
    let id = world.state.fill_of(vm).expect("an open fill").id;
    let attempt = begin_attempt(&mut world, vm);
    assert!(world.state.may_continue_fill(world.vm(vm)));
    world.done(report_prepared(&world, vm, attempt));
    finish_attempt(&mut world, vm, attempt);
    settle(&mut world);
    let ending = &world.state.operations.records[&id].ending;
    assert!(matches!(ending, Some(Ending::Succeeded(_))), "{ending:?}");
}

fn half_filled(world: &mut World) -> VmId {
    stopped(world, filled())
}

fn stopped(world: &mut World, source: DiskSource) -> VmId {
    let vm = create(world, source);
    run(world, vm);
    stop(world, vm);
    vm
}

fn report_prepared(world: &World, vm: VmId, (node, expects): (NodeId, Token)) -> Command {
    let disk = world.vm(vm).disks[0].id;
    let step = PreparationStep::Filled {
        node,
        expects,
        disk,
    };
    Command::Prepare { vm, step }
}

fn finish_attempt(world: &mut World, vm: VmId, (node, expects): (NodeId, Token)) {
    let step = PreparationStep::Finish {
        node,
        expects,
        disks: Vec::new(),
    };
    world.done(Command::Prepare { vm, step });
}

#[test]
fn deleted_image_stays_until_its_last_disk_is_filled() {
    let mut world = world_with_image();
    let path = world.state.images[&name("base")].path.clone();
    let vm = create(&mut world, filled());
    run(&mut world, vm);
    world.done(image(ImageChange::Retire));
    let volume = world.volume();
    import(&mut world, volume);
    let hidden = &world.vm(vm).disks[0].backing.as_ref().unwrap().image;
    let read = &world.state.images[hidden];
    assert!(read.is_retired(hidden) && read.path == path);

    world.done(image(ImageChange::Retire));
    let deleted = delete_files(&mut world);
    assert!(deleted.len() == 1 && deleted[0] != path, "{deleted:?}");
    world.done(report_filled(&world, vm, world.token(vm)));
    assert!(delete_files(&mut world).contains(&path));
    assert!(world.state.images.is_empty());
}

#[test]
fn only_a_linked_kept_file_keeps_its_image_from_being_deleted() {
    for (source, is_linked) in [(filled(), false), (linked(), true)] {
        let mut world = world_with_image();
        let vm = create(&mut world, source);
        run(&mut world, vm);
        stop(&mut world, vm);
        let keep_disks = true;
        world.done(Command::DeleteVm { vm, keep_disks });
        if is_linked {
            let refused = world.refused(image(ImageChange::Retire));
            assert!(refused.to_string().contains("linked disks"), "{refused}");
        } else {
            world.done(image(ImageChange::Retire));
        }
        let vm = create(&mut world, DiskSource::Existing);
        assert_eq!(world.state.filled_from(world.vm(vm)).count(), 1);
    }
}

#[test]
fn stopped_vm_is_filled_until_it_should_start() {
    let mut world = world_with_image();
    let vm = half_filled(&mut world);
    let first = begin_attempt(&mut world, vm);
    let record = world.vm(vm).clone();
    assert!(world.state.may_continue_fill(&record));
    world.desire(vm, Desired::Running);
    assert!(!world.state.may_continue_fill(&record));
    finish_attempt(&mut world, vm, first);
    assert_eq!(world.state.preparation_status(world.vm(vm)), None);
    assert_eq!(world.vm(vm).ownership.settle, record.ownership.settle);

    world.desire(vm, Desired::Stopped);
    let second = begin_attempt(&mut world, vm);
    world.refused(report_prepared(&world, vm, first));
    world.done(report_prepared(&world, vm, second));
    finish_attempt(&mut world, vm, second);
    assert!(!is_backed(&world, vm));
    assert_eq!(world.state.preparation_status(world.vm(vm)), None);
}

#[test]
fn stopped_vm_is_filled_only_with_a_fence_or_on_one_node() {
    for (fence, is_local, is_filled) in [
        (FenceClass::GidToken, false, true),
        (FenceClass::None, true, true),
        (FenceClass::None, false, false),
    ] {
        let mut world = world_with_image();
        let vm = half_filled(&mut world);
        let volume = world.volume();
        let volume = world.state.volumes.get_mut(&volume).unwrap();
        volume.fence = fence;
        volume.nodes.extend(is_local.then_some(NODE));
        let status = world.state.preparation_status(world.vm(vm));
        assert_eq!(status.is_some(), is_filled);
        assert_eq!(world.state.may_continue_fill(world.vm(vm)), is_filled);

        let mut disks = [("a", filled()), ("b", linked())].map(|(label, source)| DiskSpec {
            source,
            ..disk(label)
        });
        world.state.copy_unfillable_disks(&mut disks);
        world.done(Command::CreateVm {
            name: name("idle"),
            spec: pc(|_| {}),
            disks: disks.to_vec(),
            desired: Desired::Stopped,
        });
        let disks = &world.vm(VmId(world.state.applied.0)).disks;
        assert_eq!(disks[0].image.as_deref(), Some("base"));
        assert_eq!(disks[0].backing.is_some(), is_filled);
        assert!(disks[1].backing.is_some());
    }
}

#[test]
fn lost_filler_holds_the_vm_if_the_volume_has_lost_its_fence() {
    for (fence, is_isolated) in [
        (FenceClass::GidToken, false),
        (FenceClass::None, false),
        (FenceClass::None, true),
    ] {
        let mut world = world_with_image();
        let vm = half_filled(&mut world);
        let (node, _) = begin_attempt(&mut world, vm);
        world.done(Command::CertifyVolume {
            volume: world.volume(),
            fence,
            settle_ms: 1_000,
        });
        world.desire(vm, Desired::Running);
        // The attempt now looks like one that grows a disk.
        world.state.vms.get_mut(&vm).unwrap().disks[0].grows_to = Some(1 << 40);
        world.state.vms.reindex();
        if is_isolated {
            world.done(Command::Scheduling(SchedulingCommand::NodeIsolated {
                node,
                incarnation: world.state.nodes[&node].incarnation,
                is_alive: true,
                keep: Default::default(),
                why: Why::rule("test"),
            }));
        } else {
            world.lose(node);
        }
        assert_eq!(world.vm(vm).is_held(), fence == FenceClass::None);
    }
}

#[test]
fn deleted_image_cannot_be_linked_and_its_volume_names_its_users() {
    let mut world = world_with_image();
    let vm = create(&mut world, filled());
    run(&mut world, vm);
    world.done(image(ImageChange::Retire));
    let id = world.state.fill_of(vm).expect("an open fill").id;
    let refused = world.refused(operation(OperationCommand::Cancel { id }));
    assert!(refused.to_string().contains("was deleted"), "{refused}");
    let volume = world.volume();
    let refused = world.refused(Command::RemoveVolume { volume });
    let advice = "wait until the disks of VM web are filled";
    assert!(refused.to_string().contains(advice), "{refused}");

    stop(&mut world, vm);
    let (path, keep_disks) = (world.vm(vm).disks[0].path.clone(), true);
    world.done(Command::DeleteVm { vm, keep_disks });
    let refused = world.refused(Command::RemoveVolume { volume });
    let expected = format!("to release it, attach the kept file {path} on");
    assert!(refused.to_string().contains(&expected), "{refused}");
}

#[test]
fn lost_path_to_an_image_gets_every_remedy() {
    use crate::scheduling::ladder::{Ladder, REDIRECTED_MS};
    use crate::storage::paths::redirects::{ALONE_MS, Redirects};

    for source in [linked(), filled()] {
        let mut world = world();
        let library = add_library(&mut world);
        import(&mut world, library);
        let vm = create(&mut world, source);
        run(&mut world, vm);
        let mut observed = Observed::default();
        observed.nodes.entry(NodeId(2)).or_default();
        let load = observed.nodes.entry(NODE).or_default();
        load.volumes_down.insert(library);

        let mut redirects = Redirects::default();
        redirects.look(&world.state, &observed, 0);
        let change = redirects.look(&world.state, &observed, ALONE_MS).remove(0);
        assert_eq!((change.volume, change.through), (library, Some(NodeId(2))));
        world.done(change.command(|| "0f".repeat(32)));

        let remedies = |observed: &Observed| {
            let mut ladder = Ladder::default();
            ladder.look(&world.state, observed, 0);
            ladder.look(&world.state, observed, REDIRECTED_MS)
        };
        assert!(matches!(remedies(&observed)[..], [Command::GiveUp { .. }]));
        observed.nodes.entry(NODE).or_default().served.insert(vm);
        let moves = remedies(&observed);
        assert!(matches!(moves[..], [Command::QueueMigration { .. }]));
    }
}
