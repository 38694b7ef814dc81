//! Tests which cluster owns a VM that both logs list.

use super::*;
use crate::replicated::command::{Command, ReleaseReason};
use crate::storage::owner::OwnerRecord;

fn web(world: &World) -> &crate::Vm {
    world.state.vm_named(&name("web")).unwrap()
}

/// Returns the record after this cluster has updated the volume.
fn store(world: &World, stored: Option<&OwnerRecord>) -> OwnerRecord {
    let state = &world.state;
    let record = state.next_owner_record(web(world), &state.volumes[&world.volume()], stored);
    record.unwrap()
}

fn yields(world: &World, record: &OwnerRecord) -> bool {
    let (state, volume) = (&world.state, world.volume());
    let conflict = state.owner_conflict(web(world), &state.volumes[&volume], record);
    conflict.is_some()
}

/// Commits the move, and tells the destination. The source does not hear the acknowledgement.
fn stall(scene: &mut Scene) -> MigrationId {
    let (migration, offer) = scene.export();
    scene.exchange();
    let (key, token) = (offer.key, scene.reserved());
    serve(&mut scene.a, "b", &Request::Commit { key, token });
    let decision = Decision::Committed(token);
    serve(&mut scene.b, "a", &Request::Decided { key, decision });
    migration
}

fn keep(migration: MigrationId) -> Command {
    let resolve = RemoteCommand::Resolve {
        migration,
        keep: true,
        force: false,
    };
    resolve.into()
}

#[test]
fn a_restored_source_yields_until_it_accepts_the_disks() {
    let mut scene = scene();
    let (backup, before) = (scene.a.state.clone(), store(&scene.a, None));
    stall(&mut scene);
    let Scene { a, b, web: vm } = &mut scene;
    assert!(!yields(b, &before));
    let record = store(b, Some(&before));
    a.state = backup;
    a.state.remotes = Remotes::default();
    a.done(Command::Recover {
        gone: Default::default(),
        heir: None,
        leaves_out: 0,
        says: "restored".into(),
    });
    assert!(yields(a, &record));

    let unrelated = OwnerRecord {
        files: ["other.raw".into()].into(),
        ..record.clone()
    };
    assert!(!yields(a, &unrelated));

    let (vm, above) = (*vm, record.since);
    a.done(RemoteCommand::AcquireVm { vm, above }.into());
    assert!(!yields(a, &record) && yields(b, &store(a, Some(&record))));
}

#[test]
fn a_vm_that_is_taken_back_outranks_the_destination() {
    let mut scene = scene();
    let before = store(&scene.a, None);
    let migration = stall(&mut scene);
    let theirs = store(&scene.b, None);
    let handed_over = scene.a.state.handed_over(scene.a.volume(), &before);
    assert_eq!(handed_over.as_ref(), Some(&theirs));
    scene.a.done(keep(migration));
    let Scene { a, b, .. } = &mut scene;
    let record = store(a, Some(&theirs));
    assert!(!yields(a, &theirs) && yields(b, &record));
    let replaced = OwnerRecord {
        files: ["replaced.raw".into()].into(),
        ..theirs
    };
    assert!(store(a, Some(&replaced)).files.contains("replaced.raw"));
    // The destination's next tokens must not equal the source's.
    assert!(a.state.token_last.0 > b.state.token_last.0 + 1_000);
    let Response::Status(status) = serve(a, "b", &Request::Status) else {
        panic!("no status");
    };
    assert_eq!(status.disputed, [web(b).uuid()].into());
}

#[test]
fn forgetting_either_copy_deletes_nothing_and_ends_the_dispute() {
    for forgets_source in [true, false] {
        let mut scene = scene();
        let migration = stall(&mut scene);
        scene.a.done(keep(migration));
        scene.exchange();
        let advice = scene.a.state.remotes.obstacle(migration).unwrap();
        assert!(advice.contains("vm forget"), "{advice}");
        let world = if forgets_source {
            &mut scene.a
        } else {
            &mut scene.b
        };
        let (vm, ownership) = (web(world).id, web(world).ownership.clone());
        if let Some(node) = ownership.owner {
            world.refused(RemoteCommand::ForgetVm { vm }.into());
            world.done(Command::Release {
                vm,
                node,
                expects: ownership.token,
                reason: ReleaseReason::Stopped,
            });
        }
        world.done(RemoteCommand::ForgetVm { vm }.into());
        assert!(!world.state.vms.contains_key(&vm) && world.state.leftovers.is_empty());
        scene.exchange();
        assert!(scene.a.state.remotes.exports.is_empty());
    }
}

