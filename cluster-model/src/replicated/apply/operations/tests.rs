mod backup_coverage;
mod backup_health;
mod backup_keys;
mod in_place;
mod validation;
mod vm_import;

use std::collections::BTreeSet;

use crate::ReleaseReason;
use crate::cluster::alert;
use crate::ids::{NodeId, OperationId, VmId, VolumeId};
use crate::operations::control::{Controller, STALL_MS};
use crate::replicated::command::Command;
use crate::replicated::command::operations::{OperationCommand, Report};
use crate::replicated::event::AlertKind;
use crate::replicated::reply::Outcome;
use crate::replicated::state::operations::{
    ENDED_MAX, Ending, NewVm, Operation, Retention, ScheduleSpec, TRACKERS_MAX, Task,
};
use crate::replicated::state::{Desired, DiskSpec, FenceClass, SnapshotChange, SnapshotKind};
use crate::scheduling::fleet::Observed;
use crate::testing::{World, disk, name, spec};

const DAY_MS: u64 = 86_400_000;

/// A cluster with a leader's controller and a stopped VM whose disk has data.
struct Scene {
    world: World,
    controller: Controller,
    vm: VmId,
}

fn command(command: OperationCommand) -> Command {
    Command::Operation(Box::new(command))
}

fn start_command(task: Task, key: Option<&str>, resume: bool) -> Command {
    command(OperationCommand::Start {
        task: Box::new(task),
        client_key: key.map(str::to_owned),
        resume,
    })
}

fn finish() -> Report {
    Report::Finish {
        summary: String::new(),
        replaces: None,
        content: None,
    }
}

impl Scene {
    fn new(fence: FenceClass) -> Scene {
        let mut world = World::with_fence(3, 1_024, fence);
        let vm = world.running("db", 64, NodeId(1));
        let token = world.token(vm);
        world.done(Command::DisksMade { vm, token });
        world.desire(vm, Desired::Stopped);
        world.done(Command::Release {
            vm,
            node: NodeId(1),
            expects: token,
            reason: ReleaseReason::Stopped,
        });
        Scene {
            world,
            controller: Controller::default(),
            vm,
        }
    }

    /// Applies the controller's commands until it has none.
    fn settle(&mut self) {
        for _ in 0..20 {
            let (state, now_ms) = (&self.world.state, self.world.now_ms);
            let mut due = self
                .controller
                .look(state, &Observed::default(), now_ms, now_ms);
            due.extend(alert::tests::due(state, &Observed::default(), now_ms));
            if due.is_empty() {
                return;
            }
            for command in due {
                self.world.done(command);
            }
        }
        panic!("the controller keeps proposing");
    }

    fn ask(&mut self, command: Command) -> OperationId {
        let Outcome::Operation(id) = self.world.done(command) else {
            panic!("no operation was started");
        };
        self.settle();
        id
    }

    fn start(&mut self, task: Task) -> OperationId {
        self.ask(start_command(task, None, false))
    }

    fn clone_task(&self, label: &str) -> Task {
        let blank = DiskSpec {
            path: String::new(),
            ..disk(label)
        };
        let target = NewVm {
            name: name(label),
            spec: spec(64),
            disks: vec![blank],
            desired: Desired::Stopped,
        };
        Task::Clone {
            source: self.vm,
            target,
        }
    }

    fn backup_task(&self, to: Option<VolumeId>) -> Task {
        Task::Backup {
            vm: self.vm,
            to,
            full: false,
        }
    }

    fn get(&self, id: OperationId) -> &Operation {
        &self.world.state.operations.records[&id]
    }

    fn report_command(&self, id: OperationId, report: Report) -> Command {
        let attempt = self.get(id).attempt;
        command(OperationCommand::Report {
            id,
            attempt,
            report,
        })
    }

    fn report(&mut self, id: OperationId, report: Report) {
        self.world.done(self.report_command(id, report));
        self.settle();
    }

    fn checkpoint(&mut self, id: OperationId, file: u32, complete: bool) {
        let offset = 1 << 16;
        self.report(
            id,
            Report::Checkpoint {
                file,
                offset,
                complete,
            },
        );
    }

