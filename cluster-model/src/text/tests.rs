//! Tests what each level stores, and what users see of it.

use proptest::prelude::*;

use super::encoding::{MARKERS, decode, encode};
use super::*;
use crate::access::every_command;
use crate::ids::{LogIndex, MigrationId, NodeId};
use crate::replicated::audit::AuditContext;
use crate::replicated::command::{Command, Envelope};
use crate::replicated::reply::Reply;
use crate::testing::World;

/// Writes the markers as `<`, `|` and `>`.
fn stored(text: &str) -> String {
    let marker = |c| "<|>".find(c).map_or(c, |at| MARKERS[at]);
    text.chars().map(marker).collect()
}

/// Applies a client's command twice under one request ID, so that the second reply comes from the state.
fn request(world: &mut World, command: Command) -> Reply {
    let envelope = Envelope {
        asked: Some(AuditContext {
            content: 1,
            ..AuditContext::default()
        }),
        ..world.envelope(command)
    };
    let mut apply = || {
        world
            .state
            .apply(LogIndex(world.state.applied.0 + 1), &envelope)
    };
    let reply = apply();
    assert_eq!(apply(), reply);
    reply
}

fn drain(world: &mut World, reason: &str) -> String {
    request(
        world,
        Command::StartDrain {
            node: NodeId(2),
            reason: reason.into(),
            with_storage: false,
        },
    );
    world.state.events.back().unwrap().detail.clone()
}

/// The event of a drain, and the audit record of a second, rejected one.
fn stored_at(level: u32) -> [String; 2] {
    let mut world = World::new(2, 1_024);
    world.state.level = level;
    drain(&mut world, "");
    [
        drain(&mut world, ""),
        world.state.trust.audit.back().unwrap().refused.clone(),
    ]
}

#[test]
fn the_stored_form_follows_the_level() {
    assert_eq!(
        stored_at(2),
        [
            "n2 is being emptied",
            "n2 is being drained already; watch it: clusterctl node show n2"
        ]
    );
    assert_eq!(
        stored_at(3),
        [
            "draining n2",
            "n2 is already being drained; to follow the progress: clusterctl node show n2"
        ]
    );
    let facts = [
        "<DrainStarted|name=n2>",
        "<Rejected|message=<WrongDrainState|hint=<HintFollowDrain>|is=<AlreadyDraining>|node=n2>|node=n2|vm=>",
    ];
    assert_eq!(stored_at(4), facts.map(stored));
    assert!(worded(&stored(facts[1])).ends_with("clusterctl node show n2"));
}

#[test]
fn the_frozen_wording_is_unchanged() {
    let fnv = |file: &str| {
        file.bytes().fold(0x811c_9dc5_u32, |hash, byte| {
            (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193)
        })
    };
    assert_eq!(
        frozen::FILES.map(fnv),
        [0xaef2_dafa, 0x566e_49d8],
        "old logs would replay differently; edit the catalog instead"
    );
}

#[test]
fn wordings_use_only_declared_facts() {
    let all = catalog::all();
    let frozen = frozen::WORDINGS.iter().flatten();
    let frozen = frozen.map(|(kind, wording)| (kind.as_str(), wording.as_str()));
    for (kind, wording) in frozen.chain(all.iter().map(|(kind, _, wording)| (*kind, *wording))) {
        let (_, facts, _) = all.iter().find(|known| known.0 == kind).expect(kind);
        let rest = facts.iter().fold(wording.to_owned(), |rest, fact| {
            rest.replace(&format!("{{{fact}}}"), "")
        });
        assert!(!rest.contains(['{', '}']), "{kind}: {rest}");
    }
}

/// The plain text in all strings of `json`, including the values of facts.
fn plain_texts(json: &Value, found: &mut Vec<String>) {
    match json {
        Value::String(text) => {
            let outside = decode(text, |_, facts| {
                found.extend(facts.iter().map(|(_, value)| value.clone()));
                String::new()
            });
            found.push(outside);
        }
        Value::Array(items) => items.iter().for_each(|item| plain_texts(item, found)),
        Value::Object(fields) => fields.values().for_each(|field| plain_texts(field, found)),
        _ => {}
    }
}

