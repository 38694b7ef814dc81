//! Chooses the context, the servers and the pinned root certificate for a sign-in.

use crate::client::CliError;
use crate::contexts;
use crate::logins::Logins;

/// The servers for a sign-in, and the context that stores its session.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Target {
    /// `None` for a context that is named after the cluster.
    pub context: Option<String>,
    pub servers: String,
    pub root: Option<[u8; 32]>,
}

impl Target {
    /// A root is taken only from the named context, or from one that lists the address. Any other context may belong to a
    /// cluster that must not see this password.
    pub(super) fn choose(
        logins: &Logins,
        named: Option<&str>,
        address: Option<&str>,
    ) -> Result<Target, CliError> {
        let Some(address) = address else {
            let name = named.or(logins.contexts.current.as_deref());
            let name = name.ok_or_else(|| {
                CliError::local("no context is current; try: clusterctl login HOST:PORT")
            })?;
            let entry = logins.contexts.get(name).map_err(|_| {
                CliError::Local(format!(
                    "there is no context {name}; to create it: clusterctl login -C {name} HOST:PORT"
                ))
            })?;
            return Ok(Target {
                context: Some(name.to_owned()),
                servers: entry.servers.clone(),
                root: logins.root(name),
            });
        };
        named.map(contexts::check_name).transpose()?;
        let known = context_with(logins, address);
        let root_of = |name: Option<&str>| logins.root(name?);
        let refreshed = known.filter(|name| logins.login(name).is_some());
        Ok(Target {
            context: named.or(refreshed).map(str::to_owned),
            servers: address.to_owned(),
            root: root_of(named).or_else(|| root_of(known)),
        })
    }
}

/// Finds a context that lists one of the addresses. It prefers those of earlier sign-ins, and then the current one.
fn context_with<'l>(logins: &'l Logins, addresses: &str) -> Option<&'l str> {
    let is_wanted = |server: &str| split(addresses).any(|it| it == server);
    let contexts = logins.contexts.contexts.iter();
    contexts
        .filter(|(_, entry)| split(&entry.servers).any(is_wanted))
        .map(|(name, _)| name.as_str())
        .max_by_key(|name| {
            let is_current = logins.contexts.current.as_deref() == Some(*name);
            (logins.login(name).is_some(), is_current)
        })
}

/// Names a context after its cluster. An existing one is reused only for the same user of the same cluster.
pub(super) fn name_for(
    logins: &Logins,
    cluster: &str,
    user: &str,
    root: Option<[u8; 32]>,
) -> String {
    let is_usable = |name: &str| {
        let is_same_user = logins.login(name).is_some_and(|it| it.user == user);
        !logins.contexts.contexts.contains_key(name) || (is_same_user && logins.root(name) == root)
    };
    let (mut name, mut number) = (cluster.to_owned(), 1);
    while !is_usable(&name) {
        number += 1;
        name = format!("{cluster}-{number}");
    }
    name
}

/// Appends the servers that a context does not list yet.
pub(super) fn merge(known: &str, found: &str) -> String {
    let new = split(found).filter(|server| split(known).all(|it| it != *server));
    split(known).chain(new).collect::<Vec<_>>().join(",")
}

fn split(servers: &str) -> impl Iterator<Item = &str> {
    servers.split(',').map(str::trim)
}

#[cfg(test)]
mod tests {
    use proto::token::{AccessToken, Secret};

    use super::*;
    use crate::client::Endpoint;
    use crate::contexts::Entry;

    /// `lab` is current and has an access token, and `prod` has a session.
    fn logins() -> Logins {
        let mut logins = Logins::default();
        for (name, servers, root) in [("lab", "l1:1", "01"), ("prod", "p1:1, p2:1", "02")] {
            let token = AccessToken {
                ca_sha256: root.repeat(32),
                id: name.into(),
                secret: Secret::new(&[7; 32]),
            };
            if name == "prod" {
                logins.record(name, "ann", &token);
            }
            let (servers, token) = (servers.to_owned(), Some(token));
            let entry = Entry::of(&Endpoint { servers, token });
            logins.contexts.put(name, entry);
        }
        logins
    }

    #[test]
    fn a_root_comes_only_from_the_named_context_or_one_with_the_address() {
        for (named, address, context, root) in [
            (None, None, Some("lab"), Some(1)),
            (Some("prod"), None, Some("prod"), Some(2)),
            (None, Some("p2:1"), Some("prod"), Some(2)),
            (None, Some("l1:1"), None, Some(1)),
            (None, Some("other:1"), None, None),
            (Some("prod"), Some("l1:1"), Some("prod"), Some(2)),
            (Some("new"), Some("l1:1"), Some("new"), Some(1)),
            (Some("new"), Some("other:1"), Some("new"), None),
        ] {
            let target = Target::choose(&logins(), named, address).unwrap();
            assert_eq!(
                (target.context.as_deref(), target.root),
                (context, root.map(|byte: u8| [byte; 32])),
                "{named:?} {address:?}"
            );
        }
        assert!(Target::choose(&logins(), Some("new"), None).is_err());
        assert!(Target::choose(&logins(), Some("a b"), Some("l1:1")).is_err());
        assert!(Target::choose(&Logins::default(), None, None).is_err());
    }

    #[test]
    fn a_new_context_replaces_no_other_credential() {
        let name = |cluster, user, root| name_for(&logins(), cluster, user, Some([root; 32]));
        assert_eq!(name("east", "ann", 3), "east");
        assert_eq!(name("lab", "ann", 1), "lab-2");
        assert_eq!(name("prod", "ann", 2), "prod");
        assert_eq!(name("prod", "bob", 2), "prod-2");
        assert_eq!(name("prod", "ann", 3), "prod-2");
    }

    #[test]
    fn repeated_sign_ins_list_each_server_once() {
        assert_eq!(merge("a:1, b:1", "c:1,a:1"), "a:1,b:1,c:1");
        assert_eq!(merge("a:1,b:1,c:1", "c:1,a:1"), "a:1,b:1,c:1");
    }
}
