//! Tests the people, tokens and changed fields of audit records, and the reports of nodes.

use std::collections::BTreeSet;

use super::description::CHANGES_BYTES_MAX;
use super::*;
use crate::access::{Bearer, CallerIdentity};
use crate::ids::RequestId;
use crate::replicated::audit::Activity;
use crate::replicated::command::{NewSession, TrashCommand};
use crate::replicated::state::sign_in::{Grant, PasswordHash, Realm, Session, User};
use crate::replicated::state::{CloudInit, Desired, NodeRole, PowerAction, VmChange};
use crate::replicated::trust::Role;
use crate::testing::{World, disk, hash, name, pc, qemu};

fn by_token(world: &World, token: &str, command: Command) -> Envelope {
    Envelope {
        actor: "ann".into(),
        asked: Some(AuditContext {
            token: token.into(),
            expects: matches!(command, Command::SetSettings { .. })
                .then(|| world.state.revision_of(&command)),
            ..AuditContext::default()
        }),
        ..world.envelope(command)
    }
}

/// Applies a user's command, and returns its record.
fn request(world: &mut World, token: &str, command: Command) -> Arc<AuditRecord> {
    let (index, envelope) = (
        LogIndex(world.state.applied.0 + 1),
        by_token(world, token, command),
    );
    world.apply_at(index, envelope);
    let trust = &world.state.trust;
    let lists = [&trust.audit, &trust.accesses, &trust.refusals];
    let mut newest = lists.into_iter().filter_map(|list| list.back());
    newest.find(|it| it.index == index).unwrap().clone()
}

/// Applies a user's command that must succeed, and returns its changes as `field:old>new`.
fn changes(world: &mut World, command: Command) -> Vec<String> {
    let record = request(world, "", command);
    assert_eq!(crate::worded(&record.refused), "");
    let changes = record.changes.iter();
    (changes.map(|it| format!("{}:{}>{}", it.field, it.old, it.new))).collect()
}

fn add_token(world: &mut World, id: &str, tags: &[&str]) {
    world.done(Command::CreateAccessToken {
        id: id.into(),
        user: name("ann"),
        role: Role::Operator,
        tags: tags.iter().map(|tag| name(tag)).collect(),
        secret_hash: hash(id),
        expires_at_ms: u64::MAX,
    });
}

fn user(password: &str) -> User {
    User {
        grant: Grant {
            role: Role::Viewer,
            tags: BTreeSet::new(),
        },
        disabled: false,
        require_totp: false,
        password: PasswordHash {
            memory_kib: 8,
            passes: 1,
            salt: "5a17".into(),
            verifier: hash(password),
        },
        totp: None,
    }
}

fn session(id: &str, parent: Option<&str>) -> NewSession {
    NewSession {
        id: id.into(),
        secret_hash: hash(id),
        expires_at_ms: u64::MAX,
        user: name("ann"),
        identity: None,
        grant: user("").grant,
        session: Session {
            realm: Realm::Local,
            subject: "ann".into(),
            person: "ann@example.com".into(),
            parent: parent.map(Into::into),
            handover_hash: None,
            is_handed_over: false,
        },
        local_user: None,
        oidc_revision: Default::default(),
    }
}

fn report(node: NodeId, at_ms: u64, activity: Activity) -> Command {
    let reports = vec![ActivityReport {
        activity,
        at_ms,
        ..ActivityReport::default()
    }];
    Command::ReportActivity { node, reports }
}

fn activity(actor: &str, token: &str, method: &str, refused: &str) -> Activity {
    Activity {
        actor: actor.into(),
        token: token.into(),
        method: method.into(),
        refused: refused.into(),
        ..Activity::default()
    }
}

#[test]
fn a_record_has_the_old_and_new_values() {
    let mut world = World::new(1, 1_024);
    let vm = world.running("web", 64, NodeId(1));
    let change = VmChange {
        priority: Some(900),
        ..VmChange::default()
    };
    assert_eq!(
        changes(&mut world, Command::ChangeVm { vm, change }),
        ["priority:500>900"]
    );
    let mut settings = world.state.settings.clone();
    settings.admission_policy = crate::AdmissionPolicy::Off;
    assert_eq!(
        changes(&mut world, Command::SetSettings { settings }),
        ["admission_policy:warn>off"]
    );
    let network = |vlan| Command::SetNetwork {
        name: name("lan"),
        network: Some(crate::testing::network(vlan)),
    };
    assert_eq!(changes(&mut world, network(None)), ["bridge:>br0"]);
    assert_eq!(changes(&mut world, network(Some(7))), ["vlan:>7"]);
}

