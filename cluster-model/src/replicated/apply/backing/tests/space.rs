//! Tests the space that copies of images and disks need.

use super::*;
use crate::operations::{ImageSource, NewVm};
use crate::storage::space::{check, demands};

const GIB: u64 = 1 << 30;

#[test]
fn copy_leaves_room_for_guests_and_for_the_trash() {
    let mut empty = world();
    empty.settings(|it| it.trash_retention_s = 1_000);
    let (mut trashed, off) = (empty.clone(), world());
    let (vm, keep_disks) = (stopped(&mut trashed, DiskSource::Blank), false);
    trashed.done(Command::DeleteVm { vm, keep_disks });
    for (world, replaces, size_bytes, reserve_bytes) in [
        (&empty, false, 25 * GIB, 5 * GIB / 4),
        (&empty, false, 1_000 * GIB, 4 * GIB),
        (&off, true, 1_000 * GIB, 4 * GIB),
        (&empty, true, 1_000 * GIB, 54 * GIB),
        (&trashed, false, 1_000 * GIB, 54 * GIB),
        (&trashed, false, 10_000 * GIB, 104 * GIB),
    ] {
        let space = (size_bytes, reserve_bytes + GIB);
        let fits = |bytes| check(&world.state, world.volume(), space, bytes, replaces).is_ok();
        assert!(fits(GIB) && !fits(GIB + 1) && !fits(u64::MAX), "{space:?}");
    }
}

#[test]
fn unknown_size_and_the_setting_skip_the_check() {
    let mut world = world();
    assert!(check(&world.state, world.volume(), (0, 0), GIB, false).is_ok());
    world.settings(|it| it.skip_space_check = true);
    assert!(check(&world.state, world.volume(), (GIB, 0), GIB, false).is_ok());
}

#[test]
fn a_compressing_volume_needs_only_its_reserve() {
    let mut world = world();
    world.state.level = 6;
    let volume = world.volume();
    let advises = |world: &World, free_bytes| {
        let fits = check(&world.state, volume, (20 * GIB, free_bytes), 9 * GIB, false);
        fits.map_err(|it| it.to_string().contains("--compresses"))
    };
    assert_eq!(advises(&world, GIB), Err(true));
    assert_eq!(advises(&world, GIB / 2), Err(false));
    let change = crate::replicated::command::VolumeChange::SetCompression { compresses: true };
    world.done(Command::Volume { volume, change });
    assert_eq!(advises(&world, GIB), Ok(()));
    assert_eq!(advises(&world, GIB / 2), Err(false));
}

#[test]
fn every_copy_of_a_linked_disk_counts_its_image() {
    let mut world = world_with_image();
    let (shared, library) = (world.volume(), add_library(&mut world));
    let sources = |world: &World, command: Command| -> Vec<(VolumeId, usize)> {
        let all = demands(&world.state, &command);
        all.iter().map(|it| (it.volume, it.sources.len())).collect()
    };
    assert_eq!(
        sources(&world, create_with(pc(|_| {}), filled())),
        [(shared, 1)]
    );
    assert!(sources(&world, create_with(pc(|_| {}), linked())).is_empty());

    let vm = stopped(&mut world, linked());
    let target = NewVm {
        name: name("copy"),
        spec: pc(|_| {}),
        disks: vec![disk("copy")],
        desired: Desired::Stopped,
    };
    let to_image = |source| Task::CreateImage {
        name: name("base"),
        kind: Default::default(),
        volume: library,
        source,
    };
    let template = ImageSource::Disk {
        vm,
        snapshot: None,
        disk: 0,
    };
    for (task, expected) in [
        (Task::Fill { vm }, (shared, 1)),
        (Task::Clone { source: vm, target }, (shared, 2)),
        (Task::MoveDisks { vm, to: library }, (library, 2)),
        (to_image(template), (library, 2)),
        (to_image(ImageSource::Moved), (library, 1)),
    ] {
        assert_eq!(sources(&world, start_task(task)), [expected]);
    }
}
