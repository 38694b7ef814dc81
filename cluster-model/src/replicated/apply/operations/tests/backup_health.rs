use super::*;
use crate::operations::health::{ExpectedBackup, FoundBackup, expected_backups};
use crate::replicated::state::VmUuid;
use crate::replicated::state::operations::{Repository, Schedule};

/// A scene whose VM has had its first nightly backup.
fn scheduled() -> Scene {
    let mut scene = Scene::new(FenceClass::GidToken);
    scene.world.now_ms = 100 * DAY_MS;
    set_schedule(&mut scene);
    let id = next_night(&mut scene).unwrap();
    scene.complete(id);
    scene
}

fn set_schedule(scene: &mut Scene) {
    let spec = ScheduleSpec {
        vms: BTreeSet::from([scene.vm]),
        tags: BTreeSet::new(),
        volume: scene.world.volume(),
        every_s: 86_400,
        offset_s: 0,
        verify_every_s: 0,
        options: Default::default(),
        retention: Retention {
            last: 1,
            ..Retention::default()
        },
    };
    scene.world.done(command(OperationCommand::SetSchedule {
        name: name("nightly"),
        spec: Some(spec),
    }));
}

fn schedule(scene: &Scene) -> &Schedule {
    &scene.world.state.operations.schedules[&name("nightly")]
}

fn after(scene: &mut Scene, ms: u64) -> Option<OperationId> {
    scene.world.now_ms += ms;
    scene.settle();
    scene.world.state.open_operations().next().map(|it| it.id)
}

fn next_night(scene: &mut Scene) -> Option<OperationId> {
    after(scene, DAY_MS)
}

fn alert_text(scene: &Scene, kind: &str) -> Option<String> {
    let mut alerts = alert::tests::of_state(&scene.world.state).into_iter();
    alerts.find(|it| it.kind == kind).map(|it| it.says)
}

fn delete_vm(scene: &mut Scene) -> VmUuid {
    let (vm, keep_disks) = (scene.vm, false);
    let uuid = scene.world.vm(vm).uuid();
    scene.world.done(Command::DeleteVm { vm, keep_disks });
    uuid
}

fn restore(scene: &mut Scene, label: &str, uuid: Option<VmUuid>) {
    let mut target = scene.clone_task(label).target().unwrap().clone();
    target.spec.uuid = uuid;
    let id = scene.start(Task::Restore {
        backup: "db-1".into(),
        from: None,
        target,
        options: Default::default(),
    });
    scene.complete(id);
    scene.vm = scene.world.state.vm_named(&name(label)).unwrap().id;
}

fn expected(scene: &Scene) -> ExpectedBackup {
    assert!(expected_backups(&scene.world.state, NodeId(2)).is_empty());
    expected_backups(&scene.world.state, NodeId(1)).remove(0)
}

fn found(scene: &Scene, name: &str, day: u64) -> FoundBackup {
    FoundBackup {
        name: name.into(),
        uuid: Some(scene.world.vm(scene.vm).uuid()),
        at_ms: Some(day * DAY_MS),
        problem: None,
    }
}

fn delete_task(scene: &Scene, backup: &str) -> Task {
    Task::DeleteBackup {
        vm: name("db"),
        volume: scene.world.volume(),
        backup: backup.into(),
    }
}

#[test]
fn a_schedule_follows_its_vm_through_restores() {
    let mut scene = scheduled();
    for _ in 0..2 {
        let uuid = delete_vm(&mut scene);
        let text = alert_text(&scene, "scheduled-vm-absent").unwrap();
        assert!(text.contains("cannot back up db:"), "{text}");
        restore(&mut scene, "db", Some(uuid));
        assert_eq!(alert_text(&scene, "scheduled-vm-absent"), None);
        let id = after(&mut scene, 0).unwrap();
        assert_eq!(scene.get(id).task.vm(), Some(scene.vm));
        scene.complete(id);
    }
}