#[test]
fn a_forgotten_vm_returns_to_the_peer_only_if_it_never_ran_here() {
    for has_run in [false, true] {
        let mut scene = scene();
        let migration = stall(&mut scene);
        let theirs = store(&scene.b, None);
        scene.a.done(keep(migration));
        let Scene { a, b, web: vm } = &mut scene;
        let own = store(a, Some(&theirs));
        if has_run {
            a.state.vms.get_mut(vm).unwrap().ownership.token = a.state.token_last;
        }
        let volume = &a.state.volumes[&a.volume()];
        let record = a.state.record_to_forget(web(a), volume, &own).unwrap();
        assert!(a.state.protects(&record, &web(a).disks[0].path));
        assert_eq!(yields(b, &record), has_run);
    }
}

#[test]
fn a_record_keeps_the_files_that_the_log_does_not_know() {
    let scene = scene();
    let mut stored = store(&scene.a, None);
    stored.files.insert("web.s9-t3.snap".into());
    assert_eq!(store(&scene.a, Some(&stored)), stored);
}

#[test]
fn a_restored_copy_with_the_same_uuid_keeps_its_files() {
    let mut scene = scene();
    let before = store(&scene.a, None);
    let restored = OwnerRecord {
        files: ["restored.raw".into()].into(),
        ..before.clone()
    };
    stall(&mut scene);
    let (volume, b) = (scene.b.volume(), &mut scene.b);
    assert!(!b.state.lists_foreign_files(volume, &before));
    assert!(b.state.lists_foreign_files(volume, &restored));

    let vm = web(b).id;
    b.state.vms.get_mut(&vm).unwrap().acquired = Some(b.state.token_last);
    assert_eq!(store(b, Some(&restored)), store(b, None));
}

#[test]
fn acquiring_a_forgotten_vm_takes_the_files_that_the_log_does_not_know() {
    let mut scene = scene();
    let backup = scene.a.state.clone();
    stall(&mut scene);
    let Scene { a, b, web: vm } = &mut scene;
    a.state = backup;
    // The destination has replaced all files.
    let replaced = |record: OwnerRecord| OwnerRecord {
        files: ["replaced.raw".into()].into(),
        ..record
    };
    let (theirs, there) = (store(b, None), &b.state.volumes[&b.volume()]);
    let forgotten = replaced(b.state.record_to_forget(web(b), there, &theirs).unwrap());
    let volume = a.volume();
    assert!(a.state.lists_foreign_files(volume, &forgotten));

    a.state.vms.get_mut(vm).unwrap().acquired = Some(Token(forgotten.since.0 + 1));
    assert!(!a.state.lists_foreign_files(volume, &forgotten));
    assert!(store(a, Some(&forgotten)).files.contains("replaced.raw"));
    assert!(a.state.lists_foreign_files(volume, &replaced(theirs)));
}

#[test]
fn a_kept_file_stays_in_the_record_until_its_vm_leaves() {
    let mut scene = scene();
    let (volume, path) = (scene.a.volume(), "detached.raw".to_owned());
    let shares = std::mem::take(&mut scene.a.state.remotes.shares);
    scene.a.done(Command::LeaveFile {
        volume,
        path: path.clone(),
        size_bytes: 1 << 20,
        token: Token(1),
        keep: true,
    });
    scene.a.state.remotes.shares = shares;
    let mut stored = store(&scene.a, None);
    stored.files.insert(path.clone());
    assert_eq!(store(&scene.a, Some(&stored)), stored);

    stall(&mut scene);
    let handed_over = scene.a.state.handed_over(volume, &stored).unwrap();
    for record in [handed_over, store(&scene.b, Some(&stored))] {
        assert!(!scene.a.state.protects(&record, &path));
    }
}

#[test]
fn a_destination_does_not_list_the_files_that_its_source_deletes() {
    let mut scene = scene();
    let mut before = store(&scene.a, None);
    before.files.insert("tracker.snap".into());
    stall(&mut scene);
    let record = store(&scene.b, Some(&before));
    assert!(!scene.a.state.protects(&record, "tracker.snap"));
    assert_eq!(record.files, store(&scene.b, None).files);
}

#[test]
fn the_alert_for_a_move_to_a_removed_remote_is_worded() {
    let mut scene = scene();
    stall(&mut scene);
    let (name, force) = (name("b"), true);
    scene.a.done(RemoteCommand::Remove { name, force }.into());
    let alerts = crate::cluster::alert::tests::of_state(&scene.a.state);
    let alert = alerts.iter().find(|it| it.kind == "move-unfinished");
    let says = &alert.unwrap().says;
    assert!(says.contains("was removed"), "{says}");
}

#[test]
fn older_levels_record_no_owner() {
    let Scene { mut a, .. } = scene();
    a.state.level = 3;
    let volume = &a.state.volumes[&a.volume()];
    assert_eq!(a.state.next_owner_record(web(&a), volume, None), None);
}