    fn complete(&mut self, id: OperationId) {
        for file in 0..self.get(id).files.len() {
            self.checkpoint(id, file as u32, true);
        }
        self.report(id, finish());
    }

    fn snapshots(&self, keeps: SnapshotKind) -> usize {
        let snapshots = self.world.vm(self.vm).snapshots.iter();
        snapshots
            .filter(|it| it.keeps == keeps && !it.deleted)
            .count()
    }

    fn is_doomed(&self, path: &str) -> bool {
        let mut leftovers = self.world.state.leftovers.values();
        leftovers.any(|left| left.path == path && !left.keep)
    }

    fn add_volume(&mut self, label: &str) -> VolumeId {
        let added = self.world.done(Command::AddVolume {
            name: name(label),
            url: format!("dir:/{label}"),
            uuid: label.into(),
            fence: FenceClass::None,
            settle_ms: 0,
            size_bytes: 1 << 40,
            nodes: BTreeSet::from([NodeId(3)]),
            tls_ca: None,
        });
        let Outcome::Volume(volume) = added else {
            panic!("{added:?}");
        };
        volume
    }

    fn alerts(&self) -> Vec<&'static str> {
        let alerts = self.world.state.alerts.iter().map(|alert| &alert.kind);
        let ours = |kind: &&AlertKind| kind.as_str().starts_with("vm-backup");
        alerts.filter(ours).map(AlertKind::as_str).collect()
    }
}

#[test]
fn clone_resumes_elsewhere_only_if_fenced() {
    for (fence, resumes) in [(FenceClass::GidToken, true), (FenceClass::None, false)] {
        let mut scene = Scene::new(fence);
        let id = scene.start(scene.clone_task("copy"));
        scene.checkpoint(id, 0, false);
        let (before, late) = (scene.get(id).clone(), scene.report_command(id, finish()));
        let Command::Operation(report) = &late else {
            unreachable!()
        };
        for node in [1, 2, 3].map(NodeId) {
            assert_eq!(
                report.is_report_from(&scene.world.state, node),
                before.runner == Some(node)
            );
        }
        scene.world.lose(before.runner.unwrap());
        scene.settle();
        let file = scene.get(id).files[0].clone();
        assert_ne!(scene.get(id).runner, before.runner);
        assert_eq!(file == before.files[0], resumes);
        assert_eq!(scene.is_doomed(&before.files[0].path), !resumes);
        scene.world.refused(late);
        scene.complete(id);
        let copy = scene.world.state.vm_named(&name("copy")).unwrap();
        assert_eq!(copy.disks[0].path, file.path);
        assert!(copy.ownership.token > file.token && copy.ownership.settle);
        assert!(!scene.is_doomed(&file.path));
        assert_eq!(scene.snapshots(SnapshotKind::Contents), 0);
    }
}

#[test]
fn a_clone_needs_no_confirmation_after_a_recovery() {
    let mut scene = Scene::new(FenceClass::GidToken);
    let id = scene.start(scene.clone_task("copy"));
    scene.complete(id);
    scene.world.done(Command::Recover {
        gone: BTreeSet::new(),
        heir: None,
        leaves_out: 0,
        says: String::new(),
    });
    let must_confirm = |label| {
        let vm = scene.world.state.vm_named(&name(label)).unwrap();
        vm.unheard.is_some()
    };
    assert!(must_confirm("db"), "a user named its file");
    assert!(!must_confirm("copy"));
}

