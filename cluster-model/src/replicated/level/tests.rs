//! Checks that released formats stay readable, and that nothing is written below its level.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::*;
use crate::access::every_command;
use crate::feature_levels::STORED_FACTS;
use crate::ids::{NodeId, VmId};
use crate::replicated::command::operations::OperationCommand;
use crate::replicated::reply::Outcome;
use crate::replicated::state::Desired;
use crate::replicated::state::operations::{NewVm, Task};
use crate::testing::{World, name, pc};

/// The output of each frozen level, oldest first.
const GOLDEN: [&str; 5] = [
    include_str!("../../../tests/levels/1.json"),
    include_str!("../../../tests/levels/2.json"),
    include_str!("../../../tests/levels/3.json"),
    include_str!("../../../tests/levels/4.json"),
    include_str!("../../../tests/levels/5.json"),
];

/// Serializes every command, the facts of every kind of message, and a sample state.
fn written() -> Value {
    let mut world = World::new(3, 1_024);
    let vm = world.running("a", 64, NodeId(1));
    let commands = every_command(NodeId(2), vm, crate::ids::MigrationId(9));
    let messages = crate::text::catalog::all().into_iter();
    let messages = BTreeMap::from_iter(messages.map(|(kind, facts, _)| (kind, facts)));
    json!({ "commands": commands, "messages": messages, "state": world.state })
}

fn names(commands: &Value) -> BTreeSet<String> {
    let commands = commands.as_array().into_iter().flatten();
    let names = commands.filter_map(|command| match command {
        Value::Object(fields) => fields.keys().next().cloned(),
        Value::String(name) => Some(name.clone()),
        _ => None,
    });
    names.collect()
}

#[test]
#[ignore = "writes down the newest level, once, before it is released: docs/development/levels.md"]
fn golden() {
    // The model may not print, so the panic carries the output.
    panic!("{}", written());
}

#[test]
fn frozen_levels_round_trip_unchanged() {
    let open = LEVELS.newest as usize - GOLDEN.len();
    assert!(open <= 1, "every level except the open one needs a file");
    for (level, text) in (FIRST..).zip(GOLDEN) {
        let golden: Value = serde_json::from_str(text).unwrap();
        for command in golden["commands"].as_array().unwrap() {
            let read: Command = crate::json::decode_value(command)
                .unwrap_or_else(|error| panic!("level {level}, {command}: {error}"));
            assert!(read.level() <= level, "{command}");
            // The output must match that of a node at this level.
            assert_eq!(
                serde_json::to_value(&read).unwrap(),
                *command,
                "level {level}"
            );
        }
        let state: ClusterState = crate::json::decode_value(&golden["state"]).unwrap();
        assert_eq!(
            serde_json::to_value(&state).unwrap(),
            golden["state"],
            "level {level}"
        );
        let known = names(&golden["commands"]);
        for command in written()["commands"].as_array().unwrap() {
            let read: Command = crate::json::decode_value(command).unwrap();
            let new = names(&json!([command])).is_subset(&known);
            assert!(
                new || read.level() > level,
                "{command} came after level {level}"
            );
        }
    }
}

#[test]
fn frozen_messages_keep_their_facts() {
    let current = written();
    for (level, text) in (FIRST..).zip(GOLDEN) {
        if level >= STORED_FACTS {
            let golden: Value = serde_json::from_str(text).unwrap();
            for (kind, facts) in golden["messages"].as_object().unwrap() {
                assert_eq!(current["messages"][kind], *facts, "{kind} of level {level}");
            }
        }
    }
}

#[test]
fn raising_the_level_excludes_older_nodes() {
    let mut world = World::new(2, 1_024);
    let next = world.state.level + 1;
    let raise = Command::RaiseLevel { to: next };
    let refused = world.refused(raise.clone());
    assert!(refused.to_string().contains("node-1"), "{refused}");
    for node in [1, 2] {
        world
            .state
            .nodes
            .get_mut(&NodeId(node))
            .unwrap()
            .facts
            .levels
            .newest = next;
    }
    assert_eq!(world.state.common_level(), next);
    assert_eq!(world.done(raise), Outcome::Nothing);
    assert_eq!(world.state.level, next);
    let old = Command::RegisterNode {
        node: NodeId(2),
        incarnation: crate::ids::Incarnation(2),
        replaces: crate::ids::Incarnation(1),
        address: "n2:1".into(),
        facts: crate::testing::facts(1_024),
    };
    assert!(matches!(world.refused(old), Rejection::TooOld { .. }));
}

#[test]
fn features_are_refused_below_their_level() {
    let mut world = World::new(1, 1_024);
    let vm = world.create("a", 64);
    let change = |accept_disks| Command::ChangeVm {
        vm,
        change: crate::replicated::state::VmChange {
            accept_disks,
            ..Default::default()
        },
    };
    world.state.level = FIRST;
    assert!(matches!(
        world.state.may_write(&change(true)),
        Err(Rejection::TooNew { needs: 2, .. })
    ));
    assert_eq!(world.state.may_write(&change(false)), Ok(()));
}

#[test]
fn frozen_levels_gain_no_field_or_variant() {
    const COUNTS: [usize; GOLDEN.len()] = [360, 177, 463, 471, 229];
    let listed = [
        cluster::listed(),
        commands::listed(),
        replicas::listed(),
        sign_in::listed(),
        vms::listed(),
        workflows::listed(),
    ]
    .concat();
    let count = |level| listed.iter().filter(|own| **own == level).count();
    let counts: Vec<usize> = (FIRST..).take(COUNTS.len()).map(count).collect();
    assert_eq!(
        counts, COUNTS,
        "list each addition as `name = LEVEL`, with the open level"
    );
}

#[test]
fn a_nested_field_raises_the_level_of_its_command() {
    for (revision, level) in [(HardwareRevision::V4, 3), (HardwareRevision::V5, 4)] {
        let target = NewVm {
            name: name("copy"),
            spec: pc(|pc| pc.hardware_revision = revision),
            disks: Vec::new(),
            desired: Desired::Stopped,
        };
        let start = OperationCommand::Start {
            task: Box::new(Task::Clone {
                source: VmId(1),
                target,
            }),
            client_key: None,
            resume: false,
        };
        assert_eq!(Command::Operation(Box::new(start)).level(), level);
    }
}
