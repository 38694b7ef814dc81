//! Checks random logs against an independent oracle.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use proptest::strategy::ValueTree;

use crate::ids::{Incarnation, LogIndex, MigrationId, NodeId, Token, VmId};
use crate::replicated::command::{Command, ReleaseReason};
use crate::replicated::event::Why;
use crate::replicated::reply::Reply;
use crate::replicated::state::{
    ClusterState, Desired, Liveness, MigrationCause, MigrationState, NodeRole, OwnershipCause,
};
use crate::testing::{World, disk, facts, name, spec};

const NODES: u64 = 4;

const NODE_MIB: u64 = 256;

/// One random step: which command, and picks that choose its arguments among what there is.
type Step = (u8, u8, u8, u8);

fn pick<T: Copy>(items: impl Iterator<Item = T>, by: u8) -> Option<T> {
    let items: Vec<T> = items.collect();
    (!items.is_empty()).then(|| items[usize::from(by) % items.len()])
}

/// Builds a step's command, which is sometimes stale or invalid.
fn command(world: &World, (kind, a, b, c): Step) -> Command {
    let state = &world.state;
    // Mostly what can be done, sometimes what cannot.
    let vm = pick(
        state.vms.records().filter(|vm| {
            let record = &vm.ownership;
            match kind % 30 {
                _ if c % 8 == 0 => true,
                1..=4 => record.owner.is_none(),
                5..=7 => record.owner.is_some() && !record.activated,
                10..=12 => record.activated && state.open_migration(vm.id).is_none(),
                _ => true,
            }
        }),
        a,
    )
    .map_or(VmId(0), |vm| vm.id);
    let node = NodeId(u64::from(b) % (NODES + 1) + 1);
    let record = state.vms.get(&vm).map(|vm| vm.ownership.clone());
    let mut token = record.as_ref().map_or(Token(1), |record| record.token);
    if c % 11 == 0 {
        token = Token(token.0.saturating_sub(1));
    }
    let owner = record
        .as_ref()
        .and_then(|record| record.owner)
        .unwrap_or(node);
    let migration = pick(
        state
            .migrations
            .values()
            .filter(|migration| c % 5 == 0 || migration.is_open())
            .map(|migration| migration.id),
        a,
    )
    .unwrap_or(MigrationId(0));
    let incarnation = state
        .nodes
        .get(&node)
        .map_or(Incarnation(1), |node| node.incarnation);
    match kind % 30 {
        0 => Command::CreateVm {
            name: name(&format!("v{a}")),
            spec: spec(16 + u64::from(b % 8) * 16),
            disks: vec![disk(&format!("v{a}"))],
            desired: Desired::Running,
        },
        1..=4 => Command::StartVm {
            vm,
            node,
            expects: token,
            why: Why::default(),
        },
        5..=7 => Command::Activated {
            vm,
            node: owner,
            token,
        },
        8 => Command::Release {
            vm,
            node: owner,
            expects: token,
            reason: match c % 5 {
                0 => ReleaseReason::Stopped,
                1 => ReleaseReason::GuestShutDown,
                4 => ReleaseReason::StoppedUndrained,
                2 => ReleaseReason::MonitorEnded("x".into()),
                _ => ReleaseReason::StartFailed("x".into()),
            },
        },
        9 => Command::Rekey {
            vm,
            node: owner,
            expects: token,
            above: None,
            settle: c % 2 == 0,
            reason: "x".into(),
        },
        10..=12 => World::queue_command(vm, node, MigrationCause::Asked),
        13..=14 | 25..=26 => Command::StartMigration {
            migration,
            expects: state.migrations.get(&migration).map_or(token, |migration| {
                state
                    .vms
                    .get(&migration.vm)
                    .map_or(token, |vm| vm.ownership.token)
            }),
            ticket: "0f".repeat(32),
        },
        15..=16 => world.cutover_command(migration).map_or(
            Command::Cutover {
                migration,
                expects: token,
                claimed: Token(token.0 + 1),
                post_copy: false,
            },
            |command| match command {
                Command::Cutover {
                    expects, claimed, ..
                } if c % 7 == 0 => Command::Cutover {
                    migration,
                    expects,
                    claimed: Token(claimed.0 - 1),
                    post_copy: false,
                },
                command => command,
            },
        ),
        17 => Command::AbortMigration {
            migration,
            reason: "x".into(),
        },
        18 | 24 => Command::RenewMigrationToken {
            migration,
            burnt: match state
                .migrations
                .get(&migration)
                .map(|migration| &migration.state)
            {
                Some(MigrationState::Active { reserved, .. }) => *reserved,
                _ => token,
            },
        },
        19 => Command::SetDesired {
            vm,
            desired: if c % 6 == 0 {
                Desired::Stopped
            } else {
                Desired::Running
            },
            forced: c % 4 == 0,
            on: (c % 5 == 0).then_some(NodeId(1)),
        },
        20 => Command::NodeLost {
            node,
            incarnation,
            why: Why::rule("x"),
        },
        21 | 27..=28 => Command::RegisterNode {
            node,
            incarnation: if c % 3 == 0 {
                Incarnation(incarnation.0 + 1)
            } else {
                incarnation
            },
            replaces: if c % 11 == 0 {
                Incarnation(incarnation.0 + 7)
            } else {
                incarnation
            },
            address: "x:1".into(),
            facts: facts(NODE_MIB),
        },
        22 => match c % 8 {
            0 if a % 3 == 0 => Command::StartDrain {
                node,
                reason: String::new(),
                with_storage: false,
            },
            1 => Command::EndDrain { node },
            5 => Command::Absent {
                node,
                incarnation,
                duration_ms: 1_000,
            },
            2 => Command::Returned {
                node,
                incarnation,
                absence: state
                    .nodes
                    .get(&node)
                    .and_then(|known| known.absence)
                    .map_or(LogIndex(1), |absence| absence.since),
            },
            3 => Command::DrainTrouble {
                node,
                vm,
                reason: "x".into(),
                stuck: a % 2 == 0,
            },
            4 if a % 8 == 0 => Command::RemoveNode { node },
            6 => Command::StayAway {
                node,
                vm,
                reason: "no room".into(),
            },
            7 => Command::EndFailback { node },
            _ => Command::Uncordon {
                node,
                failback: a % 2 == 0,
            },
        },
        _ => Command::DeleteVm {
            vm,
            keep_disks: false,
        },
    }
}

