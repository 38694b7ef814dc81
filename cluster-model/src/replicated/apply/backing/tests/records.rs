//! Tests the records that a volume stores about images and disks.

use super::*;
use crate::replicated::state::{FileRecords, ImageKind};
use crate::storage::records::{KnownFiles, completion};

/// Brings the records of a volume with these files up to date, which must take one pass.
fn update(world: &World, files: &[&str], stored: &mut FileRecords) {
    let known = KnownFiles::of(&world.state, world.volume()).unwrap();
    let files = files
        .iter()
        .map(|it| ((*it).to_owned(), (0, Token::NONE)))
        .collect();
    for (path, record) in known.changes(&files, stored) {
        stored.remove(&path);
        stored.extend(record.map(|it| (path, it)));
    }
    assert!(known.changes(&files, stored).is_empty());
}

#[test]
fn records_follow_a_fill_from_a_deleted_image() {
    let (mut world, mut stored) = (world_with_image(), FileRecords::new());
    let path = world.state.images[&name("base")].path.clone();
    let vm = create(&mut world, filled());
    update(&world, &[&path], &mut stored);
    assert!(!stored.contains_key(FILE));

    run(&mut world, vm);
    world.done(image(ImageChange::Retire));
    update(&world, &[&path, FILE], &mut stored);
    let base = Contents::Image {
        name: name("base"),
        kind: ImageKind::Disk,
        size_bytes: 1 << 20,
        checksum: hash("base"),
        deleted: true,
    };
    assert_eq!(stored[&path].contents, base);
    assert_eq!(
        stored[FILE].contents,
        Contents::Backed(backing_of(&world, vm))
    );

    world.done(report_filled(&world, vm, world.token(vm)));
    let complete = record_of(world.vm(vm).disks[0].since, Contents::Complete);
    let map = world.state.leftovers.values().next().unwrap();
    assert_eq!(
        completion(&world.state, map),
        Some((FILE, complete.clone()))
    );
    delete_files(&mut world);
    update(&world, &[FILE], &mut stored);
    assert_eq!(stored, FileRecords::from([(FILE.into(), complete)]));
}

#[test]
fn unfinished_copy_stays_marked_in_a_cluster_that_does_not_know_it() {
    let (mut lost, mut stored) = (world(), FileRecords::new());
    lost.done(image(ImageChange::Begin {
        kind: ImageKind::Disk,
        volume: lost.volume(),
        size_bytes: 1 << 20,
        through: NODE,
    }));
    let path = &lost.state.images[&name("base")].path;
    update(&lost, &[], &mut stored);
    update(&world(), &[path], &mut stored);
    assert_eq!(stored[path].contents, Contents::Partial);
    update(&world(), &[], &mut stored);
    assert!(stored.is_empty());
}

#[test]
fn no_record_is_written_before_an_upgrade_or_a_comparison() {
    let (mut old, mut recovered) = (world_with_image(), world_with_image());
    old.state.level = 4;
    recovered.recover();
    for world in [old, recovered] {
        assert_eq!(KnownFiles::of(&world.state, world.volume()), None);
    }
}