#[test]
fn another_vm_of_that_name_needs_a_new_definition() {
    let mut scene = scheduled();
    delete_vm(&mut scene);
    restore(&mut scene, "db", None);
    assert_eq!(next_night(&mut scene), None);
    assert_eq!(schedule(&scene).absent(&scene.world.state), ["db"]);
    set_schedule(&mut scene);
    assert_eq!(alert_text(&scene, "scheduled-vm-absent"), None);
    assert!(next_night(&mut scene).is_some());
}

#[test]
fn level_3_stores_nothing_new_but_alerts() {
    let mut scene = Scene::new(FenceClass::GidToken);
    scene.world.state.level = 3;
    set_schedule(&mut scene);
    let id = next_night(&mut scene).unwrap();
    scene.complete(id);
    let before = schedule(&scene).clone();
    assert_eq!(before.runs[&scene.vm].backup, None);
    delete_vm(&mut scene);
    assert_eq!(*schedule(&scene), before);
    assert!(alert_text(&scene, "scheduled-vm-absent").is_some());
}

#[test]
fn a_lost_backup_is_failed_and_repeated() {
    let mut scene = scheduled();
    let id = next_night(&mut scene).unwrap();
    scene.complete(id);
    let expected = expected(&scene);
    let (older, own) = (found(&scene, "a", 101), found(&scene, &expected.name, 102));
    let newer = found(&scene, "b", 103);
    assert_eq!(expected.loss(&[older.clone(), own.clone()]), None);
    assert_eq!(expected.loss(std::slice::from_ref(&newer)), None);

    let damaged = FoundBackup {
        problem: Some("it failed verification".into()),
        ..own
    };
    let (mut future, mut foreign) = (newer.clone(), newer);
    (future.at_ms, foreign.uuid) = (None, Some(VmUuid(7)));
    let loss = expected.loss(&[older, damaged, future, foreign]).unwrap();
    assert!(loss.is_report_from(&scene.world.state, NodeId(1)));
    assert!(!loss.is_report_from(&scene.world.state, NodeId(2)));
    scene.world.done(command(loss.clone()));
    let run = &schedule(&scene).runs[&scene.vm];
    assert_eq!(run.succeeded_at_ms, 101 * DAY_MS);
    let id = after(&mut scene, 3_600_000).unwrap();
    assert_eq!(scene.alerts(), ["vm-backup-failed"]);
    scene.complete(id);
    assert!(scene.alerts().is_empty());
    scene.world.refused(command(loss));
}

#[test]
fn a_listing_that_overlaps_a_backup_proves_no_loss() {
    let mut scene = scheduled();
    let loss = expected(&scene).loss(&[]).unwrap();
    next_night(&mut scene).unwrap();
    scene.world.refused(command(loss));
}

#[test]
fn a_failed_prune_alerts_until_its_cause_is_deleted() {
    let mut scene = scheduled();
    let id = next_night(&mut scene).unwrap();
    let error = Some("db-1.json is damaged".to_owned());
    scene.report(id, Report::Pruned { error });
    scene.complete(id);
    let text = alert_text(&scene, "backup-prune-failed").unwrap();
    assert!(text.contains("db-1.json is damaged"), "{text}");
    let id = scene.start(delete_task(&scene, "db-1"));
    scene.report(id, Report::Pruned { error: None });
    assert_eq!(alert_text(&scene, "backup-prune-failed"), None);
}

#[test]
fn a_deletion_excludes_writers_and_readers() {
    let mut scene = scheduled();
    let volume = scene.world.volume();
    scene.start(Task::Verify {
        vm: name("db"),
        backup: "db-1".into(),
        from: Repository::Volume(volume),
    });
    let read = start_command(delete_task(&scene, "db-1"), None, false);
    scene.world.refused(read);
    scene.start(delete_task(&scene, "db-2"));
    for task in [scene.backup_task(Some(volume)), delete_task(&scene, "db-3")] {
        scene.world.refused(start_command(task, None, false));
    }
}

#[test]
fn operations_from_the_future_do_not_displace_a_new_one() {
    let mut scene = Scene::new(FenceClass::GidToken);
    for count in 0..=ENDED_MAX {
        scene.world.now_ms = if count < ENDED_MAX { 2 } else { 1 } * DAY_MS;
        let id = scene.start(delete_task(&scene, "db-1"));
        scene.complete(id);
        assert!(!scene.get(id).is_open());
    }
}

