//! Tests the records that a take-back or a recovery revives.

use super::{Scene, scene, serve};
use crate::cluster::alert;
use crate::ids::MigrationId;
use crate::remote::{RemoteCommand, Request, Target, protocol};
use crate::replicated::command::Command;
use crate::replicated::reply::Outcome;
use crate::replicated::state::{
    MigrationCause, MigrationOptions, SnapshotChange, SnapshotKind, VolumeListing,
};
use crate::testing::{World, name};

/// A scene in which `web` has a snapshot and a change tracker.
fn with_snapshots(level: u32, is_shared: bool) -> Scene {
    let mut scene = scene();
    (scene.a.state.level, scene.b.state.level) = (level, level);
    if !is_shared {
        scene.a.state.remotes.shares.clear();
        scene.b.state.remotes.shares.clear();
    }
    let (a, vm) = (&mut scene.a, scene.web);
    for (label, keeps) in [("s", SnapshotKind::Contents), ("t", SnapshotKind::Changes)] {
        let name = name(label);
        let change = SnapshotChange::Take { name, keeps };
        a.done(Command::Snapshot { vm, change });
    }
    for snapshot in &mut a.state.vms.get_mut(&vm).unwrap().snapshots {
        (snapshot.taken, snapshot.files[0].made) = (true, true);
    }
    scene
}

fn prepare(scene: &mut Scene) -> MigrationId {
    let export = RemoteCommand::Export {
        vm: scene.web,
        target: Target {
            cluster: "b".into(),
            with_storage: true,
            ..Target::default()
        },
        options: MigrationOptions::default(),
        cause: MigrationCause::Asked,
    };
    let Outcome::Migration(id) = scene.a.done(export.into()) else {
        panic!("no migration");
    };
    scene.exchange();
    id
}

/// Commits the move in the source's log.
fn commit(scene: &mut Scene, id: MigrationId) {
    let (key, token) = (scene.a.state.remotes.exports[&id].key, scene.reserved());
    serve(&mut scene.a, "b", &Request::Commit { key, token });
    assert!(scene.a.state.vms.is_empty());
}

fn take_back(world: &mut World, migration: MigrationId) {
    let deletions = world.state.deletions_after_take_back(migration);
    let resolve = RemoteCommand::Resolve {
        migration,
        keep: true,
        force: false,
    };
    for command in std::iter::once(resolve.into()).chain(deletions) {
        world.done(command);
    }
}

#[test]
fn a_take_back_distrusts_the_files_that_others_could_write() {
    for level in [3, 4] {
        for (is_shared, is_recovered) in [(true, false), (false, true), (false, false)] {
            let mut scene = with_snapshots(level, is_shared);
            let id = prepare(&mut scene);
            commit(&mut scene, id);
            if is_recovered {
                scene.a.recover();
            }
            take_back(&mut scene.a, id);
            let (vm, is_outdated) = (scene.a.vm(scene.web), is_shared || is_recovered);
            assert_eq!(vm.snapshots.len(), if is_outdated { 0 } else { 2 });
            assert_eq!(vm.stale.is_some(), is_outdated && level == 4);
        }
    }
}

#[test]
fn a_take_back_keeps_snapshot_files_and_adopts_a_larger_disk() {
    let mut scene = with_snapshots(4, true);
    let id = prepare(&mut scene);
    commit(&mut scene, id);
    let a = &mut scene.a;
    take_back(a, id);
    let kept = a.state.leftovers.values().filter(|left| left.keep);
    assert_eq!(kept.count(), 1);
    let listing = VolumeListing {
        files: [("web.raw".into(), (8 << 20, a.token(scene.web)))].into(),
        ..VolumeListing::default()
    };
    a.done(
        a.state
            .compare_volume(a.volume(), &listing, &Default::default()),
    );
    let vm = a.vm(scene.web);
    assert!(vm.stale.is_none() && vm.disks[0].size_bytes == 8 << 20);
}

#[test]
fn a_revived_export_deletes_no_disk() {
    for (level, made) in [(3, true), (4, true), (4, false)] {
        let mut scene = with_snapshots(level, false);
        let vm = scene.a.state.vms.get_mut(&scene.web).unwrap();
        vm.snapshots.clear();
        let id = prepare(&mut scene);
        scene.a.state.vms.get_mut(&scene.web).unwrap().disks[0].made = made;
        commit(&mut scene, id);
        scene.a.recover();
        scene.exchange();
        assert!(scene.a.state.remotes.exports.is_empty());
        let left = scene.a.state.leftovers.values();
        let left: Vec<_> = left.map(|it| (it.path.as_str(), it.keep)).collect();
        assert_eq!(left, [("web.raw", true)], "level {level}");
    }
}

#[test]
fn a_source_without_the_vm_reports_no_duplicate() {
    for level in [3, 4] {
        let mut scene = with_snapshots(level, false);
        let id = prepare(&mut scene);
        let backup = scene.a.clone();
        commit(&mut scene, id);
        scene.exchange();
        scene.a = backup;
        scene.a.recover();
        scene.exchange();
        // Level 3 needs the destination's answer to end the export.
        assert_eq!(protocol::requests(&scene.a.state).is_empty(), level == 4);
        scene.exchange();
        let state = &scene.a.state;
        assert!(state.vms.is_empty() && state.remotes.exports.is_empty());
        let alerts = alert::tests::of_state(state);
        assert!(alerts.iter().all(|it| it.kind != "move-unfinished"));
        assert!(state.leftovers.values().all(|left| left.keep));
    }
}

#[test]
fn a_revived_import_keeps_its_copies_when_the_source_has_aborted() {
    let mut scene = with_snapshots(4, false);
    let migration = prepare(&mut scene);
    let copy = scene.b.state.vm_named(&name("web")).unwrap().disks[0].clone();
    let reason = "the link failed".into();
    scene.a.done(Command::AbortMigration { migration, reason });
    scene.b.recover();
    scene.exchange();
    let state = &scene.b.state;
    assert!(
        state.remotes.imports.is_empty() && state.migrations.values().all(|it| it.disks.is_empty())
    );
    let mut left = state.leftovers.values();
    assert!(left.any(|it| it.path == copy.path && it.keep));
}

#[test]
fn discarded_snapshots_return_to_the_destination_with_their_vm() {
    let mut scene = with_snapshots(4, true);
    let volume = scene.a.state.volumes[&scene.a.volume()].clone();
    let vm = scene.a.vm(scene.web);
    let snapshot = vm.snapshots[0].files[0].path.clone();
    let first = scene.a.state.next_owner_record(vm, &volume, None).unwrap();
    let id = prepare(&mut scene);
    commit(&mut scene, id);
    let theirs = scene.a.state.handed_over(volume.id, &first).unwrap();
    take_back(&mut scene.a, id);

    let (state, vm) = (&scene.a.state, scene.a.vm(scene.web));
    let own = state.next_owner_record(vm, &volume, Some(&theirs)).unwrap();
    assert!(own.files.contains(&snapshot) && state.deletion_dispute(&own).is_some());
    let returned = state.record_to_forget(vm, &volume, &own).unwrap();
    assert!(returned.cluster == "b" && state.protects(&returned, &snapshot));
}
