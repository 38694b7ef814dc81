use super::*;
use crate::replicated::command::Command;
use crate::replicated::state::sign_in::{Grant, PasswordHash, Totp};
use crate::replicated::trust::{Role, Sha256};
use crate::testing::{World, name};

fn user() -> User {
    User {
        grant: Grant {
            role: Role::Operator,
            tags: BTreeSet::new(),
        },
        disabled: false,
        require_totp: false,
        password: PasswordHash {
            memory_kib: 8,
            passes: 1,
            salt: "00".into(),
            verifier: Sha256([1; 32]),
        },
        totp: Some(Totp {
            sealed_secret: "00".into(),
            last_step: 1,
            recovery_codes: Vec::new(),
        }),
    }
}

fn session(id: &str, person: &str, parent: Option<&str>) -> NewSession {
    NewSession {
        id: id.into(),
        secret_hash: Sha256([2; 32]),
        expires_at_ms: u64::MAX,
        user: name(person),
        identity: None,
        grant: user().grant,
        session: Session {
            realm: Realm::Local,
            subject: person.into(),
            person: person.into(),
            parent: parent.map(Into::into),
            handover_hash: Some(Sha256([3; 32])),
            is_handed_over: false,
        },
        local_user: None,
        oidc_revision: LogIndex(0),
    }
}

fn open(new: NewSession) -> Command {
    SignInCommand::OpenSession(new).into()
}

fn put(world: &mut World, user: User) -> LogIndex {
    let expects = world.state.sign_in.users.get("ann").map(|it| it.revision);
    let name = "ann".into();
    let command = SignInCommand::PutUser {
        name,
        expects,
        user,
    };
    world.done(command.into());
    world.state.sign_in.users["ann"].revision
}

fn open_ids(world: &World) -> Vec<&str> {
    let ids = world.state.sign_in.sessions.keys();
    let ids: Vec<&str> = ids.map(String::as_str).collect();
    let tokens = &world.state.trust.access_tokens;
    assert!(ids.iter().all(|id| tokens.contains_key(*id)));
    ids
}

#[test]
fn two_sign_ins_cannot_use_one_code() {
    let mut world = World::new(1, 1_024);
    let revision = put(&mut world, user());
    let mut used = user();
    used.totp.as_mut().unwrap().last_step = 2;
    let with_code = |id| NewSession {
        local_user: Some((revision, used.clone())),
        ..session(id, "ann", None)
    };
    world.done(open(session("earlier", "ann", None)));
    world.done(open(with_code("first")));
    world.refused(open(with_code("second")));
    assert_eq!(open_ids(&world), ["earlier", "first"]);
}

#[test]
fn a_change_of_access_or_credentials_ends_the_users_sessions() {
    type Change = fn(&mut User);
    let changes: [(Change, bool); 6] = [
        (|_| {}, false),
        (|it| it.require_totp = true, false),
        (|it| it.disabled = true, true),
        (|it| it.grant.role = Role::Viewer, true),
        (|it| it.password.salt = "01".into(), true),
        (|it| it.totp = None, true),
    ];
    for (change, ends) in changes {
        let mut world = World::new(1, 1_024);
        put(&mut world, user());
        world.done(open(session("a", "ann", None)));
        world.done(open(session("b", "bob", None)));
        let mut changed = user();
        change(&mut changed);
        put(&mut world, changed);
        assert_eq!(open_ids(&world), &["a", "b"][usize::from(ends)..]);
        assert_eq!(world.state.trust.access_tokens.contains_key("a"), !ends);
    }
}