/// The oracle: what has been granted and what has ended, as seen from outside.
#[derive(Default)]
struct Oracle {
    granted: BTreeSet<Token>,
    ended: BTreeMap<MigrationId, bool>,
}

impl Oracle {
    fn check(
        &mut self,
        before: &ClusterState,
        command: &Command,
        reply: &Reply,
        after: &ClusterState,
    ) {
        if matches!(reply, Reply::Rejected(_)) {
            let mut same = after.clone();
            same.applied = before.applied;
            same.answers = before.answers.clone();
            same.answer_order = before.answer_order.clone();
            same.asked_order = before.asked_order.clone();
            assert_eq!(&same, before, "a refused command changed something");
            return;
        }
        self.tokens(before, command, after);
        self.migrations(after);
        let room = |node: NodeId| {
            let most = after.nodes[&node].facts.memory_mib - after.settings.memory_reserve_mib;
            assert!(
                after.memory_committed_mib(node) <= most,
                "{node} is over its memory"
            );
        };
        match command {
            Command::StartVm { node, .. } => room(*node),
            Command::StartMigration { migration, .. }
                if after.migrations[migration].is_active() =>
            {
                room(after.migrations[migration].to);
            }
            _ => {}
        }
        for vm in after.vms.records() {
            if let Some(owner) = vm.ownership.owner {
                let node = after.nodes.get(&owner).expect("an owner is a node");
                assert!(
                    matches!(node.liveness, Liveness::Up) && node.role != NodeRole::Witness,
                    "{owner} is {:?} and owns {}",
                    node.liveness,
                    vm.id
                );
            }
        }
        let leases: Vec<_> = after.leases().collect();
        assert_eq!(
            leases.len(),
            after.vms.records().map(|vm| vm.disks.len()).sum::<usize>()
        );
        for lease in leases {
            let record = &after.vms[&lease.vm].ownership;
            assert_eq!((lease.holder, lease.token), (record.owner, record.token));
        }
    }

    fn tokens(&mut self, before: &ClusterState, command: &Command, after: &ClusterState) {
        let mut fresh = |token: Token| {
            assert!(self.granted.insert(token), "{token} was granted twice");
            assert!(token <= after.token_last);
        };
        let reserved = |state: &ClusterState, id: MigrationId| match state
            .migrations
            .get(&id)
            .map(|migration| &migration.state)
        {
            Some(MigrationState::Active { reserved, .. }) => Some(*reserved),
            _ => None,
        };
        for vm in after.vms.records() {
            let old = before.vms.get(&vm.id).map(|vm| &vm.ownership);
            let new = &vm.ownership;
            assert!(new.image <= new.token);
            if old.is_some_and(|old| old.token == new.token) {
                assert_eq!(
                    old.expect("known").owner,
                    new.owner,
                    "the owner moved without the token"
                );
                continue;
            }
            assert!(
                old.is_none_or(|old| old.token < new.token),
                "{} fell back",
                vm.id
            );
            match command {
                Command::Cutover { migration, .. } => {
                    assert_eq!(reserved(before, *migration), Some(new.token));
                    assert_eq!(new.image, new.token);
                }
                _ => fresh(new.token),
            }
            let expected = match command {
                Command::CreateVm { .. } => OwnershipCause::Created,
                Command::StartVm { .. } => OwnershipCause::Start,
                Command::Release { .. } => OwnershipCause::Release,
                Command::Cutover { .. } => OwnershipCause::Cutover,
                Command::Rekey { .. } => OwnershipCause::Rekey,
                Command::NodeLost { .. } => OwnershipCause::NodeLost,
                Command::RegisterNode { .. } => OwnershipCause::NodeRebooted,
                other => panic!("{other:?} changed an owner"),
            };
            assert_eq!(new.cause, expected);
            if expected == OwnershipCause::Rekey {
                assert_eq!(
                    old.map(|old| (old.owner, old.image)),
                    Some((new.owner, new.image))
                );
            } else {
                assert_eq!(new.image, new.token);
            }
        }
        for &id in after.migrations.keys() {
            if let Some(new) = reserved(after, id)
                && reserved(before, id) != Some(new)
            {
                fresh(new);
            }
        }
    }

