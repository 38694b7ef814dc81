use super::*;
use crate::operations::coverage::{schedule_warnings, vms_without_backup};
use crate::operations::{RestoreOptions, TimeZone, TrashAction, time_zones};

fn new_scene() -> Scene {
    let mut scene = Scene::new(FenceClass::GidToken);
    scene.world.now_ms = 100 * DAY_MS;
    scene
}

fn nightly(volume: VolumeId) -> ScheduleSpec {
    ScheduleSpec {
        vms: BTreeSet::new(),
        tags: BTreeSet::new(),
        volume,
        every_s: 86_400,
        offset_s: 0,
        retention: Retention {
            last: 1,
            ..Retention::default()
        },
        verify_every_s: 0,
        options: Default::default(),
    }
}

/// Returns the schedule's warnings.
fn define(scene: &mut Scene, spec: &ScheduleSpec) -> String {
    scene.world.done(command(OperationCommand::SetSchedule {
        name: name("nightly"),
        spec: Some(spec.clone()),
    }));
    let state = &scene.world.state;
    schedule_warnings(state, &state.operations.schedules[&name("nightly")]).join("; ")
}

#[test]
fn only_a_recent_backup_on_another_volume_covers_a_vm() {
    let mut scene = new_scene();
    let is_covered =
        |scene: &Scene, day: u64| vms_without_backup(&scene.world.state, day * DAY_MS).is_empty();
    let id = scene.start(scene.backup_task(Some(scene.world.volume())));
    scene.complete(id);
    assert!(!is_covered(&scene, 101));

    scene.world.now_ms += 1_000;
    let volume = scene.add_volume("backups");
    let id = scene.start(scene.backup_task(Some(volume)));
    scene.complete(id);
    assert_eq!(
        [99, 101, 107, 109].map(|day| is_covered(&scene, day)),
        [false, true, true, false]
    );

    let (vm, backup) = (name("db"), scene.get(id).backup_name());
    let id = scene.start(Task::DeleteBackup { vm, volume, backup });
    scene.complete(id);
    assert!(!is_covered(&scene, 101));
}

#[test]
fn useless_schedules_have_warnings() {
    let mut scene = new_scene();
    let mut spec = nightly(scene.world.volume());
    spec.tags.insert(name("prd"));
    assert!(define(&mut scene, &spec).contains("selects no VM; no VM has the tag prd"));
    (spec.tags, spec.options.all_vms) = (BTreeSet::new(), true);
    assert!(define(&mut scene, &spec).contains("also holds disks of 1 selected VM"));
    spec.volume = scene.add_volume("backups");
    assert_eq!(define(&mut scene, &spec), "");
}

#[test]
fn backups_beside_the_disks_raise_an_alert_if_there_is_another_volume() {
    let mut scene = new_scene();
    let has_alert = |scene: &Scene| {
        let alerts = alert::tests::of_state(&scene.world.state);
        alerts.iter().any(|it| it.kind == "backup-same-volume")
    };
    let mut spec = nightly(scene.world.volume());
    spec.options.all_vms = true;
    define(&mut scene, &spec);
    assert!(!has_alert(&scene));
    spec.volume = scene.add_volume("backups");
    assert!(has_alert(&scene));
    scene.world.done(command(OperationCommand::SetSchedule {
        name: name("second"),
        spec: Some(spec),
    }));
    assert!(!has_alert(&scene));
}

#[test]
fn an_isolated_copy_joins_schedules_when_it_is_named_tagged_or_alone() {
    let mut scene = new_scene();
    let mut spec = nightly(scene.world.volume());
    spec.options.all_vms = true;
    define(&mut scene, &spec);
    let target = scene.clone_task("copy").target().unwrap().clone();
    let id = scene.start(Task::Restore {
        backup: "db-1".into(),
        from: None,
        target,
        options: RestoreOptions {
            copy_of: Some(scene.vm),
            ..Default::default()
        },
    });
    scene.complete(id);
    let copy = scene.world.state.vm_named(&name("copy")).unwrap().id;
    let is_covered = |state: &crate::ClusterState| {
        let schedule = &state.operations.schedules[&name("nightly")];
        schedule.vms(state).any(|vm| vm.id == copy)
    };
    assert!(!is_covered(&scene.world.state));

    let mut tagged = scene.world.state.clone();
    tagged
        .vms
        .get_mut(&copy)
        .unwrap()
        .spec
        .tags
        .insert(name("prod"));
    tagged.vms.reindex();
    assert!(is_covered(&tagged));

    spec.vms.insert(copy);
    define(&mut scene, &spec);
    assert!(is_covered(&scene.world.state));

    spec.vms.clear();
    define(&mut scene, &spec);
    let (vm, keep_disks) = (scene.vm, false);
    scene.world.done(Command::DeleteVm { vm, keep_disks });
    assert!(is_covered(&scene.world.state));
}

