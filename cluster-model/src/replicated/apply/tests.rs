//! Random logs against an oracle that keeps its own books, and the rules that deserve a name.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use proptest::strategy::ValueTree;

use crate::ids::{Incarnation, LogIndex, MigrationId, NodeId, RequestId, Token, VmId};
use crate::replicated::command::{Command, Envelope, ReleaseReason};
use crate::replicated::event::{Object, Severity, Why};
use crate::replicated::rejection::Rejection;
use crate::replicated::reply::{Outcome, Reply};
use crate::replicated::settings::Settings;
use crate::replicated::state::{
    ClusterState, Desired, DiskSpec, FenceClass, Liveness, MigrationCause, MigrationState, NicSpec,
    NodeRole, OnIsolation, OwnershipCause, VmSpec,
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

/// The command that a step means in this state; sometimes a stale or senseless one, as in life.
fn command(world: &World, (kind, a, b, c): Step) -> Command {
    let state = &world.state;
    // Mostly what can be done, sometimes what cannot.
    let vm = pick(
        state.vms.values().filter(|vm| {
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
struct Books {
    granted: BTreeSet<Token>,
    ended: BTreeMap<MigrationId, bool>,
}

impl Books {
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
        for vm in after.vms.values() {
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
            after.vms.values().map(|vm| vm.disks.len()).sum::<usize>()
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
        for vm in after.vms.values() {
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
    fn every_log_keeps_the_books_of_the_oracle(steps in steps()) {
        let mut world = World::new(NODES, NODE_MIB);
        let mut books = Books::default();
        for step in steps {
            let command = command(&world, step);
            let before = world.state.clone();
            let reply = world.ask(command.clone());
            books.check(&before, &command, &reply, &world.state);
        }
    }

    #[test]
    fn a_request_repeated_later_is_answered_as_before_and_changes_nothing(
        steps in steps(), again in any::<prop::sample::Index>(),
    ) {
        let mut world = World::new(NODES, NODE_MIB);
        for step in steps {
            let command = command(&world, step);
            world.ask(command);
        }
        let (_, envelope) = world.log[again.index(world.log.len())].clone();
        let answer = super::all_worded(world.state.answers[&envelope.request].reply.clone());
        let before = world.state.clone();
        let next = LogIndex(before.applied.0 + 1);
        prop_assert_eq!(world.state.apply(next, &envelope), answer);
        world.state.applied = before.applied;
        prop_assert_eq!(world.state, before);
    }

    #[test]
    fn a_snapshot_and_the_tail_give_what_the_whole_log_gives(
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

#[test]
fn a_migration_under_way_takes_another_limit_and_one_that_has_ended_takes_none() {
    let mut world = World::new(2, 1_024);
    let vm = world.running("a", 64, NodeId(1));
    let (migration, _) = world.migrate(vm, NodeId(2));
    let limit = |bandwidth_max_bytes_s| Command::LimitMigration {
        migration,
        bandwidth_max_bytes_s,
    };
    world.done(limit(5 << 20));
    let known = &world.state.migrations[&migration];
    assert_eq!(world.state.bandwidth_of(known), 5 << 20);
    world.abort(migration);
    assert!(matches!(
        world.refused(limit(0)),
        Rejection::MigrationState { .. }
    ));
}

#[test]
fn cutover_and_abort_race_and_the_first_wins() {
    let mut world = World::new(2, 1_024);
    let vm = world.running("a", 64, NodeId(1));
    let (first, _) = world.migrate(vm, NodeId(2));
    let cutover = world.cutover_command(first).expect("under way");
    let mut aborted = world.clone();
    aborted.abort(first);
    assert!(matches!(
        aborted.refused(cutover.clone()),
        Rejection::MigrationState { .. }
    ));
    assert_eq!(aborted.vm(vm).ownership.owner, Some(NodeId(1)));
    world.done(cutover.clone());
    let late = Command::AbortMigration {
        migration: first,
        reason: "late".into(),
    };
    assert!(matches!(
        world.refused(late),
        Rejection::MigrationState { .. }
    ));
    assert_eq!(world.vm(vm).ownership.owner, Some(NodeId(2)));
    // Proposed again because the answer was lost: the same answer, and nothing more.
    let token = world.token(vm);
    world.done(cutover);
    assert_eq!(world.token(vm), token);
}

#[test]
fn a_rekey_of_the_source_lifts_the_reserved_token_above_it() {
    let mut world = World::new(2, 1_024);
    let vm = world.running("a", 64, NodeId(1));
    let (migration, reserved) = world.migrate(vm, NodeId(2));
    let rekeyed = world.rekey(vm, false);
    assert!(rekeyed > reserved);
    let stale = Command::Cutover {
        migration,
        expects: rekeyed,
        claimed: reserved,
        post_copy: false,
    };
    assert!(matches!(
        world.refused(stale),
        Rejection::MigrationState { .. }
    ));
    world.cutover(migration);
    assert!(world.token(vm) > rekeyed);
}

#[test]
fn a_registration_of_an_earlier_life_that_comes_late_changes_nothing() {
    let mut world = World::new(2, 1_024);
    let (first, second, third) = (Incarnation(1), Incarnation(2), Incarnation(3));
    let late = Command::RegisterNode {
        node: NodeId(2),
        incarnation: second,
        replaces: first,
        address: "127.0.0.1:1".into(),
        facts: facts(1_024),
    };
    // The second life asked, and died before its question arrived.
    world.register(NodeId(2), third, 1_024);
    let vm = world.running("vm-a", 64, NodeId(2));
    let refused = world.refused(late);
    assert_eq!(refused, Rejection::OtherIncarnation { node: NodeId(2) });
    assert_eq!(world.state.nodes[&NodeId(2)].incarnation, third);
    assert_eq!(world.state.vms[&vm].ownership.owner, Some(NodeId(2)));
}

#[test]
fn a_host_that_rebooted_keeps_no_machine_and_why_is_told_of_each() {
    let mut world = World::new(2, 1_024);
    let (vm, other) = (
        world.running("a", 64, NodeId(2)),
        world.running("b", 64, NodeId(1)),
    );
    let token = world.vm(vm).ownership.token;
    let life = world.state.nodes[&NodeId(2)].incarnation;
    world.register(NodeId(2), Incarnation(life.0 + 1), 1_024);
    let record = &world.vm(vm).ownership;
    assert_eq!((record.owner, record.settle), (None, true));
    assert!(record.token > token);
    let told = |vm: VmId| {
        let events = world.state.events.iter();
        let mut of_it = events
            .filter(|event| event.kind == "node.up" && event.objects.contains(&Object::Vm(vm)));
        of_it.next_back().cloned()
    };
    let event = told(vm).expect("an event that names the machine");
    assert_eq!(event.severity, Severity::Error);
    assert!(
        crate::worded(&event.detail).ends_with("that stopped 1 VM"),
        "{event:?}"
    );
    let why = event.why.as_ref();
    assert!(why.is_some_and(|why| !why.rule.is_empty()));
    assert_eq!(told(other), None);
}

#[test]
fn a_lost_node_keeps_no_machine_and_what_it_ran_settles_first() {
    let mut world = World::new(3, 1_024);
    let vm = world.running("a", 64, NodeId(1));
    let incoming = world.running("b", 64, NodeId(2));
    let (migration, _) = world.migrate(incoming, NodeId(1));
    world.lose(NodeId(1));
    let record = &world.vm(vm).ownership;
    assert_eq!((record.owner, record.settle), (None, true));
    assert!(matches!(
        world.state.migrations[&migration].state,
        MigrationState::Aborted { .. }
    ));
    assert_eq!(world.vm(incoming).ownership.owner, Some(NodeId(2)));
    let late = Command::Cutover {
        migration,
        expects: Token(1),
        claimed: Token(2),
        post_copy: false,
    };
    world.refused(late);
}

#[test]
fn a_forced_stop_may_leave_writes_behind_so_the_next_start_settles() {
    for (forced, reason) in [
        (false, ReleaseReason::Stopped),
        (true, ReleaseReason::StoppedUndrained),
    ] {
        let mut world = World::new(3, 1_024);
        let vm = world.running("a", 64, NodeId(1));
        world.done(Command::SetDesired {
            vm,
            desired: Desired::Stopped,
            forced,
            on: None,
        });
        world.done(Command::Release {
            vm,
            node: NodeId(1),
            expects: world.token(vm),
            reason,
        });
        assert_eq!(world.vm(vm).ownership.settle, forced);
        world.desire(vm, Desired::Running);
        assert!(!world.vm(vm).stop_forced, "a start forgets it");
    }
}

#[test]
fn a_machine_without_a_fence_is_held_after_a_loss_until_a_person_starts_it() {
    for (fence, failover, held) in [
        (FenceClass::GidToken, true, false),
        (FenceClass::GidToken, false, true),
        (FenceClass::None, true, true),
    ] {
        let mut world = World::with_fence(3, 1_024, fence);
        let mut asked = spec(64);
        asked.failover = failover;
        let vm = world.create_with("a", asked);
        world.start(vm, NodeId(1));
        world.activate(vm);
        world.lose(NodeId(1));
        assert_eq!(world.vm(vm).held.is_some(), held, "{fence:?} {failover}");
        let start = Command::StartVm {
            vm,
            node: NodeId(2),
            expects: world.token(vm),
            why: Why::default(),
        };
        if held {
            assert!(matches!(
                world.refused(start.clone()),
                Rejection::Held { .. }
            ));
            world.desire(vm, Desired::Running);
        }
        world.done(start);
        assert!(world.vm(vm).ownership.settle);
    }
}

#[test]
fn a_machine_that_no_monitor_could_be_is_refused_and_leaves_nothing() {
    let fenced = FenceClass::GidToken;
    let plain = FenceClass::None;
    type Spoil = fn(&mut VmSpec, &mut Vec<DiskSpec>);
    let table: &[(FenceClass, Spoil, &str)] = &[
        (fenced, |spec, _| spec.vcpus = 64, "vcpus"),
        (fenced, |spec, _| spec.memory_mib = 2 << 20, "memory_mib"),
        (
            fenced,
            |_, disks| disks[0].size_bytes = 64 << 10,
            "disks[0]",
        ),
        (fenced, |_, disks| disks[0].path = "../x".into(), "disks[0]"),
        (fenced, |_, disks| disks.push(disks[0].clone()), "disks[1]"),
        (fenced, |spec, _| spec.nics = vec![nic(); 9], "disks"),
        (
            fenced,
            |spec, _| {
                spec.nics = vec![NicSpec {
                    mac: "53:54:00:12:34:56".into(),
                    ..nic()
                }];
            },
            "nics[0]",
        ),
        // Until the storage fences it, it would run for ever.
        (
            plain,
            |spec, _| spec.on_isolation = OnIsolation::RunUntilFenced,
            "on_isolation",
        ),
    ];
    for (fence, spoil, named) in table {
        let mut world = World::with_fence(2, 1_024, *fence);
        let mut asked = spec(64);
        asked.nics = vec![nic()];
        let create = |spec, disks| Command::CreateVm {
            name: name("a"),
            spec,
            disks,
            desired: Desired::Running,
        };
        let (mut wrong, mut disks) = (asked.clone(), vec![disk("a")]);
        spoil(&mut wrong, &mut disks);
        let refused = world.refused(create(wrong, disks));
        assert!(
            matches!(&refused, Rejection::BadSpec { field, .. } if field == named),
            "{named}: {refused}"
        );
        assert!(world.state.vms.is_empty());
        world.done(create(asked, vec![disk("a")]));
    }
}

fn nic() -> NicSpec {
    NicSpec {
        bridge: "br0".into(),
        mac: "52:54:00:12:34:56".into(),
        model: Default::default(),
        slot: None,
        vlan: None,
        mtu: None,
        link_down: false,
    }
}

#[test]
fn a_machine_that_cannot_live_is_held() {
    let mut world = World::new(2, 1_024);
    let vm = world.create("a", 64);
    for round in 1..=3 {
        let token = world.start(vm, NodeId(1));
        world.activate(vm);
        world.done(Command::Release {
            vm,
            node: NodeId(1),
            expects: token,
            reason: ReleaseReason::MonitorEnded("x".repeat(10_000)),
        });
        assert_eq!(world.vm(vm).held.is_some(), round == 3);
    }
    assert!(
        world
            .state
            .events
            .iter()
            .all(|event| event.detail.len() <= super::DETAIL_BYTES_MAX)
    );
}

#[test]
fn a_drain_that_ended_with_machines_left_can_be_tried_again() {
    let mut world = World::new(2, 1_024);
    let vm = world.running("a", 64, NodeId(1));
    let start = Command::StartDrain {
        node: NodeId(1),
        reason: String::new(),
        with_storage: false,
    };
    world.done(start.clone());
    world.refused(start.clone());
    world.done(Command::DrainTrouble {
        node: NodeId(1),
        vm,
        reason: "x".into(),
        stuck: true,
    });
    world.done(Command::EndDrain { node: NodeId(1) });
    world.done(start);
    assert!(world.state.drains[&NodeId(1)].stuck.is_empty());
}

#[test]
fn the_last_tokens_are_announced_and_then_refused() {
    let mut world = World::new(2, 1_024);
    world.state.token_last = Token(super::TOKENS_WARN_AT - 1);
    let vm = world.create("a", 64);
    let warned = |world: &World| {
        world
            .state
            .events
            .iter()
            .filter(|event| event.kind == "cluster.tokens-low")
            .count()
    };
    assert_eq!(warned(&world), 1);
    world.start(vm, NodeId(1));
    assert_eq!(warned(&world), 1);
    world.state.token_last = Token(Token::LIMIT - 2);
    let rekey = Command::Rekey {
        vm,
        node: NodeId(1),
        expects: world.token(vm),
        above: None,
        settle: false,
        reason: String::new(),
    };
    assert_eq!(world.refused(rekey), Rejection::TokensUsedUp);
    let lost = Command::NodeLost {
        node: NodeId(1),
        incarnation: Incarnation(1),
        why: Why::default(),
    };
    // One token is left, and one machine is lost.
    world.done(lost);
    assert_eq!(world.token(vm), Token(Token::LIMIT - 1));
}

#[test]
fn the_oldest_answers_are_forgotten_in_the_order_of_their_entries() {
    let mut world = World::new(1, 64);
    for _ in 0..crate::replicated::state::REQUESTS_MAX + 10 {
        world.ask(Command::DeleteVm {
            vm: VmId(1),
            keep_disks: false,
        });
    }
    assert_eq!(
        world.state.answers.len(),
        crate::replicated::state::REQUESTS_MAX
    );
    assert_eq!(
        world.state.answer_order.len(),
        crate::replicated::state::REQUESTS_MAX
    );
    assert!(!world.state.answers.contains_key(&RequestId("r1".into())));
}

#[test]
fn a_text_is_cut_at_a_character() {
    assert_eq!(super::clip("aä".into(), 2), "a");
    assert_eq!(super::clip("aä".into(), 3), "aä");
}

#[test]
fn a_volumes_certificate_authority_is_recorded_and_bounded() {
    let mut world = World::new(1, 1024);
    let add = |authority: String| Command::AddVolume {
        name: name("secure"),
        url: "nfs://10.0.0.9/secure?tls=require".into(),
        uuid: "uuid-secure".into(),
        fence: FenceClass::GidToken,
        settle_ms: 100,
        size_bytes: 1 << 30,
        nodes: BTreeSet::new(),
        tls_ca: Some(authority),
    };
    let refused = world.refused(add("x".repeat((16 << 10) + 1)));
    assert!(matches!(refused, Rejection::TooLarge { .. }), "{refused}");
    world.done(add("x".repeat(16 << 10)));
    let volume = world.state.volume_named(&name("secure")).unwrap();
    assert_eq!(volume.tls_ca.as_ref().map(String::len), Some(16 << 10));
    // What an earlier version recorded says nothing of it.
    let mut old = serde_json::to_value(volume).unwrap();
    old.as_object_mut().unwrap().remove("tls_ca");
    let read: crate::replicated::state::Volume = serde_json::from_value(old).unwrap();
    assert_eq!(read.tls_ca, None);
}

#[test]
fn an_id_that_was_used_is_answered_the_same_to_the_same_and_refused_to_all_else() {
    let mut world = World::new(1, 64);
    let asked = |world: &World, actor: &str, content, command| Envelope {
        request: RequestId("api/1".into()),
        actor: actor.into(),
        asked: Some(crate::access::Asked {
            content,
            ..Default::default()
        }),
        ..world.envelope(command)
    };
    let create = |label: &str| Command::CreateVm {
        name: name(label),
        spec: spec(16),
        disks: vec![disk(label)],
        desired: Desired::Stopped,
    };
    let ask = |world: &mut World, actor: &str, content, label: &str| {
        let envelope = asked(world, actor, content, create(label));
        let next = LogIndex(world.state.applied.0 + 1);
        world.apply_at(next, envelope)
    };
    let first = ask(&mut world, "ann", 7, "a");
    assert!(matches!(first, Reply::Done { .. }));
    assert_eq!(ask(&mut world, "ann", 7, "a"), first);
    for (actor, content) in [("ann", 8), ("bob", 7)] {
        let refused = ask(&mut world, actor, content, "b");
        assert!(
            matches!(refused, Reply::Rejected(Rejection::RequestTaken { .. })),
            "{refused:?}"
        );
    }
    assert_eq!(world.state.vms.len(), 1);
    // What nodes ask for by themselves does not push it out.
    for _ in 0..crate::replicated::state::REQUESTS_MAX + 10 {
        world.ask(Command::EndDrain { node: NodeId(1) });
    }
    assert_eq!(ask(&mut world, "ann", 7, "a"), first);
}

#[test]
fn a_directory_of_a_host_that_was_let_in_anew_is_attached_again_with_its_disks() {
    let mut world = World::new(3, 4_096);
    let local = |node| Command::AddVolume {
        name: name("local"),
        url: "dir:/disks".into(),
        uuid: "l".into(),
        fence: FenceClass::Time,
        settle_ms: 0,
        size_bytes: 1 << 40,
        nodes: BTreeSet::from([node]),
        tls_ca: None,
    };
    let Outcome::Volume(volume) = world.done(local(NodeId(3))) else {
        panic!("a volume");
    };
    let again = local(NodeId(2));
    assert!(matches!(world.ask(again.clone()), Reply::Rejected(_)));
    world.state.nodes.remove(&NodeId(3));
    assert_eq!(world.done(again), Outcome::Volume(volume));
    assert_eq!(
        world.state.volumes[&volume].nodes,
        BTreeSet::from([NodeId(2)])
    );
}

#[test]
fn backups_go_to_a_volume_that_is_there_and_to_none_when_it_is_removed() {
    let mut world = World::new(1, 1_024);
    let volume = world.volume();
    let to = |volume: &str| Command::SetSettings {
        settings: Settings {
            backup_volume: volume.into(),
            ..Settings::default()
        },
    };
    assert!(matches!(
        world.refused(to("other")),
        Rejection::Unknown { .. }
    ));
    assert!(matches!(
        world.refused(to("no name")),
        Rejection::BadSettings(_)
    ));
    let name = world.state.volumes[&volume].name.to_string();
    world.done(to(&name));
    world.done(Command::RemoveVolume { volume });
    assert_eq!(world.state.settings, Settings::default());
    let told = world.state.events.back().expect("an event");
    assert!(
        crate::worded(&told.detail).contains("no longer written to it"),
        "{told:?}"
    );
}