/// Applies every command twice, and returns the stored phrases that no command contains.
fn own_phrases(level: u32) -> Vec<String> {
    let mut start = World::new(3, 1_024);
    start.state.level = level;
    let vm = start.running("a", 64, NodeId(1));
    let commands = [1, 2]
        .map(|node| every_command(NodeId(node), vm, MigrationId(9)))
        .concat();
    let input = serde_json::to_string(&(&start.log, &commands)).unwrap();
    let mut found = Vec::new();
    for command in commands.into_iter().filter(|it| it.level() <= level) {
        let mut world = World {
            state: start.state.clone(),
            ..World::default()
        };
        for _ in 0..2 {
            let reply = request(&mut world, command.clone());
            assert_eq!(encoding::sanitized(&reply), None, "a reply is not worded");
            if let Reply::Rejected(rejection) = reply
                && level >= STORED_FACTS
            {
                let record = world.state.trust.audit.back().unwrap();
                assert_eq!(worded(&record.refused), rejection.in_words(&world.state));
            }
        }
        plain_texts(&serde_json::to_value(&world.state).unwrap(), &mut found);
    }
    found.retain(|text| text.replace(", ", "").contains(' ') && !input.contains(text));
    found
}

#[test]
fn level_4_stores_facts_and_replies_in_words() {
    assert!(own_phrases(3).len() > 100);
    assert_eq!(own_phrases(STORED_FACTS), Vec::<String>::new());
}

#[test]
fn user_text_cannot_form_a_message() {
    let reason = stored("{name}|name=n1><Armed>");
    for level in [3, 4] {
        let mut world = World::new(2, 1_024);
        world.state.level = level;
        let at = world.state.events.len();
        drain(&mut world, &reason);
        world.done(Command::RaiseLevel { to: 4 });
        let shown = worded(&world.state.events[at].detail);
        assert!(
            shown.contains("n2") && shown.contains(&reason.replace(MARKERS, "\u{fffd}")),
            "{shown}"
        );
    }
}

#[test]
fn advised_commands_follow_a_renamed_vm() {
    let advice = |vm| {
        format!("clusterctl vm forget {vm}. Or clusterctl vm start {vm} && clusterctl vm stop db-1")
    };
    assert_eq!(with_vm_renamed(&advice("db"), "db", "web"), advice("web"));
}

#[test]
fn an_unknown_kind_is_shown_with_its_facts() {
    let text = stored("<FanFailed|node=n1|why=<TooHot>>!");
    assert_eq!(worded(&text), "fan failed (node: n1, why: too hot)!");
}

#[test]
fn a_long_fact_does_not_displace_the_others() {
    let _storing = store_at(STORED_FACTS);
    let long = text!(
        MonitorExited,
        how = "é".repeat(5_000),
        name = "web",
        node_name = "n1"
    );
    let short = clip(long, 300);
    assert!((299..=300).contains(&short.len()));
    assert!(short.ends_with(&stored("é|name=web|node_name=n1>")));
}

proptest! {
    #[test]
    fn any_text_can_be_worded(text in "<[<|>=aé]{0,40}") {
        prop_assert!(!worded(&stored(&text)).contains(MARKERS));
    }

    #[test]
    fn a_shortened_message_fits_and_is_closed(values in prop::collection::vec("[aé]{0,200}", 1..9), max in 0..900_usize) {
        let nest = |inner, value| encode("Kind", &[("a", value), ("b", inner)]);
        let short = encoding::shorten(&values.into_iter().fold(String::new(), nest), max);
        prop_assert!(short.len() <= max);
        prop_assert_eq!(short.matches(MARKERS[0]).count(), short.matches(MARKERS[2]).count());
    }
}
