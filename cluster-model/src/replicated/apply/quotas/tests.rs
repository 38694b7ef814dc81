//! Tests every way in which a tag's usage grows, and the changes that a quota must not block.

use super::*;
use crate::ids::{NodeId, OperationId, VmId};
use crate::replicated::command::operations::Report;
use crate::replicated::state::operations::{Ending, NewVm, Task};
use crate::replicated::state::{Desired, DiskSpec, SnapshotChange, SnapshotKind, VmChange, VmSpec};
use crate::testing::{World, disk, name, spec};

const MIB: u64 = 1 << 20;

/// Exactly one VM of [`team_spec`] with one disk.
const FULL: Quota = Quota {
    vcpus: Some(1),
    memory_mib: Some(64),
    storage_bytes: Some(MIB),
    priority_max: Some(500),
};

fn team_spec() -> VmSpec {
    VmSpec {
        tags: [name("shop")].into(),
        ..spec(64)
    }
}

fn set(quota: Quota) -> Command {
    Command::SetQuota {
        tag: name("shop"),
        quota: Some(quota),
    }
}

fn storage(bytes: u64) -> Quota {
    Quota {
        storage_bytes: Some(bytes),
        ..Quota::default()
    }
}

/// Returns a cluster in which the team's VM `web` runs on the first node.
fn scene(quota: Quota) -> (World, VmId) {
    let mut world = World::new(2, 1_024);
    let vm = world.running_with("web", team_spec(), NodeId(1));
    let token = world.token(vm);
    world.done(Command::DisksMade { vm, token });
    world.done(set(quota));
    (world, vm)
}

fn create(label: &str) -> Command {
    Command::CreateVm {
        name: name(label),
        spec: team_spec(),
        disks: vec![disk(label)],
        desired: Desired::Stopped,
    }
}

fn define(
    world: &World,
    vm: VmId,
    change: impl FnOnce(&mut VmSpec, &mut Vec<DiskSpec>),
) -> Command {
    let known = world.vm(vm);
    let (mut spec, mut disks) = (known.wanted().spec, vec![disk(known.name.as_str())]);
    change(&mut spec, &mut disks);
    Command::DefineVm {
        vm,
        expects: known.defined,
        name: known.name.clone(),
        spec,
        disks,
    }
}

fn prioritize(vm: VmId, priority: u16) -> Command {
    let change = VmChange {
        priority: Some(priority),
        ..VmChange::default()
    };
    Command::ChangeVm { vm, change }
}

fn snapshot(vm: VmId, change: SnapshotChange) -> Command {
    Command::Snapshot { vm, change }
}

fn operation(command: OperationCommand) -> Command {
    Command::Operation(Box::new(command))
}

fn start(task: Task) -> Command {
    operation(OperationCommand::Start {
        task: Box::new(task),
        client_key: None,
        resume: false,
    })
}

fn started(world: &mut World, task: Task) -> OperationId {
    world.done(start(task));
    OperationId(world.state.applied.0)
}

fn target(label: &str) -> NewVm {
    NewVm {
        name: name(label),
        spec: team_spec(),
        disks: vec![DiskSpec::new(name("shared"), String::new(), MIB)],
        desired: Desired::Stopped,
    }
}

fn used(world: &World) -> (u64, u64, u64) {
    let usage = &world.state.quota_usage()[&name("shop")];
    (usage.vcpus, usage.memory_mib, usage.storage_bytes / MIB)
}

/// Checks that a quota rejects the command, and that only the stored replies change. Returns the message.
#[track_caller]
fn exceeds(world: &mut World, command: Command) -> String {
    let before = world.state.clone();
    let rejection = world.refused(command);
    assert!(matches!(rejection, Rejection::Quota { .. }), "{rejection}");
    let expected = ClusterState {
        applied: world.state.applied,
        answers: world.state.answers.clone(),
        answer_order: world.state.answer_order.clone(),
        ..before
    };
    assert_eq!(world.state, expected);
    rejection.to_string()
}

