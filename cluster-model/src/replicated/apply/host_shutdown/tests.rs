//! Tests what a learner can and cannot do through the steps of a host shutdown.

use super::*;
use crate::ids::Incarnation;
use crate::replicated::command::{ReleaseReason, SchedulingCommand};
use crate::replicated::rejection::Rejection;
use crate::replicated::state::{Liveness, NodeRole};
use crate::testing::{World, name, pc, qemu};

const VOTER: NodeId = NodeId(1);

/// A voter, and a learner that runs a VM.
fn scene() -> (World, NodeId, VmId) {
    let mut world = World::new(1, 1_024);
    let learner = world.let_in("l1", NodeRole::Learner);
    world.register(learner, Incarnation(1), 1_024);
    let vm = world.running("a", 64, learner);
    (world, learner, vm)
}

fn step(node: NodeId, step: HostStep) -> Command {
    Command::Scheduling(SchedulingCommand::HostShutdown { node, step })
}

fn release(world: &mut World, node: NodeId, vm: VmId) {
    world.done(Command::Release {
        vm,
        node,
        expects: world.token(vm),
        reason: ReleaseReason::Stopped,
    });
}

/// Like [`scene`], after the learner has stopped its VM.
fn stopped() -> (World, NodeId, VmId) {
    let (mut world, learner, vm) = scene();
    world.done(step(learner, HostStep::Stop { vm }));
    assert_eq!(world.vm(vm).desired, Desired::Stopped);
    release(&mut world, learner, vm);
    (world, learner, vm)
}

fn can_start(world: &mut World, node: NodeId, vm: VmId) -> bool {
    world.done(step(node, HostStep::Start { vm }));
    world.vm(vm).desired == Desired::Running
}

fn drain(node: NodeId) -> Command {
    Command::StartDrain {
        node,
        reason: String::new(),
        with_storage: false,
    }
}

fn export(vm: VmId, ends: bool) -> Command {
    Command::ExportDisks { vm, on: None, ends }
}

fn operation(task: Task) -> Command {
    Command::Operation(Box::new(OperationCommand::Start {
        task: Box::new(task),
        client_key: None,
        resume: false,
    }))
}

#[test]
fn steps_need_level_4() {
    let (mut world, learner, _) = scene();
    world.state.level = 3;
    assert_eq!(
        world.state.may_write(&step(learner, HostStep::Drain)),
        Err(Rejection::TooNew { needs: 4, level: 3 })
    );
}

#[test]
fn node_starts_the_vm_that_it_stopped_once() {
    let (mut world, learner, vm) = stopped();
    assert!(!can_start(&mut world, VOTER, vm));
    assert!(can_start(&mut world, learner, vm));
    assert_eq!(world.vm(vm).home, Some(learner));
    let scheduling = &world.state.scheduling;
    assert!(scheduling.stopped_by.is_empty() && !scheduling.requested.contains(&vm));
}

#[test]
fn drained_node_lets_the_cluster_place_its_vm() {
    let (mut world, learner, vm) = stopped();
    world.done(drain(learner));
    assert!(can_start(&mut world, learner, vm));
    assert_eq!(world.vm(vm).home, None);
}

#[test]
fn node_stops_only_its_own_vms() {
    let (mut world, learner, _) = scene();
    let (other, unplaced) = (world.running("b", 64, VOTER), world.create("c", 64));
    for vm in [other, unplaced] {
        world.done(step(learner, HostStep::Stop { vm }));
        assert_eq!(world.vm(vm).desired, Desired::Running);
    }
    assert!(world.state.scheduling.stopped_by.is_empty());
}

#[test]
fn node_cannot_claim_a_users_stop() {
    for is_operation in [false, true] {
        let mut world = World::with_qemus(&[Some(qemu(10))]);
        let vm = world.running_with("a", pc(|_| {}), VOTER);
        world.done(if is_operation {
            operation(Task::Shutdown {
                vm,
                timeout_s: 60,
                force: false,
            })
        } else {
            desire(vm, Desired::Stopped, None)
        });
        world.done(step(VOTER, HostStep::Stop { vm }));
        assert!(!can_start(&mut world, VOTER, vm), "{is_operation}");
    }
}