#[test]
fn a_purge_is_recorded_with_its_vm_from_level_5() {
    for (level, is_described) in [(AUDIT_DETAILS, false), (AUDIT_TARGETS, true)] {
        let mut world = World::new(1, 1_024);
        world.state.level = level;
        let vm = world.create_stopped("web", disk("web"));
        let record = request(&mut world, "", Command::Trash(TrashCommand::PurgeVm { vm }));
        let has_purge = record.changes.iter().any(|it| it.field == "purge");
        assert_eq!(has_purge, is_described, "{record:?}");
        assert_eq!(record.target, is_described.then_some(Object::Vm(vm)));
    }
}

#[test]
fn emptying_the_trash_names_the_file() {
    let world = World::new(1, 1_024);
    let command = Command::Trash(TrashCommand::Empty {
        volume: world.volume(),
        through: world.state.applied,
        path: Some("web.raw".into()),
    });
    let mut after = Description::default();
    world.state.describe_action(&command, &mut after);
    let (changes, _) = Description::default().changes_to(&after);
    assert_eq!(changes[0].new, "web.raw");
}

#[test]
fn power_actions_are_distinguishable() {
    let mut world = World::with_qemus(&[Some(qemu(10))]);
    let vm = world.running_with("web", pc(|_| {}), NodeId(1));
    for (action, expected) in [
        (PowerAction::Pause, "power_action:>pause"),
        (PowerAction::Resume, "power_action:>resume"),
        (PowerAction::Reset, "power_action:>reset"),
        (PowerAction::Reboot, "power_action:>reboot"),
    ] {
        let changes = changes(&mut world, Command::Wish { vm, wish: action });
        assert!(changes.iter().any(|it| it == expected), "{changes:?}");
    }
}

#[test]
fn secrets_appear_only_as_changed() {
    let mut world = World::with_qemus(&[Some(qemu(10))]);
    let spec = pc(|pc| {
        pc.cloud_init = Some(CloudInit {
            generation: 0,
            user_data: "#cloud-config\npassword: planted".into(),
            network_config: "version: 2 # planted".into(),
        });
    });
    let created = Command::CreateVm {
        name: name("web"),
        spec,
        disks: vec![disk("web")],
        desired: Desired::Stopped,
    };
    let created = changes(&mut world, created);
    for expected in ["user_data:>(hidden)", "memory_mib:>256", "name:>web"] {
        assert!(created.iter().any(|it| it == expected), "{created:?}");
    }
    let put = |expects, password| SignInCommand::PutUser {
        name: "ann".into(),
        expects,
        user: user(password),
    };
    assert_eq!(
        changes(&mut world, put(None, "old").into()),
        ["password:>(hidden)", "role:>viewer"]
    );
    let revision = Some(world.state.applied);
    assert_eq!(
        changes(&mut world, put(revision, "new").into()),
        ["password:(hidden)>(hidden)"]
    );
    let stored = serde_json::to_string(&world.state.trust.audit).unwrap();
    for secret in ["planted", "5a17", hash("new").to_string().as_str()] {
        assert!(!stored.contains(secret), "{stored}");
    }
}

#[test]
fn changes_are_bounded_and_keep_the_difference() {
    let mut after = Description::default();
    after.show("nested", vec![BTreeMap::from([("a", "\n".repeat(99))]); 50]);
    after.show("vcpus", 2);
    let (changes, omitted) = Description::default().changes_to(&after);
    assert_eq!(changes[0].field, "vcpus");
    assert_eq!(changes.len() + omitted as usize, 51);
    assert!(serde_json::to_vec(&changes).unwrap().len() <= CHANGES_BYTES_MAX + 1);

    let long = |middle: &str| {
        let mut description = Description::default();
        description.show("vms", format!("{0}{middle}{0}", "é".repeat(200)));
        description
    };
    let (changes, _) = long("web").changes_to(&long("db"));
    assert!(changes[0].old.contains("web") && changes[0].new.contains("db"));
    assert!(changes[0].new.starts_with('…') && changes[0].new.ends_with('…'));
}

#[test]
fn a_record_names_the_person_and_the_original_token() {
    let mut world = World::new(1, 64);
    add_token(&mut world, "t", &[]);
    let who = |record: Arc<AuditRecord>| format!("{} {}", record.person, record.asked.token);
    let open = |new| Command::from(SignInCommand::OpenSession(new));
    let revoke = Command::RevokeAccessToken { id: "t".into() };
    let sign_out = SignInCommand::CloseSessions {
        ids: vec!["child".into()],
    };
    for (token, command, expected) in [
        ("", open(session("own", None)), "ann@example.com own"),
        ("", open(session("child", Some("t"))), "ann@example.com t"),
        ("child", sign_out.into(), "ann@example.com t"),
        ("t", revoke, "ann t"),
    ] {
        assert_eq!(who(request(&mut world, token, command)), expected);
    }
    let trust = &world.state.trust;
    assert_eq!((trust.accesses.len(), trust.audit.len()), (3, 1));
}

