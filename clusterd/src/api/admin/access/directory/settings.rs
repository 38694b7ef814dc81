//! API calls that set and test the directory.

use std::sync::Arc;

use cluster_model::Command;
use cluster_model::replicated::command::SignInCommand;
use cluster_model::replicated::level::SAFE_DEFAULTS;
use cluster_model::replicated::state::sign_in::Directory;
use futures::future::join_all;
use proto::admin::{
    DirectoryCheckReply, DirectoryCheckRequest, DirectoryServerCheck, DirectorySetRequest,
    DirectorySettings, DirectoryUser, SignInSettings,
};
use tonic::{Code, Status};

use super::Refusal;
use crate::api::admin::access::accounts::AccountsService;
use crate::api::admin::access::providers::{self, text};
use crate::api::admin::error::{invalid, rejected, status};
use crate::api::admin::pipeline::Update;
use crate::api::admin::principal::Principal;
use crate::api::admin::service::parse_change;
use crate::clients::ldap::client::Client;
use crate::clients::ldap::error::DirectoryError;
use crate::clients::ldap::groups::{self, Groups};
use crate::clients::ldap::people;
use crate::clients::ldap::server::{Server, tls_config};
use crate::clients::ldap::tree::{Found, Tree};

/// Each silent server delays a sign-in by a few seconds.
const SERVERS_MAX: usize = 8;

/// The result of testing one server.
type Probe = Result<(Tree, Groups), DirectoryError>;

impl AccountsService {
    pub(in crate::api::admin::access) async fn directory_set(
        &self,
        principal: &Principal,
        request: DirectorySetRequest,
    ) -> Result<SignInSettings, Status> {
        let update = Update::of(request.change.as_ref());
        let change = parse_change(principal, request.change)?;
        let state = self.admin.state_for_update(&change).await?;
        if self.admin.answered(&change)?.is_some() {
            let stored =
                (state.sign_in.directory.as_ref()).and_then(|it| it.bind_password.as_ref());
            providers::check_repeated(&self.node, request.bind_password.as_deref(), stored).await?;
            return Ok(providers::view(&state));
        }
        // A request with only the secret changes that, and does not remove the settings.
        let unchanged = request
            .bind_password
            .is_some()
            .then(DirectorySettings::default);
        let written = request.directory.or(unchanged);
        let directory =
            written.map(|it| parse(&update.apply(it, providers::view(&state).directory)?));
        let mut directory = directory.transpose()?;
        let unsealed = Command::from(SignInCommand::SetDirectory(directory.clone()));
        (state.may_write(&unsealed)).map_err(|it| rejected(&state, &it))?;
        if let Some(new) = &mut directory {
            let entered = request.bind_password.as_deref();
            let stored = state.sign_in.directory.as_deref();
            keep_group_ids(new, stored);
            if keeps_password(new, entered, stored)? {
                new.bind_password = stored.and_then(|it| it.bind_password.clone());
            }
            if !request.skip_check {
                let password = match entered {
                    Some(password) => password.to_owned(),
                    None => providers::open(&self.node, new.bind_password.as_ref()).await?,
                };
                let client = Client::new(Arc::new(new.clone()), password);
                let probes = probe_all(&client).await;
                accept(&new.servers, &probes)?;
                if state.level >= SAFE_DEFAULTS {
                    for (_, groups) in probes.iter().flatten() {
                        let found = groups.ids_missing_from(new);
                        new.group_ids.extend(found);
                    }
                }
            }
            if let Some(password) = entered {
                new.bind_password = providers::seal(&self.node, "bind_password", password)?;
            }
        }
        let command = SignInCommand::SetDirectory(directory).into();
        self.admin.propose(&change, command).await?;
        Ok(providers::view(&self.admin.state()))
    }

    pub(in crate::api::admin::access) async fn directory_check(
        &self,
        _: &Principal,
        request: DirectoryCheckRequest,
    ) -> Result<DirectoryCheckReply, Status> {
        let typed = text("user", &request.user)?;
        let client = Client::current(&self.node).await.map_err(unusable)?;
        let client = client.ok_or_else(|| {
            let message =
                "the cluster has no directory; add one with: clusterctl auth directory set";
            status(Code::NotFound, "E-NOTFOUND", message)
        })?;
        client.forget_refusal().await;
        let probes = probe_all(&client).await;
        let servers = checks(&client.settings.servers, &probes);
        let working = probes.into_iter().find_map(Result::ok);
        let user = match working {
            Some((tree, groups)) if !typed.is_empty() => {
                describe(&client, &tree, &groups, &typed, self.node.clock().wall_ms()).await?
            }
            _ => None,
        };
        Ok(DirectoryCheckReply { servers, user })
    }
}

