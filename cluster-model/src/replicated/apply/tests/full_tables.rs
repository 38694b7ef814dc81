//! Fills the cluster's tables to the limits in docs/reference/limits.md.

use crate::operations::{KeyCommand, Retention, ScheduleSpec, SnapshotScheduleSpec};
use crate::replicated::command::operations::OperationCommand;
use crate::replicated::state::{Quota, Team};
use crate::testing::{World, account, join, join_token, name, network};
use crate::{
    Command, ImageChange, MigrationCause, MigrationId, Name, NodeId, NodeRole, Rejection, Rule,
    SchedulingCommand,
};

#[track_caller]
fn assert_full(rejection: &Rejection, limit: u64) {
    let is_full = matches!(rejection, Rejection::TooLarge { max, .. } if *max == limit);
    assert!(is_full, "{rejection}");
}

/// Checks that a copy of `world` accepts exactly `limit` additions. They bypass the audit log, which is slow.
#[track_caller]
fn check(world: &World, limit: u64, add: impl Fn(Name) -> Command) {
    let mut world = world.clone();
    for number in 0..limit {
        let command = add(name(&format!("item{number}")));
        world.state.suppose(&command).unwrap();
    }
    assert_full(&world.refused(add(name("surplus"))), limit);
}

#[test]
fn definitions_reach_their_documented_limits() {
    let mut world = World::new(1, 1_024);
    let (vm, node) = (world.create("a", 64), NodeId(1));
    check(&world, 4_096, |name| Command::SetNetwork {
        name,
        network: Some(network(None)),
    });
    check(&world, 10_000, |name| Command::SetRule {
        name,
        rule: Some(Rule::PreferredOwners {
            vm,
            nodes: [node].into(),
        }),
    });
    check(&world, 1_000, |tag| Command::SetQuota {
        tag,
        quota: Some(Quota {
            vcpus: Some(1),
            ..Quota::default()
        }),
    });
    check(&world, 1_000, |tag| Command::SetTeam {
        tag,
        team: Some(Team::default()),
    });
    check(&world, 1_000, |name| Command::Image {
        name,
        change: ImageChange::Begin {
            volume: world.volume(),
            size_bytes: 1 << 20,
            through: node,
            kind: Default::default(),
        },
    });
    check(&world, 32, |key| {
        Command::Scheduling(SchedulingCommand::SetLabels {
            node,
            set: [(key.to_string(), "a".to_owned())].into(),
            remove: Default::default(),
        })
    });
}

#[test]
fn schedules_and_keys_reach_their_documented_limits() {
    let mut world = World::new(1, 1_024);
    let vm = world.create("a", 64);
    let operation = |command: OperationCommand| Command::Operation(Box::new(command));
    let retention = || Retention {
        last: 1,
        ..Retention::default()
    };
    check(&world, 100, |name| {
        let spec = Some(ScheduleSpec {
            vms: [vm].into(),
            tags: Default::default(),
            volume: world.volume(),
            every_s: 86_400,
            offset_s: 0,
            retention: retention(),
            verify_every_s: 0,
            options: Default::default(),
        });
        operation(OperationCommand::SetSchedule { name, spec })
    });
    check(&world, 100, |name| {
        let spec = Some(SnapshotScheduleSpec {
            vms: Default::default(),
            tags: [name.clone()].into(),
            every_s: 3_600,
            offset_s: 0,
            retention: retention(),
        });
        operation(OperationCommand::SetSnapshotSchedule { name, spec })
    });
    check(&world, 64, |id| {
        let (id, secret) = (id.to_string(), account("key"));
        operation(OperationCommand::BackupKey(KeyCommand::Add { id, secret }))
    });
}

#[test]
fn nodes_reach_their_documented_limit() {
    let mut world = World::new(1, 1_024);
    for number in 2..=1_000 {
        let label = format!("n{number}");
        for command in [join_token(&label, NodeRole::Learner), join(&label)] {
            world.state.suppose(&command).unwrap();
        }
    }
    world.done(join_token("surplus", NodeRole::Learner));
    assert_full(&world.refused(join("surplus")), 1_000);
}

#[test]
fn open_migrations_reach_their_documented_limit() {
    let mut world = World::new(2, 4_096);
    let [first, last, surplus] = ["a", "b", "c"].map(|label| world.running(label, 64, NodeId(1)));
    let first = world.queue(first, NodeId(2), MigrationCause::Asked);
    // Copies stand for the migrations of other VMs, which would take long to create.
    for number in 2..10_000 {
        let mut copy = world.state.migrations[&first].clone();
        copy.id = MigrationId(1_000_000 + number);
        world.state.migrations.insert(copy.id, copy);
    }
    let queue = |vm| World::queue_command(vm, NodeId(2), MigrationCause::Asked);
    world.state.suppose(&queue(last)).unwrap();
    assert_full(&world.state.suppose(&queue(surplus)).unwrap_err(), 10_000);
}