#[test]
fn node_cannot_boot_an_exported_vm() {
    let (mut world, learner, vm) = stopped();
    world.done(export(vm, false));
    world.start(vm, learner);
    world.done(step(learner, HostStep::Stop { vm }));
    release(&mut world, learner, vm);
    assert!(!can_start(&mut world, learner, vm));
}

#[test]
fn other_changes_end_the_right_to_start() {
    let changes: [fn(&mut World, VmId); 7] = [
        |world, vm| world.desire(vm, Desired::Stopped),
        |world, vm| world.desire(vm, Desired::Running),
        |world, vm| {
            world.done(Command::StopVm { vm, timeout_s: 60 });
        },
        |world, vm| {
            world.done(export(vm, false));
        },
        |world, vm| {
            world.done(Command::DeleteVm {
                vm,
                keep_disks: false,
            });
        },
        |world, vm| {
            let node = world.state.scheduling.stopped_by[&vm];
            world.done(Command::RemoveNode { node });
        },
        |world, _| world.recover(),
    ];
    for (at, change) in changes.into_iter().enumerate() {
        let (mut world, _, vm) = stopped();
        change(&mut world, vm);
        assert!(world.state.scheduling.stopped_by.is_empty(), "change {at}");
    }
}

#[test]
fn moves_and_reverts_override_a_stop_but_backups_do_not() {
    let (world, _, vm) = scene();
    let snapshot = |change| Command::Snapshot { vm, change };
    let to = world.volume();
    let to_remote = RemoteCommand::Export {
        vm,
        target: Default::default(),
        options: Default::default(),
        cause: crate::MigrationCause::Asked,
    };
    let revert = SnapshotChange::Revert {
        snapshot: crate::ids::SnapshotId(1),
    };
    for command in [
        operation(Task::MoveDisks { vm, to }),
        to_remote.into(),
        snapshot(revert),
    ] {
        assert_eq!(overridden_vm(&command), Some(vm), "{command:?}");
    }
    let backup = Task::Backup {
        vm,
        to: Some(to),
        full: false,
    };
    for command in [
        operation(backup),
        snapshot(SnapshotChange::TakeTemporary { name: name("s") }),
        export(vm, true),
    ] {
        assert_eq!(overridden_vm(&command), None, "{command:?}");
    }
}

#[test]
fn node_cannot_lift_a_hold() {
    let (mut world, learner, vm) = stopped();
    world.state.vms.get_mut(&vm).unwrap().held = Some("held".into());
    assert!(!can_start(&mut world, learner, vm));
    assert!(world.vm(vm).held.is_some());
}

#[test]
fn node_ends_its_own_drain_but_not_its_quarantine() {
    let (mut world, learner, _) = scene();
    world.done(step(learner, HostStep::Drain));
    assert_eq!(world.state.nodes[&learner].duty, MaintenanceState::Draining);
    world.state.nodes.get_mut(&learner).unwrap().liveness = Liveness::Quarantined;
    world.done(step(learner, HostStep::Uncordon));
    let node = &world.state.nodes[&learner];
    assert_eq!(
        (node.duty, node.liveness),
        (MaintenanceState::Active, Liveness::Quarantined)
    );
    assert!(world.state.failbacks.contains_key(&learner));
}

#[test]
fn node_cannot_end_an_administrators_drain() {
    for (node_is_first, has_ended) in [(false, false), (false, true), (true, false), (true, true)] {
        let (mut world, learner, _) = stopped();
        if node_is_first {
            world.done(step(learner, HostStep::Drain));
        }
        world.done(drain(learner));
        if has_ended {
            world.done(Command::EndDrain { node: learner });
        }
        let before = world.state.drains.clone();
        world.done(step(learner, HostStep::Drain));
        world.done(step(learner, HostStep::Uncordon));
        assert_eq!(world.state.drains, before);
        assert_ne!(world.state.nodes[&learner].duty, MaintenanceState::Active);
    }
}

#[test]
fn a_learner_cannot_end_its_cordon() {
    let (mut world, learner, vm) = stopped();
    world.done(Command::Scheduling(SchedulingCommand::Cordon {
        node: learner,
    }));
    assert!(can_start(&mut world, learner, vm));
    world.done(step(learner, HostStep::Drain));
    world.done(step(learner, HostStep::Uncordon));
    assert!(!world.state.accepts_vms(&world.state.nodes[&learner]));
    assert!(world.state.failbacks.is_empty());
}