#[test]
fn every_request_for_more_is_rejected_without_effect() {
    let (mut world, vm) = scene(FULL);
    let other = world.create_stopped("payroll", disk("payroll"));
    let (label, keeps) = (name("before"), SnapshotKind::Contents);
    let cases = [
        (create("new"), "1 vCPUs"),
        (define(&world, vm, |it, _| it.vcpus = 2), "1 vCPUs"),
        (
            define(&world, vm, |it, _| it.memory_mib = 96),
            "64 MiB of memory, with 64 in use, and this change adds 32",
        ),
        (
            define(&world, vm, |_, disks| disks.push(disk("data"))),
            "1 MiB of storage",
        ),
        (
            define(&world, other, |it, _| it.tags = team_spec().tags),
            "1 vCPUs",
        ),
        (prioritize(vm, 501), "up to 500, not 501"),
        (
            Command::GrowDisk {
                vm,
                disk: 0,
                size_bytes: 2 * MIB,
            },
            "1 MiB of storage",
        ),
        (
            snapshot(vm, SnapshotChange::Take { name: label, keeps }),
            "1 MiB of storage",
        ),
        (
            snapshot(vm, SnapshotChange::TakeTemporary { name: name("t") }),
            "1 MiB of storage",
        ),
        (
            start(Task::Clone {
                source: vm,
                target: target("new"),
            }),
            "1 vCPUs",
        ),
        (
            start(Task::ImportVm {
                target: target("new"),
            }),
            "1 vCPUs",
        ),
        (
            start(Task::Restore {
                backup: "web-1".into(),
                from: None,
                target: target("new"),
                options: Default::default(),
            }),
            "1 vCPUs",
        ),
        (
            start(Task::Apply {
                existing: None,
                target: target("new"),
                sizes: Vec::new(),
            }),
            "1 vCPUs",
        ),
    ];
    for (command, expected) in cases {
        let message = exceeds(&mut world, command);
        assert!(message.contains("tag shop"), "{message}");
        assert!(message.contains(expected), "{message}");
    }
    assert_eq!(used(&world), (1, 64, 1));
}

#[test]
fn a_team_above_its_quota_keeps_running_and_can_reduce() {
    let (mut world, vm) = scene(Quota {
        vcpus: Some(0),
        memory_mib: Some(0),
        storage_bytes: Some(0),
        priority_max: Some(0),
    });
    world.done(prioritize(vm, 400));
    exceeds(&mut world, prioritize(vm, 401));
    world.done(define(&world, vm, |it, _| it.memory_mib = 32));
    let (migration, _) = world.migrate(vm, NodeId(2));
    world.cutover(migration);
    world.activate(vm);
    world.lose(NodeId(2));
    world.start(vm, NodeId(1));
    world.activate(vm);

    let (to, full) = (Some(world.volume()), false);
    let id = started(&mut world, Task::Backup { vm, to, full });
    world.done(operation(OperationCommand::Prepare { id }));
    assert!(world.vm(vm).has_contents_kept());
    assert_eq!(used(&world), (1, 64, 1));
}

#[test]
fn one_high_priority_does_not_admit_another() {
    let (mut world, _) = scene(Quota {
        priority_max: Some(100),
        ..Quota::default()
    });
    exceeds(&mut world, create("new"));
}

#[test]
fn an_admitted_operation_reserves_its_vm_and_finishes() {
    let (mut world, _) = scene(storage(2 * MIB));
    let import = Task::ImportVm {
        target: target("copy"),
    };
    let id = started(&mut world, import);
    assert_eq!(used(&world), (2, 128, 2));
    exceeds(&mut world, create("new"));

    world.done(set(storage(0)));
    let (after, node) = (0, NodeId(1));
    world.done(operation(OperationCommand::Assign { id, after, node }));
    let uploaded = Report::Checkpoint {
        file: 0,
        offset: MIB,
        complete: true,
    };
    let finished = Report::Finish {
        summary: String::new(),
        replaces: None,
        content: None,
    };
    for report in [uploaded, finished] {
        world.done(operation(OperationCommand::Report {
            id,
            attempt: 1,
            report,
        }));
    }
    let ending = &world.state.operations.records[&id].ending;
    assert!(matches!(ending, Some(Ending::Succeeded(_))), "{ending:?}");
    assert_eq!(used(&world), (2, 128, 2));
}

#[test]
fn kept_files_and_the_trash_count_until_they_are_deleted() {
    let (mut world, _) = scene(storage(3 * MIB));
    world.settings(|it| it.trash_retention_s = 1_000);
    for (label, keep_disks) in [("kept", true), ("trashed", false)] {
        world.done(create(label));
        let vm = VmId(world.state.applied.0);
        let token = world.token(vm);
        world.done(Command::DisksMade { vm, token });
        world.done(Command::DeleteVm { vm, keep_disks });
    }
    let deletion = world.state.applied;
    assert_eq!(used(&world), (1, 64, 3));
    exceeds(&mut world, create("new"));

    world.done(set(FULL));
    let restore = TrashCommand::RestoreVm {
        deletion,
        name: name("trashed"),
    };
    exceeds(&mut world, Command::Trash(restore));
    world.done(Command::Trash(TrashCommand::Empty {
        volume: world.volume(),
        through: deletion,
        path: None,
    }));
    assert_eq!(used(&world), (1, 64, 2));
}

#[test]
fn quotas_are_validated_and_need_level_4() {
    let (mut world, _) = scene(FULL);
    world.refused(set(Quota::default()));
    world.refused(set(Quota {
        priority_max: Some(1_001),
        ..FULL
    }));
    let remove = Command::SetQuota {
        tag: name("shop"),
        quota: None,
    };
    assert_eq!(remove.level(), 4);
    world.done(remove.clone());
    world.refused(remove);
    world.done(create("new"));
}