#[test]
fn a_new_password_at_sign_in_is_a_change() {
    let mut world = World::new(1, 64);
    let put = SignInCommand::PutUser {
        name: "ann".into(),
        expects: None,
        user: user("old"),
    };
    world.done(put.into());
    let mut new = session("s", None);
    new.local_user = Some((world.state.applied, user("new")));
    let record = request(&mut world, "", SignInCommand::OpenSession(new).into());
    assert!(record.changes.iter().any(|it| it.field == "password"));
    assert_eq!(world.state.trust.audit.back(), Some(&record));
}

#[test]
fn below_level_4_a_record_is_stored_as_before() {
    let mut world = World::new(1, 64);
    add_token(&mut world, "t", &["shop"]);
    world.state.level = AUDIT_DETAILS - 1;
    let record = request(&mut world, "t", Command::RemoveNode { node: NodeId(9) });
    assert_eq!(world.state.trust.audit.back(), Some(&record));
    let record = request(
        &mut world,
        "t",
        Command::RevokeAccessToken { id: "t".into() },
    );
    let (index, at_ms) = (record.index.0, record.at_ms);
    let expected = serde_json::json!({
        "index": index, "at_ms": at_ms, "actor": "ann", "request": format!("r{index}"),
        "asked": {"from": "", "reason": "", "method": "", "content": 0},
        "object": "token/t", "refused": "",
    });
    assert_eq!(serde_json::to_value(&record).unwrap(), expected);
}

#[test]
fn refusals_displace_only_those_of_their_source() {
    let mut world = World::new(1, 64);
    let node = NodeId(1);
    add_token(&mut world, "scoped", &["shop"]);
    add_token(&mut world, "other", &[]);
    let revoke = Command::RevokeAccessToken { id: "other".into() };
    request(&mut world, "", revoke);
    world.done(report(node, 0, activity("bob", "b", "VmConsole", "")));
    world.done(report(node, 0, activity("bob", "b", "VmStop", "no")));
    let before = world.state.trust.clone();
    for number in 0..ACTIVITIES_MAX / 2 + 8 {
        let guess = activity(&format!("guess-{number}"), "", "SignIn", "no");
        world.done(report(node, 0, guess));
        request(
            &mut world,
            "scoped",
            Command::RemoveNode { node: NodeId(9) },
        );
    }
    let trust = &world.state.trust;
    assert_eq!(trust.audit, before.audit);
    assert_eq!(trust.accesses, before.accesses);
    assert_eq!(trust.refusals.len(), ACTIVITIES_MAX);
    assert_eq!(trust.refusals[0], before.refusals[0]);
}

#[test]
fn repeats_within_a_minute_share_a_record() {
    let mut world = World::new(2, 64);
    for (node, at_ms) in [(1, 5), (2, 6), (1, 7), (1, 8), (1, 5 + MERGE_WITHIN_MS)] {
        let refused = activity("ann", "", "SignIn", "no");
        world.done(report(NodeId(node), at_ms, refused));
    }
    let refusals = world.state.trust.refusals.iter();
    let found: Vec<_> = (refusals.map(|it| (it.node.as_str(), it.at_ms, it.repeats))).collect();
    assert_eq!(found, [("n2", 6, 0), ("n1", 5, 2), ("n1", 60_005, 0)]);
}

#[test]
fn a_learner_forges_no_change_node_or_token() {
    let mut world = World::new(1, 64);
    let learner = world.let_in("l1", NodeRole::Learner);
    let may_report = |node, method, refused| {
        let envelope = Envelope {
            actor: "node/l1".into(),
            request: RequestId(format!("{learner}/1")),
            ..world.envelope(report(node, 0, activity("ann", "", method, refused)))
        };
        world.state.may_propose(learner, None, &envelope).is_ok()
    };
    assert!(may_report(learner, "VmConsole", ""));
    assert!(may_report(learner, "VmDelete", "no"));
    assert!(!may_report(learner, "VmDelete", ""));
    assert!(!may_report(learner, "SignIn", ""));
    assert!(!may_report(NodeId(1), "VmConsole", ""));

    let who = CallerIdentity::Bearer(Bearer {
        token: "t".into(),
        user: name("ann"),
        role: Role::Admin,
        tags: BTreeSet::new(),
    });
    let may_name = |token| {
        let envelope = Envelope {
            request: RequestId("api/1".into()),
            ..by_token(&world, token, Command::RemoveNode { node: learner })
        };
        (world.state.may_propose(learner, Some(&who), &envelope)).is_ok()
    };
    assert!(may_name("t") && !may_name("another"));
}