#[test]
fn sessions_end_with_their_parent_and_a_handover_works_once() {
    let mut world = World::new(1, 1_024);
    let handover = |id, parent| {
        let mut new = session(id, "ann", Some(parent));
        new.session.is_handed_over = true;
        open(new)
    };
    world.done(open(session("cli", "ann", None)));
    world.done(open(session("browser", "ann", Some("cli"))));
    world.done(handover("elsewhere", "browser"));
    world.refused(handover("again", "browser"));
    assert_eq!(world.state.sign_in.original_token("elsewhere"), "cli");
    let ids = vec!["elsewhere".into()];
    world.done(SignInCommand::CloseSessions { ids }.into());
    assert_eq!(open_ids(&world), ["cli"]);

    world.done(open(session("b", "ann", Some("cli"))));
    world.done(open(session("a", "ann", Some("b"))));
    world.done(Command::RevokeAccessToken { id: "cli".into() });
    assert!(open_ids(&world).is_empty());
    assert!(!world.state.trust.access_tokens.contains_key("a"));
    world.refused(open(session("late", "ann", Some("cli"))));
}

#[test]
fn the_hundredth_session_ends_only_that_persons_oldest() {
    let mut world = World::new(1, 1_024);
    world.done(open(session("bob", "bob", None)));
    world.done(open(session("cli", "ann", None)));
    for number in 0..100 {
        world.done(open(session(&format!("s{number:03}"), "ann", Some("cli"))));
    }
    let ids = open_ids(&world);
    assert_eq!(ids.len(), USER_SESSIONS_MAX + 1);
    assert_eq!(ids[..3], ["bob", "cli", "s069"]);
}

#[test]
fn a_name_belongs_to_its_first_identity() {
    let mut world = World::new(1, 1_024);
    let claim = |id, identity| {
        open(NewSession {
            identity: Some(Sha256([identity; 32])),
            ..session(id, "sso-ann", None)
        })
    };
    world.done(claim("a", 1));
    world.refused(claim("b", 2));
    world.done(claim("c", 1));
}

#[test]
fn a_sign_in_does_not_outlast_a_change_of_its_provider() {
    let mut world = World::new(1, 1_024);
    let through_oidc = |id| {
        let mut new = session(id, "sso-ann", None);
        new.session.realm = Realm::Oidc;
        open(new)
    };
    world.done(through_oidc("before"));
    let provider = OidcProvider {
        issuer: "https://id.example".into(),
        client_id: "baton".into(),
        client_secret: None,
        ca_pem: String::new(),
        label: String::new(),
        scopes: Vec::new(),
        user_claim: String::new(),
        groups_claim: String::new(),
        groups: Vec::new(),
    };
    world.done(SignInCommand::SetOidc(Some(provider)).into());
    world.refused(through_oidc("verified-before"));
    assert!(open_ids(&world).is_empty());
}

#[test]
fn users_reach_their_documented_limit() {
    let mut world = World::new(1, 1_024);
    let add = |number: u32| -> Command {
        let command = SignInCommand::PutUser {
            name: format!("user{number}"),
            expects: None,
            user: user(),
        };
        command.into()
    };
    for number in 0..1_024 {
        world.state.suppose(&add(number)).unwrap();
    }
    let refused = world.refused(add(1_024));
    assert!(matches!(refused, Rejection::TooLarge { max: 1_024, .. }));
}

#[test]
fn a_session_beyond_the_documented_limit_ends_the_oldest() {
    let mut world = World::new(1, 1_024);
    world.done(open(session("first", "ann", None)));
    // Each sign-in visits all sessions, so copies fill the table.
    for number in 2..2_048 {
        let (state, id) = (&mut world.state, format!("s{number}"));
        let mut token = state.trust.access_tokens["first"].clone();
        token.user = name(&id);
        state.trust.access_tokens.insert(id.clone(), token);
        let copy = state.sign_in.sessions["first"].clone();
        state.sign_in.sessions.insert(id, copy);
    }
    for (id, has_first) in [("last", true), ("surplus", false)] {
        world.done(open(session(id, "bob", None)));
        let ids = open_ids(&world);
        assert_eq!((ids.len(), ids.contains(&"first")), (2_048, has_first));
    }
}
