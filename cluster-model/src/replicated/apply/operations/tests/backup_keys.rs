use super::*;
use crate::operations::KeyCommand;
use crate::replicated::state::{Account, SignInMethod};

fn key(change: KeyCommand) -> Command {
    command(OperationCommand::BackupKey(change))
}

fn add(id: &str, sealed: &str) -> Command {
    let secret = Account {
        user: String::new(),
        method: SignInMethod::Password,
        key: String::new(),
        sealed: sealed.into(),
    };
    let id = id.into();
    key(KeyCommand::Add { id, secret })
}

#[test]
fn a_volume_has_one_key_which_cannot_be_removed() {
    let mut world = World::new(1, 1_024);
    let volume = world.volume();
    let select = |id: Option<&str>| {
        let id = id.map(str::to_owned);
        key(KeyCommand::Use { volume, id })
    };
    let remove = |id: &str| key(KeyCommand::Remove { id: id.into() });
    world.refused(select(Some("a")));
    for id in ["a", "b"] {
        world.done(add(id, "first"));
        world.done(select(Some(id)));
    }
    world.done(add("b", "again"));
    let (id, stored) = world.state.operations.key_of_volume(volume).unwrap();
    assert_eq!((id, stored.secret.sealed.as_str()), ("b", "again"));
    world.refused(remove("b"));
    world.done(remove("a"));
    world.done(select(None));
    world.done(remove("b"));
    assert!(world.state.operations.keys.is_empty());
}

#[test]
fn the_log_shows_that_encryption_is_off_until_a_recovery() {
    let mut world = World::new(1, 1_024);
    let volume = world.volume();
    assert!(!world.state.shows_encryption_off(volume));
    world.done(key(KeyCommand::Use { volume, id: None }));
    assert!(world.state.shows_encryption_off(volume));
    let mut recovery = crate::Event::clone(&world.state.events[0]);
    recovery.kind = "cluster.recovered".into();
    world.state.events.push_back(recovery.into());
    assert!(!world.state.shows_encryption_off(volume));
}
