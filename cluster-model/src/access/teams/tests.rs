//! Tests the tags and priorities that a caller that is limited to tags may use, directly and through a learner.

mod interference;
mod lists;
mod shares;
mod site;

use super::*;
use crate::access::{AuditContext, Bearer};
use crate::ids::{NodeRole, RequestId};
use crate::replicated::command::operations::OperationCommand;
use crate::replicated::command::{Command, Envelope};
use crate::replicated::state::operations::{NewVm, Task};
use crate::replicated::state::{Desired, VmChange};
use crate::testing::{World, name, spec};

fn names(tags: &str) -> BTreeSet<Name> {
    tags.split_whitespace().map(name).collect()
}

fn caller(role: Role, tags: &str) -> CallerIdentity {
    CallerIdentity::Bearer(Bearer {
        token: "t".into(),
        user: name("ann"),
        role,
        tags: names(tags),
    })
}

fn vm_spec((tags, priority): (&str, u16)) -> VmSpec {
    VmSpec {
        tags: names(tags),
        priority,
        ..spec(64)
    }
}

#[test]
fn tags_and_priority_stay_within_the_scope() {
    let mut world = World::new(1, 1_024);
    for (tag, vcpus, priority_max) in [
        ("small", Some(4), None),
        ("large", Some(64), None),
        ("high", None, Some(800)),
        ("low", None, Some(100)),
    ] {
        let quota = Some(Quota {
            vcpus,
            priority_max,
            ..Quota::default()
        });
        let tag = name(tag);
        world.done(Command::SetQuota { tag, quota });
    }
    let foreign = |tag| Err(TeamRefusal::ForeignTag { tag: name(tag) });
    let avoids = |tag| Err(TeamRefusal::AvoidsQuota { tag: name(tag) });
    let above = |priority, max| Err(TeamRefusal::Priority { priority, max });
    #[rustfmt::skip]
    let cases = [
        ("", None, ("hr", 1_000), Ok(())),
        ("shop", None, ("shop", 500), Ok(())),
        ("shop", None, ("shop hr", 500), foreign("hr")),
        ("shop", Some(("shop", 500)), ("shop hr", 500), foreign("hr")),
        ("shop", Some(("shop hr", 500)), ("shop hr", 400), Ok(())),
        ("shop", None, ("shop", 501), above(501, 500)),
        ("shop", Some(("shop", 900)), ("shop", 800), Ok(())),
        ("shop", Some(("shop", 900)), ("shop", 901), above(901, 500)),
        ("shop", Some(("shop high", 500)), ("shop high", 800), above(800, 500)),
        ("shop high", None, ("high", 800), Ok(())),
        ("shop high", None, ("shop", 800), above(800, 500)),
        ("shop low", None, ("shop", 500), above(500, 100)),
        ("shop small", None, ("shop", 500), avoids("small")),
        ("shop small", Some(("shop small", 500)), ("shop", 500), avoids("small")),
        ("shop small", Some(("shop", 500)), ("shop", 400), Ok(())),
        ("small large", Some(("small", 500)), ("large", 500), Ok(())),
    ];
    for (scope, before, after, expected) in cases {
        let who = caller(Role::Operator, scope);
        let (before, after) = (before.map(vm_spec), vm_spec(after));
        let state = &world.state;
        let verdict = state.check_team_rules(&who, before.as_ref(), &after);
        assert_eq!(verdict, expected, "{scope}: {:?}", after.tags);
        let authorized = state.authorize_spec(&who, before.as_ref(), &after, &[]);
        assert_eq!(authorized.is_ok(), expected.is_ok());
    }
}

#[test]
fn the_leader_repeats_the_checks_for_a_learner() {
    let mut world = World::new(1, 1_024);
    let learner = world.let_in("l1", NodeRole::Learner);
    let vm = world.create_with("web", vm_spec(("shop", 500)));
    let who = caller(Role::Operator, "shop");
    let is_accepted = |command| {
        let envelope = Envelope {
            request: RequestId("api/1".into()),
            actor: "ann".into(),
            asked: Some(AuditContext::default()),
            ..world.envelope(command)
        };
        let verdict = world.state.may_propose(learner, Some(&who), &envelope);
        verdict.is_ok()
    };
    for (asked, expected) in [
        (("shop", 400), true),
        (("shop hr", 400), false),
        (("shop", 501), false),
    ] {
        let target = NewVm {
            name: name("new"),
            spec: vm_spec(asked),
            disks: Vec::new(),
            desired: Desired::Stopped,
        };
        let create = Command::CreateVm {
            name: name("new"),
            spec: vm_spec(asked),
            disks: Vec::new(),
            desired: Desired::Stopped,
        };
        let define = Command::DefineVm {
            vm,
            expects: world.vm(vm).defined,
            name: name("web"),
            spec: vm_spec(asked),
            disks: Vec::new(),
        };
        let clone = Command::Operation(Box::new(OperationCommand::Start {
            task: Box::new(Task::Clone { source: vm, target }),
            client_key: None,
            resume: false,
        }));
        assert_eq!([create, define, clone].map(is_accepted), [expected; 3]);
    }
    for (priority, expected) in [(400, true), (501, false)] {
        let change = VmChange {
            priority: Some(priority),
            ..VmChange::default()
        };
        assert_eq!(is_accepted(Command::ChangeVm { vm, change }), expected);
    }
}

#[test]
fn user_data_is_hidden_only_from_viewers() {
    let world = World::new(1, 1_024);
    let callers = [Role::Viewer, Role::Operator, Role::Admin].map(|role| caller(role, ""));
    let hidden = callers.map(|who| world.state.hides_user_data_from(&who));
    assert_eq!(hidden, [true, false, false]);
}

#[test]
fn a_team_cannot_raise_a_cpu_weight_above_the_default() {
    let world = World::new(1, 1_024);
    let weighted = |weight| VmSpec {
        tags: names("shop"),
        priority: DEFAULT_PRIORITY,
        ..crate::testing::pc(|pc| pc.compute.cpu_weight = Some(weight))
    };
    let above = |weight, max| Err(TeamRefusal::CpuWeight { weight, max });
    for (scope, before, weight, expected) in [
        ("", None, 500, Ok(())),
        ("shop", None, 100, Ok(())),
        ("shop", None, 101, above(101, 100)),
        ("shop", Some(50), 100, Ok(())),
        ("shop", Some(500), 500, Ok(())),
        ("shop", Some(500), 501, above(501, 500)),
    ] {
        let (who, before) = (caller(Role::Operator, scope), before.map(weighted));
        let verdict = (world.state).check_team_rules(&who, before.as_ref(), &weighted(weight));
        assert_eq!(verdict, expected, "{scope}: {weight}");
    }
}