#[test]
fn a_limited_schedule_runs_one_backup_at_a_time() {
    let mut scene = new_scene();
    let vm = scene.world.running("web", 64, NodeId(1));
    let token = scene.world.token(vm);
    scene.world.done(Command::DisksMade { vm, token });
    scene.world.desire(vm, Desired::Stopped);
    scene.world.done(Command::Release {
        vm,
        node: NodeId(1),
        expects: token,
        reason: ReleaseReason::Stopped,
    });
    let mut spec = nightly(scene.world.volume());
    spec.options.all_vms = true;
    spec.options.copy.bandwidth_max_bytes_s = 1 << 20;
    define(&mut scene, &spec);
    scene.world.now_ms += DAY_MS;
    scene.settle();
    for _ in 0..2 {
        let open = Vec::from_iter(scene.world.state.open_operations().map(|it| it.id));
        assert_eq!(open.len(), 1);
        scene.complete(open[0]);
    }
}

#[test]
fn a_schedule_follows_a_change_of_its_time_zone() {
    const HOUR_MS: u64 = 3_600_000;
    let zone = |hours: i64| TimeZone {
        name: "America/Vancouver".into(),
        offsets: vec![(0, hours * HOUR_MS as i64)],
    };
    let mut scene = new_scene();
    let mut spec = nightly(scene.world.volume());
    spec.options.time_zone = Some(zone(-8));
    spec.vms.insert(scene.vm);
    define(&mut scene, &spec);
    let is_due = |scene: &Scene| {
        let schedule = &scene.world.state.operations.schedules[&name("nightly")];
        schedule.is_due(scene.vm, 100 * DAY_MS + 7 * HOUR_MS + 1)
    };
    assert!(!is_due(&scene));
    assert_eq!(time_zones::updates(&scene.world.state, |_| None), []);
    let updates = |scene: &Scene| time_zones::updates(&scene.world.state, |_| Some(zone(-7)));
    for command in updates(&scene) {
        scene.world.done(command);
    }
    assert!(is_due(&scene));
    assert_eq!(updates(&scene), []);
}

#[test]
fn an_update_keeps_the_absent_vms() {
    let mut scene = new_scene();
    let (mut spec, vm, keep_disks) = (nightly(scene.world.volume()), scene.vm, false);
    spec.vms.insert(vm);
    define(&mut scene, &spec);
    scene.world.done(Command::DeleteVm { vm, keep_disks });
    spec.vms.clear();
    scene.world.done(command(OperationCommand::UpdateSchedule {
        name: name("nightly"),
        spec,
    }));
    let state = &scene.world.state;
    assert_eq!(
        state.operations.schedules[&name("nightly")].absent(state),
        ["db"]
    );
}

#[test]
fn only_administrators_purge_and_only_the_inspector_expires() {
    let scene = new_scene();
    let start = |action| OperationCommand::Start {
        task: Box::new(Task::BackupTrash {
            vm: name("db"),
            volume: scene.world.volume(),
            action,
        }),
        client_key: None,
        resume: false,
    };
    let (purge, expire) = (
        start(TrashAction::Purge(Vec::new())),
        start(TrashAction::Expire),
    );
    assert_eq!(purge.call().unwrap().role(), crate::Role::Admin);
    assert!(!purge.is_report_from(&scene.world.state, NodeId(1)));
    assert!(expire.is_report_from(&scene.world.state, NodeId(1)));
    assert!(!expire.is_report_from(&scene.world.state, NodeId(2)));
}

#[test]
fn the_volume_of_a_schedule_cannot_be_removed() {
    let mut scene = new_scene();
    let volume = scene.add_volume("backups");
    let mut spec = nightly(volume);
    spec.tags.insert(name("prod"));
    define(&mut scene, &spec);
    let refused = scene.world.refused(Command::RemoveVolume { volume });
    assert!(refused.to_string().contains("nightly"), "{refused}");
}