    fn migrations(&mut self, after: &ClusterState) {
        let mut open = BTreeSet::new();
        for migration in after.migrations.values() {
            let through = match &migration.state {
                MigrationState::Queued => None,
                MigrationState::Active {
                    expects, reserved, ..
                } => {
                    let record = &after.vms[&migration.vm].ownership;
                    assert_eq!(*expects, record.token);
                    assert!(*reserved > record.token);
                    None
                }
                MigrationState::CutOver { .. } => Some(true),
                MigrationState::Aborted { .. } => Some(false),
            };
            match through {
                Some(through) => {
                    let known = *self.ended.entry(migration.id).or_insert(through);
                    assert_eq!(known, through, "{} ended twice", migration.id);
                }
                None => {
                    assert!(
                        !self.ended.contains_key(&migration.id),
                        "{} came back",
                        migration.id
                    );
                    assert!(
                        open.insert(migration.vm),
                        "two migrations of {}",
                        migration.vm
                    );
                    assert_eq!(
                        after.vms[&migration.vm].ownership.owner,
                        Some(migration.from)
                    );
                }
            }
        }
    }
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    prop::collection::vec(any::<Step>(), 1..200)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(256))]

    #[test]
    fn every_log_satisfies_the_oracle(steps in steps()) {
        let mut world = World::new(NODES, NODE_MIB);
        let mut books = Oracle::default();
        for step in steps {
            let command = command(&world, step);
            let before = world.state.clone();
            let reply = world.ask(command.clone());
            books.check(&before, &command, &reply, &world.state);
        }
    }

    #[test]
    fn repeated_request_is_idempotent(
        steps in steps(), again in any::<prop::sample::Index>(),
    ) {
        let mut world = World::new(NODES, NODE_MIB);
        for step in steps {
            let command = command(&world, step);
            world.ask(command);
        }
        let (_, envelope) = world.log[again.index(world.log.len())].clone();
        let answer = crate::text::all_worded(world.state.answers[&envelope.request].reply.clone());
        let before = world.state.clone();
        let next = LogIndex(before.applied.0 + 1);
        prop_assert_eq!(world.state.apply(next, &envelope), answer);
        world.state.applied = before.applied;
        prop_assert_eq!(world.state, before);
    }

    #[test]
    fn snapshot_plus_tail_equals_replay(
        steps in steps(), cut in any::<prop::sample::Index>(),
    ) {
        let mut world = World::new(NODES, NODE_MIB);
        for step in steps {
            let command = command(&world, step);
            world.ask(command);
        }
        let cut = cut.index(world.log.len());
        let mut replayed = ClusterState::default();
        for (number, (index, envelope)) in world.log.iter().enumerate() {
            if number == cut {
                let bytes = serde_json::to_vec(&replayed).expect("a snapshot");
                replayed = serde_json::from_slice(&bytes).expect("a snapshot");
            }
            let wire = serde_json::to_vec(envelope).expect("an entry");
            replayed.apply(*index, &serde_json::from_slice(&wire).expect("an entry"));
        }
        prop_assert_eq!(replayed, world.state);
    }
}

#[test]
fn the_random_logs_reach_every_end() {
    // A generator that never cuts over would let every property above pass in vain.
    let mut runner = proptest::test_runner::TestRunner::deterministic();
    let (mut cutovers, mut aborts, mut rekeys, mut losses, mut renewals) = (0, 0, 0, 0, 0);
    for _ in 0..200 {
        let steps = steps().new_tree(&mut runner).expect("steps").current();
        let mut world = World::new(NODES, NODE_MIB);
        for step in steps {
            let command = command(&world, step);
            let done = matches!(world.ask(command.clone()), Reply::Done { .. });
            match command {
                Command::Cutover { .. } if done => cutovers += 1,
                Command::AbortMigration { .. } if done => aborts += 1,
                Command::Rekey { .. } if done => rekeys += 1,
                Command::NodeLost { .. } if done => losses += 1,
                Command::RenewMigrationToken { .. } if done => renewals += 1,
                _ => {}
            }
        }
    }
    for (what, count) in [
        ("cutovers", cutovers),
        ("aborts", aborts),
        ("rekeys", rekeys),
        ("losses", losses),
        ("renewals", renewals),
    ] {
        assert!(count >= 20, "only {count} {what} in 200 logs");
    }
}