#[test]
fn failed_clone_leaves_nothing_behind() {
    let endings: [fn(&mut Scene, OperationId); 5] = [
        |scene, id| {
            scene.world.done(command(OperationCommand::Cancel { id }));
        },
        |scene, _| scene.world.now_ms += STALL_MS,
        |scene, id| scene.report(id, finish()),
        |scene, id| {
            scene.world.create("copy", 64);
            scene.complete(id);
        },
        |scene, id| {
            let change = SnapshotChange::Delete {
                snapshot: scene.get(id).snapshot.unwrap(),
            };
            scene.world.done(Command::Snapshot {
                vm: scene.vm,
                change,
            });
        },
    ];
    for (number, end) in endings.into_iter().enumerate() {
        let mut scene = Scene::new(FenceClass::GidToken);
        let id = scene.start(scene.clone_task("copy"));
        let path = scene.get(id).files[0].path.clone();
        end(&mut scene, id);
        scene.settle();
        let ending = &scene.get(id).ending;
        assert!(
            matches!(ending, Some(Ending::Failed(_) | Ending::Cancelled(_))),
            "{number}: {ending:?}"
        );
        assert!(scene.is_doomed(&path), "{number}");
        assert_eq!(scene.snapshots(SnapshotKind::Contents), 0, "{number}");
    }
}

#[test]
fn a_recovery_keeps_the_files_of_an_open_operation() {
    let mut scene = Scene::new(FenceClass::GidToken);
    let id = scene.start(scene.clone_task("copy"));
    let path = scene.get(id).files[0].path.clone();
    scene.world.done(Command::Recover {
        gone: BTreeSet::from([NodeId(2), NodeId(3)]),
        heir: None,
        leaves_out: 0,
        says: String::new(),
    });
    assert!(!scene.get(id).is_open());
    let mut leftovers = scene.world.state.leftovers.values();
    assert!(leftovers.any(|left| left.path == path && left.keep));
}

#[test]
fn backups_keep_the_state_bounded() {
    let mut scene = Scene::new(FenceClass::GidToken);
    for _ in 0..ENDED_MAX + 10 {
        scene.world.now_ms += DAY_MS;
        let id = scene.start(scene.backup_task(None));
        assert!(scene.get(id).tracker < scene.get(id).snapshot);
        scene.complete(id);
        assert!(matches!(scene.get(id).ending, Some(Ending::Succeeded(_))));
    }
    assert_eq!(scene.snapshots(SnapshotKind::Changes), TRACKERS_MAX);
    assert_eq!(scene.snapshots(SnapshotKind::Contents), 0);
    assert_eq!(scene.world.state.operations.records.len(), ENDED_MAX);
}

#[test]
fn a_client_resumes_or_replaces_its_own_operation() {
    let mut scene = Scene::new(FenceClass::GidToken);
    let task = scene.backup_task(None);
    let first = scene.ask(start_command(task.clone(), Some("here"), false));
    assert_eq!(
        scene.ask(start_command(task.clone(), Some("here"), true)),
        first
    );
    scene.world.now_ms += 1;
    let second = scene.ask(start_command(task, Some("here"), false));
    assert!(matches!(
        scene.get(first).ending,
        Some(Ending::Cancelled(_))
    ));
    assert!(scene.get(second).is_open());
    assert_eq!(
        [SnapshotKind::Changes, SnapshotKind::Contents].map(|it| scene.snapshots(it)),
        [1, 1]
    );
}

#[test]
fn a_cancelled_backup_is_cleaned_up_even_if_its_node_is_lost() {
    let mut scene = Scene::new(FenceClass::GidToken);
    let task = scene.backup_task(Some(scene.world.volume()));
    let id = scene.start(task.clone());
    scene.world.refused(start_command(task, None, false));
    scene.world.done(command(OperationCommand::Cancel { id }));
    let first = scene.get(id).runner.unwrap();
    scene.world.lose(first);
    scene.settle();
    assert!(scene.get(id).runner.is_some_and(|node| node != first));
    scene.report(id, Report::CleanedUp);
    assert_eq!(
        (scene.get(id).runner, scene.get(id).needs_cleanup),
        (None, false)
    );
}

