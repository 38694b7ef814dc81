//! Tests individual rules of `apply`.

mod full_tables;
mod random_logs;

use std::collections::BTreeSet;

use crate::ids::{Incarnation, LogIndex, NodeId, RequestId, Token, VmId};
use crate::replicated::command::{Command, Envelope, ReleaseReason};
use crate::replicated::event::{Object, Severity, Why};
use crate::replicated::rejection::Rejection;
use crate::replicated::reply::{Outcome, Reply};
use crate::replicated::settings::Settings;
use crate::replicated::state::{
    Desired, DiskSpec, FenceClass, MigrationState, NicSpec, OnIsolation, VmSpec,
};
use crate::testing::{World, disk, facts, name, spec};

#[test]
fn only_open_migrations_accept_a_limit() {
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
fn stale_registration_is_rejected() {
    let mut world = World::new(2, 1_024);
    let (first, second, third) = (Incarnation(1), Incarnation(2), Incarnation(3));
    let late = Command::RegisterNode {
        node: NodeId(2),
        incarnation: second,
        replaces: first,
        address: "127.0.0.1:1".into(),
        facts: facts(1_024),
    };
    // The second incarnation died before its request arrived.
    world.register(NodeId(2), third, 1_024);
    let vm = world.running("vm-a", 64, NodeId(2));
    let refused = world.refused(late);
    assert_eq!(refused, Rejection::OtherIncarnation { node: NodeId(2) });
    assert_eq!(world.state.nodes[&NodeId(2)].incarnation, third);
    assert_eq!(world.state.vms[&vm].ownership.owner, Some(NodeId(2)));
}

#[test]
fn host_reboot_revokes_its_vms() {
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
    let event_of = |vm: VmId| {
        let events = world.state.events.iter();
        let mut of_it = events
            .filter(|event| event.kind == "node.up" && event.objects.contains(&Object::Vm(vm)));
        of_it.next_back().cloned()
    };
    let event = event_of(vm).expect("an event that names the machine");
    assert_eq!(event.severity, Severity::Error);
    assert!(
        crate::worded(&event.detail).ends_with("that stopped 1 VM"),
        "{event:?}"
    );
    let why = event.why.as_ref();
    assert!(why.is_some_and(|why| !why.rule.is_empty()));
    assert_eq!(event_of(other), None);
}

#[test]
fn node_loss_revokes_its_vms() {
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
fn start_after_forced_stop_settles() {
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
fn unfenced_vm_is_held_after_node_loss() {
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
                Rejection::Held { .. } | Rejection::NoFence { .. }
            ));
            if fence == FenceClass::None {
                world.register(NodeId(1), crate::ids::Incarnation(2), 1_024);
            } else {
                world.desire(vm, Desired::Running);
            }
        }
        world.done(start);
        assert!(world.vm(vm).ownership.settle);
    }
}

#[test]
fn invalid_spec_creates_no_vm() {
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
        ..NicSpec::default()
    }
}

#[test]
fn crash_loop_holds_the_vm() {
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
fn incomplete_drain_can_be_retried() {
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
    // The last token suffices for the one lost VM.
    world.done(lost);
    assert_eq!(world.token(vm), Token(Token::LIMIT - 1));
}

#[test]
fn oldest_replies_are_dropped_first() {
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
    // Records of earlier releases lack the field.
    let mut old = serde_json::to_value(volume).unwrap();
    old.as_object_mut().unwrap().remove("tls_ca");
    let read: crate::replicated::state::Volume = crate::json::decode_value(&old).unwrap();
    assert_eq!(read.tls_ca, None);
}

#[test]
fn request_id_cannot_be_reused() {
    let mut world = World::new(1, 64);
    let asked = |world: &World, actor: &str, content, command| Envelope {
        request: RequestId("api/1".into()),
        actor: actor.into(),
        asked: Some(crate::replicated::audit::AuditContext {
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
    // Internal requests do not evict the reply.
    for _ in 0..crate::replicated::state::REQUESTS_MAX + 10 {
        world.ask(Command::EndDrain { node: NodeId(1) });
    }
    assert_eq!(ask(&mut world, "ann", 7, "a"), first);
}

#[test]
fn orphaned_volume_can_be_reattached() {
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
fn backup_volume_must_exist() {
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
    let refused = world.refused(Command::RemoveVolume { volume });
    assert!(refused.to_string().contains("backup_volume"), "{refused}");
    world.state.level = 5;
    world.done(Command::RemoveVolume { volume });
    assert_eq!(world.state.settings, Settings::default());
    let event = world.state.events.back().expect("an event");
    assert!(
        crate::worded(&event.detail).contains("no longer written to it"),
        "{event:?}"
    );
}
