//! Tests which image a recovered disk needs, given the maps and records on its volume.

use super::*;
use crate::replicated::state::FileRecords;

const OTHER: &str = "0123456789abcdef";

/// Recovers the cluster, and lists the disk with the map of that digest. All have the token `since`.
fn recover(world: &mut World, since: Token, map: Option<&str>, record: Option<FileRecord>) {
    world.recover();
    let map = map.map(|digest| (format!("{FILE}.{digest}.fill"), (1 << 16, since)));
    let mut listing = VolumeListing::default();
    listing.files.insert(FILE.into(), (1 << 20, since));
    listing.files.extend(map);
    let records = FileRecords::from_iter(record.map(|it| (FILE.to_owned(), it)));
    world.done(
        world
            .state
            .compare_volume(world.volume(), &listing, &records),
    );
}

#[test]
fn only_a_record_shows_that_a_disk_is_complete() {
    let mut before = world_with_image();
    let vm = stopped(&mut before, linked());
    let (since, backing) = (before.vm(vm).disks[0].since, backing_of(&before, vm));
    let (older, newer) = (Token(since.0 - 1), Token(since.0 + 50));
    let own = Some(backing.digest.as_str());
    let backed = Contents::Backed(backing.clone());
    let other = Contents::Backed(Backing::unknown(OTHER, 0).unwrap());
    for (level, map, record, needed) in [
        (4, own, None, own),
        (4, None, None, None),
        (5, own, None, own),
        (5, None, None, own),
        (5, None, Some(record_of(since, backed)), own),
        (5, None, Some(record_of(since, Contents::Complete)), None),
        // The name has belonged to other disks.
        (5, None, Some(record_of(older, Contents::Complete)), own),
        (5, own, Some(record_of(newer, Contents::Complete)), None),
        (5, Some(OTHER), None, Some(OTHER)),
        (5, None, Some(record_of(newer, other)), Some(OTHER)),
    ] {
        for keep_disks in [false, true] {
            let mut world = before.clone();
            world.state.level = level;
            if keep_disks {
                world.done(Command::DeleteVm { vm, keep_disks });
            }
            recover(&mut world, since, map, record.clone());
            let found = match world.state.vms.get(&vm) {
                Some(vm) => &vm.disks[0].backing,
                None => &world.state.leftovers[&Leftover::key(world.volume(), FILE)].backing,
            };
            let found = found.as_ref().map(|it| it.digest.as_str());
            assert_eq!(found, needed, "{level} {map:?} {record:?} {keep_disks}");
        }
    }
}

#[test]
fn disk_that_was_created_after_the_backup_keeps_its_image() {
    let mut world = world_with_image();
    let vm = create(&mut world, filled());
    let since = world.vm(vm).disks[0].since;
    recover(&mut world, since, None, None);
    assert!(world.vm(vm).disks[0].made && is_backed(&world, vm));
}

#[test]
fn reused_name_waits_for_the_image_of_its_map() {
    let mut world = world();
    let vm = stopped(&mut world, DiskSource::Blank);
    let checksum = hash("base").to_string();
    recover(&mut world, Token(50), Some(&checksum[..16]), None);
    world.accept_disks(vm);
    let start = Command::SetDesired {
        vm,
        desired: Desired::Running,
        forced: false,
        on: None,
    };
    assert_refused(&mut world, start.clone(), &checksum[..16]);
    let volume = world.volume();
    import(&mut world, volume);
    let backing = backing_of(&world, vm);
    assert_eq!(
        (backing.image, backing.image_bytes),
        (name("base"), 1 << 20)
    );
    world.done(start);
}

#[test]
fn lost_map_is_given_up_only_for_a_stopped_vm() {
    let mut world = world_with_image();
    let vm = create(&mut world, linked());
    run(&mut world, vm);
    let (volume, change) = (
        world.volume(),
        VolumeChange::ForgetMap { disk: FILE.into() },
    );
    let forget = Command::Volume { volume, change };
    world.refused(forget.clone());
    stop(&mut world, vm);
    world.done(forget);
    assert!(!is_backed(&world, vm));
}

#[test]
fn recovery_forgets_the_deleted_map_of_a_completed_fill() {
    let mut before = world_with_image();
    let vm = create(&mut before, filled());
    run(&mut before, vm);
    let (map, backing) = (before.vm(vm).map_files().remove(0), backing_of(&before, vm));
    before.done(report_filled(&before, vm, before.token(vm)));
    settle(&mut before);
    stop(&mut before, vm);
    let complete = |since| Some(record_of(since, Contents::Complete));
    for (level, listed, record, is_kept) in [
        (5, None, complete(map.since), false),
        (4, None, complete(map.since), true),
        (5, Some(backing.digest.as_str()), complete(map.since), true),
        (5, None, complete(Token(map.since.0 - 1)), true),
        (5, None, None, true),
    ] {
        let mut world = before.clone();
        world.state.level = level;
        recover(&mut world, map.since, listed, record.clone());
        let key = Leftover::key(map.volume, &map.path);
        let found = world.state.leftovers.contains_key(&key);
        assert_eq!(found, is_kept, "{level} {listed:?} {record:?}");
        if !is_kept {
            let keep_disks = true;
            world.done(Command::DeleteVm { vm, keep_disks });
            let vm = create(&mut world, DiskSource::Existing);
            assert!(!is_backed(&world, vm));
        }
    }
}

#[test]
fn kept_disk_is_attached_only_after_the_comparison() {
    for level in [5, 6] {
        let mut world = world_with_image();
        let vm = stopped(&mut world, linked());
        let (since, keep_disks) = (world.vm(vm).disks[0].since, true);
        world.done(Command::DeleteVm { vm, keep_disks });
        world.state.level = level;
        world.recover();
        let attach = create_with(pc(|_| {}), DiskSource::Existing);
        let refused = world.state.may_write(&attach).unwrap_err().to_string();
        assert!(refused.contains("no node has compared it"), "{refused}");
        if level == 6 {
            assert_refused(&mut world, attach, "no node has compared it");
        }
        // The lost log has completed the disk, and deleted its map.
        recover(
            &mut world,
            since,
            None,
            Some(record_of(since, Contents::Complete)),
        );
        let vm = create(&mut world, DiskSource::Existing);
        assert!(!is_backed(&world, vm));
    }
}
