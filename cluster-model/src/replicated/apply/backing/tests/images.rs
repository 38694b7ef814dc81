//! Tests the deletion, repair and move of images that disks read.

use super::*;
use crate::TrashCommand;
use crate::cluster::alert;
use crate::operations::ImageSource;
use crate::replicated::state::{Image, ImageFault, ImageKind};
use crate::storage::records::image_reports;

fn with_trash() -> World {
    let mut world = world_with_image();
    world.settings(|it| it.trash_retention_s = 1_000);
    world
}

fn base(world: &World) -> Image {
    world.state.images[&name("base")].clone()
}

fn importing(label: &str, volume: VolumeId) -> Command {
    start_task(Task::ImportImage {
        name: name(label),
        kind: ImageKind::Disk,
        volume,
        size_bytes: 1 << 20,
    })
}

fn moving(volume: VolumeId) -> Command {
    start_task(Task::CreateImage {
        name: name("base"),
        kind: ImageKind::Disk,
        volume,
        source: ImageSource::Moved,
    })
}

/// Runs an operation that writes these contents, and returns whether it succeeded.
fn copy(world: &mut World, start: Command, contents: &str) -> bool {
    let Outcome::Operation(id) = world.done(start) else {
        panic!("no operation was started");
    };
    settle(world);
    let attempt = world.state.operations.records[&id].attempt;
    for report in [
        Report::Checkpoint {
            file: 0,
            offset: 1 << 20,
            complete: true,
        },
        Report::Finish {
            summary: String::new(),
            replaces: None,
            content: Some(hash(contents)),
        },
    ] {
        world.done(operation(OperationCommand::Report {
            id,
            attempt,
            report,
        }));
    }
    matches!(
        world.state.operations.records[&id].ending,
        Some(Ending::Succeeded(_))
    )
}

fn report_listed(world: &mut World, is_listed: bool) {
    for report in image_reports(&world.state, world.volume(), |_| is_listed) {
        world.done(report);
    }
}

fn has_alert(world: &World) -> bool {
    alert::tests::of_state(&world.state)
        .iter()
        .any(|it| it.kind == "image-damaged")
}

#[test]
fn deleted_image_returns_from_the_trash() {
    for is_name_taken in [false, true] {
        let mut world = with_trash();
        let Image {
            volume,
            path,
            token,
            ..
        } = base(&world);
        world.done(image(ImageChange::Retire));
        world.refused(image(ImageChange::Retire));
        assert!(delete_files(&mut world).is_empty());
        let mut label = "base".to_owned();
        if is_name_taken {
            assert!(copy(&mut world, importing("base", volume), "newer"));
            label = format!("base-{token}");
        }
        world.done(Command::Trash(TrashCommand::RestoreFile { volume, path }));
        let restored = &world.state.images[&name(&label)];
        assert_eq!(
            (restored.token, restored.content),
            (token, Some(hash("base")))
        );
        assert!(world.state.leftovers.is_empty());
    }
}

#[test]
fn image_bypasses_the_trash_at_level_4() {
    let mut world = with_trash();
    world.state.level = 4;
    world.done(image(ImageChange::Retire));
    assert_eq!(delete_files(&mut world).len(), 1);
}

#[test]
fn deleted_image_is_no_disk_after_a_recovery() {
    let mut world = with_trash();
    let Image {
        volume,
        path,
        token,
        size_bytes,
        ..
    } = base(&world);
    world.done(image(ImageChange::Retire));
    world.recover();
    let listing = VolumeListing::default();
    world.done(
        world
            .state
            .compare_volume(volume, &listing, &Default::default()),
    );
    let attach = Command::CreateVm {
        name: name("web"),
        spec: pc(|_| {}),
        disks: vec![DiskSpec {
            path: path.clone(),
            source: DiskSource::Existing,
            ..disk("web")
        }],
        desired: Desired::Stopped,
    };
    assert_refused(&mut world, attach, "is a deleted image");
    world.done(Command::LeaveFile {
        volume,
        path,
        size_bytes,
        token,
        keep: true,
    });
    assert_eq!(base(&world).token, token);
}

#[test]
fn no_vm_gets_the_token_of_an_adopted_image() {
    let mut world = world();
    let change = VolumeChange::AdoptImage {
        name: name("base"),
        kind: ImageKind::Disk,
        path: "image-base-t70.raw".into(),
        size_bytes: 1 << 20,
        token: Token(70),
        checksum: hash("base"),
    };
    let adopt = Command::Volume {
        volume: world.volume(),
        change,
    };
    world.done(adopt.clone());
    world.refused(adopt);
    let vm = create(&mut world, linked());
    assert!(world.token(vm) > Token(70));
}

#[test]
fn missing_image_gets_no_new_disk_until_it_is_back() {
    let mut world = world_with_image();
    report_listed(&mut world, false);
    assert!(has_alert(&world));
    assert_refused(&mut world, create_with(pc(|_| {}), linked()), "is missing");
    report_listed(&mut world, true);
    assert!(!has_alert(&world));
    create(&mut world, linked());
}

#[test]
fn only_the_same_contents_repair_an_image() {
    for label in ["base", "again"] {
        let mut world = world_with_image();
        let (vm, lost) = (stopped(&mut world, linked()), base(&world));
        world.refused(importing("base", lost.volume));
        report_listed(&mut world, false);
        assert!(!copy(&mut world, importing("base", lost.volume), "other"));
        assert_eq!(base(&world).path, lost.path);
        assert!(copy(&mut world, importing(label, lost.volume), "base"));
        let read = &world.state.images[&backing_of(&world, vm).image];
        assert!(read.path != lost.path && read.fault.is_none());
    }
}