fn parse(settings: &DirectorySettings) -> Result<Directory, Status> {
    if !(1..=SERVERS_MAX).contains(&settings.servers.len()) {
        return Err(invalid(format!("servers: give 1 to {SERVERS_MAX} URLs")));
    }
    let mut servers = Vec::new();
    for server in &settings.servers {
        let url = text("servers", server)?;
        // The message omits the URL, which may contain a password.
        Server::parse(&url).map_err(|error| invalid(format!("servers: {error}")))?;
        servers.push(url);
    }
    let ca_pem = providers::certificates(&settings.ca_pem)?;
    if !ca_pem.is_empty() && tls_config(&ca_pem).is_err() {
        return Err(invalid("ca_pem: none of the certificates is valid"));
    }
    let user_attribute = text("user_attribute", &settings.user_attribute)?;
    let is_plain = |c: char| c.is_ascii_alphanumeric() || c == '-';
    if !user_attribute.chars().all(is_plain)
        || user_attribute.starts_with(|c: char| !c.is_ascii_alphabetic())
    {
        return Err(invalid(
            "user_attribute: expected an attribute's name, such as uid or mail",
        ));
    }
    Ok(Directory {
        servers,
        ca_pem,
        base_dn: text("base_dn", &settings.base_dn)?,
        bind_user: text("bind_user", &settings.bind_user)?,
        bind_password: None,
        user_attribute,
        groups: providers::groups(&settings.groups)?,
        group_ids: Default::default(),
    })
}

/// A group stays the same object for as long as it is configured, unless all servers are replaced.
fn keep_group_ids(new: &mut Directory, stored: Option<&Directory>) {
    if let Some(old) = stored.filter(|old| old.servers.iter().any(|it| new.servers.contains(it))) {
        new.group_ids = old.group_ids.clone();
        let groups = &new.groups;
        (new.group_ids).retain(|name, _| groups.iter().any(|it| it.group == *name));
    }
}

/// Whether the stored password stays. It may go only where it went before, or an administrator who does not know it could
/// have it sent to another server.
fn keeps_password(
    new: &Directory,
    entered: Option<&str>,
    stored: Option<&Directory>,
) -> Result<bool, Status> {
    let is_covered = |old: &Directory| {
        (&old.bind_user, &old.ca_pem) == (&new.bind_user, &new.ca_pem)
            && new.servers.iter().all(|it| old.servers.contains(it))
    };
    match (new.bind_user.is_empty(), entered) {
        (true, None | Some("")) => Ok(false),
        (true, Some(_)) => Err(invalid("bind_password: it needs a bind_user")),
        (false, Some("")) => Err(invalid("bind_password: the password is empty")),
        (false, Some(_)) => Ok(false),
        (false, None) if stored.is_some_and(is_covered) => Ok(true),
        (false, None) => Err(invalid(
            "bind_password: enter the password of bind_user; a stored one is not used with a new server, authority or account",
        )),
    }
}

async fn probe_all(client: &Client) -> Vec<Probe> {
    let servers = &client.settings.servers;
    let probes: Vec<_> = servers.iter().map(|url| probe(client, url)).collect();
    join_all(probes).await
}

async fn probe(client: &Client, url: &str) -> Probe {
    let tree = client.open(url).await?;
    let groups = Groups::resolve(&tree, &client.settings).await?;
    Ok((tree, groups))
}

fn checks(servers: &[String], probes: &[Probe]) -> Vec<DirectoryServerCheck> {
    let check = |(server, probe): (&String, &Probe)| DirectoryServerCheck {
        server: server.clone(),
        problem: match probe {
            Ok((_, groups)) => groups.problems.join("; "),
            Err(error) => error.to_string(),
        },
    };
    servers.iter().zip(probes).map(check).collect()
}