#[test]
fn disk_move_needs_an_unchanged_vm() {
    let mut scene = Scene::new(FenceClass::GidToken);
    let (vm, to) = (scene.vm, scene.add_volume("local"));
    let id = scene.start(Task::MoveDisks { vm, to });
    assert_eq!(scene.get(id).runner, Some(NodeId(3)));
    let stale = scene.get(id).files[0].path.clone();
    scene.checkpoint(id, 0, true);
    let change = SnapshotChange::Take {
        name: name("s"),
        keeps: SnapshotKind::Contents,
    };
    scene.world.done(Command::Snapshot { vm, change });
    scene.report(id, finish());
    assert!(scene.get(id).is_open() && scene.is_doomed(&stale));
    scene.complete(id);
    let moved = scene.world.vm(vm);
    assert_eq!(
        [moved.disks[0].volume, moved.snapshots[0].files[0].volume],
        [to, to]
    );
    assert!(scene.is_doomed("db.raw") && !scene.is_doomed(&moved.disks[0].path));
    // A tool without the log finds a disk's snapshot files by their names.
    let (file, disk) = (&moved.snapshots[0].files[0].path, &moved.disks[0].path);
    assert!(
        crate::replicated::rules::file_names::is_snapshot_file_of(file, disk),
        "{file} {disk}"
    );

    let back = scene.start(Task::MoveDisks {
        vm,
        to: scene.world.volume(),
    });
    scene.world.desire(vm, Desired::Running);
    scene.settle();
    assert!(matches!(scene.get(back).ending, Some(Ending::Failed(_))));
    assert_eq!(scene.world.vm(vm).disks[0].volume, to);
}

#[test]
fn disk_move_puts_only_the_original_disks_into_the_trash() {
    let mut scene = Scene::new(FenceClass::GidToken);
    scene.world.settings(|it| it.trash_retention_s = 60);
    let (vm, to) = (scene.vm, scene.add_volume("local"));
    let change = SnapshotChange::Take {
        name: name("s"),
        keeps: SnapshotKind::Contents,
    };
    scene.world.done(Command::Snapshot { vm, change });
    let snapshot = scene.world.vm(vm).snapshots[0].files[0].path.clone();
    let id = scene.start(Task::MoveDisks { vm, to });
    scene.complete(id);
    let trash = scene.world.state.trash().map(|(file, _)| &*file.path);
    assert_eq!(trash.collect::<Vec<_>>(), ["db.raw"]);
    assert!(scene.is_doomed(&snapshot));
}

#[test]
fn schedule_alerts_until_backup_succeeds() {
    let mut scene = Scene::new(FenceClass::GidToken);
    scene.world.now_ms = 100 * DAY_MS;
    let spec = ScheduleSpec {
        vms: BTreeSet::from([scene.vm]),
        tags: BTreeSet::new(),
        volume: scene.world.volume(),
        every_s: 86_400,
        offset_s: 7_200,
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
    let at = |scene: &mut Scene, day: u64, minute: u64| {
        scene.world.now_ms = day * DAY_MS + minute * 60_000;
        scene.settle();
        scene.world.state.open_operations().next().map(|it| it.id)
    };
    assert_eq!(at(&mut scene, 100, 119), None);
    let id = at(&mut scene, 100, 120).unwrap();
    scene.complete(id);
    assert_eq!(at(&mut scene, 101, 119), None);

    let fail = |scene: &mut Scene, id| {
        scene.report(
            id,
            Report::Fail(crate::replicated::state::operations::Failure::new(
                "E-STORAGE",
                "full",
            )),
        );
    };
    let id = at(&mut scene, 101, 120).unwrap();
    fail(&mut scene, id);
    assert_eq!(scene.alerts(), ["vm-backup-failed"]);
    assert_eq!(at(&mut scene, 101, 130), None);
    let id = at(&mut scene, 101, 136).unwrap();
    fail(&mut scene, id);
    let id = at(&mut scene, 101, 14 * 60).unwrap();
    assert_eq!(scene.alerts(), ["vm-backup-failed", "vm-backup-overdue"]);
    scene.complete(id);
    assert!(scene.alerts().is_empty());

    // A clock that was years ahead must not suspend the schedule.
    let id = at(&mut scene, 2_000, 120).unwrap();
    scene.complete(id);
    assert!(at(&mut scene, 102, 120).is_some());
}