#[test]
fn image_moves_only_while_its_vms_are_stopped_and_can_follow() {
    let mut world = world_with_image();
    let (local, library) = (
        world.add_local_volume("local", NODE),
        add_library(&mut world),
    );
    let vm = create(&mut world, linked());
    run(&mut world, vm);
    assert_refused(&mut world, moving(library), "web is reading");
    stop(&mut world, vm);
    assert_refused(&mut world, moving(local), "does not reach local");
    let before = base(&world);
    assert!(!copy(&mut world, moving(library), "damaged"));
    assert_eq!(base(&world), before);
    assert!(copy(&mut world, moving(library), "base"));
    let read = world.state.filled_from(world.vm(vm)).next();
    assert_eq!(read.map(|it| it.id), Some(library));
    assert_refused(&mut world, moving(library), "already on library");
}

#[test]
fn incomplete_file_blocks_the_removal_of_volumes_unless_it_is_in_the_trash() {
    for keep_disks in [true, false] {
        let mut world = world();
        world.settings(|it| it.trash_retention_s = 1_000);
        let (volume, library) = (world.volume(), add_library(&mut world));
        import(&mut world, library);
        let vm = half_filled(&mut world);
        world.done(Command::DeleteVm { vm, keep_disks });
        let deletion = world.state.applied;
        world.done(image(ImageChange::Retire));
        if keep_disks {
            for volume in [volume, library] {
                assert_refused(&mut world, Command::RemoveVolume { volume }, FILE);
            }
            continue;
        }
        world.done(Command::RemoveVolume { volume: library });
        let restore = Command::Trash(TrashCommand::RestoreVm {
            deletion,
            name: name("web"),
        });
        assert_refused(&mut world, restore.clone(), "is incomplete");
        import(&mut world, volume);
        world.done(restore);
        assert!(is_backed(&world, VmId(world.state.applied.0)));
    }
}

#[test]
fn fill_from_a_damaged_image_waits_for_a_repair_and_a_restart() {
    for is_retired in [false, true] {
        let mut world = world_with_image();
        let (vm, old) = (create(&mut world, filled()), base(&world));
        run(&mut world, vm);
        let fault = |world: &World| {
            let why = world.state.fill_source_fault(vm, &world.vm(vm).disks[0]);
            why.map(|it| crate::worded(&it))
        };
        assert_eq!(fault(&world), None);
        world.done(Command::Volume {
            volume: old.volume,
            change: VolumeChange::ImageChecked {
                token: old.token,
                fault: Some(ImageFault::Damaged),
            },
        });
        if is_retired {
            world.done(image(ImageChange::Retire));
        }
        assert!(fault(&world).unwrap().ends_with("--name base"));

        assert!(copy(&mut world, importing("base", old.volume), "base"));
        assert!(!has_alert(&world));
        assert_eq!(backing_of(&world, vm).image, name("base"));
        assert!(world.state.leftovers[&Leftover::key(old.volume, &old.path)].keep);
        assert!(fault(&world).unwrap().contains("stop the VM"));
        stop(&mut world, vm);
        assert_eq!(fault(&world), None);
        world.desire(vm, Desired::Running);
        world.start(vm, NODE);
        assert_eq!(fault(&world), None);
    }
}

#[test]
fn original_of_a_moved_image_goes_to_the_trash() {
    let mut world = with_trash();
    let (old, library) = (base(&world), add_library(&mut world));
    assert!(copy(&mut world, moving(library), "base"));
    assert!(delete_files(&mut world).is_empty());
    let (file, _) = world.state.trash_on(old.volume).next().unwrap();
    assert_eq!(file.deleted_image(), Some((&name("base"), &old)));
}

#[test]
fn only_an_identical_upload_repairs_an_image() {
    let mut world = world_with_image();
    let begin = image(ImageChange::Begin {
        kind: ImageKind::Disk,
        volume: world.volume(),
        size_bytes: 1 << 20,
        through: NODE,
    });
    world.refused(begin.clone());
    report_listed(&mut world, false);
    let (lost, mut uploads) = (base(&world), Vec::new());
    for _ in 0..2 {
        world.done(begin.clone());
    }
    for (hidden, token) in world.state.stranded_images(NODE, false, |_| false) {
        uploads.push((hidden.clone(), token));
    }
    let is_active = |it: &crate::ids::Name| it.as_str() == "base";
    assert_eq!(
        world.state.stranded_images(NODE, false, is_active).count(),
        0
    );
    let end = |upload: usize, change| Command::Image {
        name: uploads[upload].0.clone(),
        change,
    };

    let (token, content) = (uploads[0].1, hash("other"));
    world.refused(end(0, ImageChange::Whole { token, content }));
    world.done(end(0, ImageChange::Leave { token, keep: false }));
    assert_eq!(delete_files(&mut world).len(), 1);
    assert_eq!(base(&world), lost);

    let (token, content) = (uploads[1].1, hash("base"));
    world.done(end(1, ImageChange::Whole { token, content }));
    assert_eq!((base(&world).token, world.state.images.len()), (token, 1));
    assert!(!has_alert(&world));
}

#[test]
fn a_volume_stays_while_its_trash_needs_an_image() {
    let mut world = world();
    world.settings(|it| it.trash_retention_s = 1_000);
    let (volume, library) = (world.volume(), add_library(&mut world));
    import(&mut world, library);
    let (vm, keep_disks) = (half_filled(&mut world), false);
    world.done(Command::DeleteVm { vm, keep_disks });
    assert_refused(&mut world, Command::RemoveVolume { volume }, "trash empty");
}