/// Accepts settings if one server works and has every group.
fn accept(servers: &[String], probes: &[Probe]) -> Result<(), Status> {
    let checks = checks(servers, probes);
    if checks.iter().any(|it| it.problem.is_empty()) {
        return Ok(());
    }
    if let Some(working) = probes.iter().position(Result::is_ok) {
        return Err(invalid(format!("groups: {}", checks[working].problem)));
    }
    let failures = checks
        .iter()
        .map(|it| format!("{}: {}", it.server, it.problem));
    Err(unusable(DirectoryError::Servers(failures.collect())))
}

async fn describe(
    client: &Client,
    tree: &Tree,
    groups: &Groups,
    typed: &str,
    now_ms: u64,
) -> Result<Option<DirectoryUser>, Status> {
    let person = match people::by_name(tree, typed).await.map_err(unusable)? {
        Found::One(person) => person,
        Found::Nothing => return Ok(None),
        Found::Several => {
            return Err(invalid(format!(
                "user: several accounts match `{typed}`, so nobody can sign in with this name"
            )));
        }
    };
    let is_service_account = client.is_service_account(tree, &person).await;
    if is_service_account.map_err(unusable)? {
        return Err(invalid(format!("user: {}", Refusal::ServiceAccount)));
    }
    let joined = groups.of(tree, &person).await.map_err(unusable)?;
    let disabled = person.is_disabled(now_ms);
    let problem = if groups::is_protected(tree, &person)
        .await
        .map_err(unusable)?
    {
        Refusal::Protected.to_string()
    } else if person.must_change_password(now_ms) {
        Refusal::PasswordExpired.to_string()
    } else {
        String::new()
    };
    let grant = groups::grant(&joined).filter(|_| !disabled && problem.is_empty());
    Ok(Some(DirectoryUser {
        dn: person.dn,
        problem,
        disabled,
        groups: joined.into_iter().map(|it| it.group).collect(),
        role: grant.as_ref().map_or("", |it| it.role.as_str()).to_owned(),
        tags: grant.as_ref().map(providers::tag_names).unwrap_or_default(),
    }))
}

/// Clients repeat a call that is `Unavailable`, and each repetition would try the password again.
fn unusable(error: DirectoryError) -> Status {
    let message = format!("cannot use the directory: {error}");
    status(Code::FailedPrecondition, "E-PROVIDER", message)
}

#[cfg(test)]
mod tests {
    use proto::admin::GroupAccess;

    use super::*;

    fn settings() -> DirectorySettings {
        DirectorySettings {
            servers: vec!["ldaps://dc1".into(), "ldap://dc2".into()],
            bind_user: "reader".into(),
            groups: vec![GroupAccess {
                group: "Operators".into(),
                role: "operator".into(),
                tags: Vec::new(),
            }],
            ..DirectorySettings::default()
        }
    }

    #[test]
    fn a_stored_password_goes_only_where_it_went_before() {
        let stored = parse(&settings()).unwrap();
        let keeps = |change: fn(&mut Directory), entered: Option<&str>| {
            let mut new = stored.clone();
            change(&mut new);
            keeps_password(&new, entered, Some(&stored)).ok()
        };
        assert_eq!(keeps(|it| it.groups.clear(), None), Some(true));
        assert_eq!(keeps(|it| it.servers.truncate(1), None), Some(true));
        assert_eq!(keeps(|it| it.servers[1].push('x'), None), None);
        assert_eq!(keeps(|it| it.ca_pem.push('x'), None), None);
        assert_eq!(keeps(|it| it.bind_user.push('x'), None), None);
        assert_eq!(keeps(|it| it.bind_user.push('x'), Some("new")), Some(false));
        assert_eq!(keeps(|_| (), Some("")), None);
        assert_eq!(keeps(|it| it.bind_user.clear(), None), Some(false));
        assert!(keeps_password(&stored, None, None).is_err());
    }

    #[test]
    fn a_wrong_setting_is_refused_by_name() {
        let refusal = |change: fn(&mut DirectorySettings)| {
            let mut wrong = settings();
            change(&mut wrong);
            parse(&wrong).unwrap_err().message().to_owned()
        };
        assert!(refusal(|it| it.servers.clear()).starts_with("servers:"));
        assert!(refusal(|it| it.groups.clear()).starts_with("groups:"));
        assert!(refusal(|it| it.user_attribute = "a)(b".into()).starts_with("user_attribute:"));
        let with_password = refusal(|it| it.servers[0] = "ldaps://ann:secret@dc1".into());
        assert!(with_password.starts_with("servers:") && !with_password.contains("secret"));
    }
}