/// Turns daily verification on, and returns the first one.
fn verify_daily(scene: &mut Scene) -> OperationId {
    let mut spec = schedule(scene).spec.clone();
    spec.verify_every_s = 86_400;
    scene.world.done(command(OperationCommand::SetSchedule {
        name: name("nightly"),
        spec: Some(spec),
    }));
    let id = after(scene, 0).unwrap();
    assert!(scene.get(id).task.is_scheduled_verification());
    id
}

#[test]
fn backups_are_verified_weekly_by_default() {
    let mut scene = scheduled();
    let is_due = |scene: &Scene, days: u64| {
        let (state, now_ms) = (&scene.world.state, scene.world.now_ms + days * DAY_MS);
        let vm = scene.world.vm(scene.vm);
        let since_ms = schedule(scene).verification_due_since(vm, state.level, now_ms);
        since_ms.is_some()
    };
    scene.world.state.level = 5;
    assert!(!is_due(&scene, 30));
    scene.world.state.level = 6;
    assert!(!is_due(&scene, 5) && is_due(&scene, 6));

    scene.world.now_ms += 6 * DAY_MS;
    scene.settle();
    let open = Vec::from_iter(scene.world.state.open_operations().cloned());
    let verification = open.iter().find(|it| it.task.is_scheduled_verification());
    scene.report(verification.unwrap().id, failure("E-DAMAGED"));
    // Repeating the definition does not hide the damage.
    set_schedule(&mut scene);
    assert!(alert_text(&scene, "backup-verify-failed").is_some());
}

fn failure(code: &str) -> Report {
    Report::Fail(crate::operations::Failure::new(code, "bad block"))
}

#[test]
fn damage_raises_an_alert_until_the_backup_is_deleted() {
    let mut scene = scheduled();
    let id = verify_daily(&mut scene);
    scene.report(id, failure("E-DAMAGED"));
    let text = alert_text(&scene, "backup-verify-failed").unwrap();
    assert!(
        text.contains("of db") && text.ends_with("bad block"),
        "{text}"
    );
    assert_eq!(after(&mut scene, DAY_MS / 2), None);

    let deletion = scene.start(delete_task(&scene, "db-1"));
    scene.complete(deletion);
    let again = after(&mut scene, 0).unwrap();
    scene.complete(again);
    assert_eq!(alert_text(&scene, "backup-verify-failed"), None);
    let run = &schedule(&scene).runs[&scene.vm];
    let verified_at_ms = run.verification.as_ref().unwrap().succeeded_at_ms;
    assert_eq!(verified_at_ms, scene.get(again).started_at_ms);
    assert_eq!(after(&mut scene, DAY_MS / 4), None);
}

#[test]
fn a_new_backup_on_a_damaged_base_is_replaced_at_once() {
    for (level, is_prompt) in [(4, false), (5, true)] {
        let mut scene = scheduled();
        scene.world.state.level = level;
        let verification = verify_daily(&mut scene);
        scene.report(verification, failure("E-DAMAGED"));
        let lose = |scene: &mut Scene| {
            let loss = expected(scene).loss(&[]).unwrap();
            scene.world.done(command(loss));
            after(scene, 1_000)
        };
        let replacement = lose(&mut scene);
        assert_eq!(replacement.is_some(), is_prompt, "level {level}");

        // Storage that loses every backup is not written continuously.
        let replacement = replacement.or_else(|| after(&mut scene, 900_000));
        scene.complete(replacement.unwrap());
        assert_eq!(lose(&mut scene), None);
    }
}

#[test]
fn an_unreadable_volume_is_verified_again_soon() {
    let mut scene = scheduled();
    let id = verify_daily(&mut scene);
    scene.report(id, failure("E-STORAGE"));
    assert_eq!(after(&mut scene, 60_000), None);
    assert!(after(&mut scene, 3_600_000).is_some());
    // Only lower levels can turn the verification off.
    scene.world.state.level = 5;
    set_schedule(&mut scene);
    assert_eq!(alert_text(&scene, "backup-verify-failed"), None);
}
