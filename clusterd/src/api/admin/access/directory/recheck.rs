//! The leader's task that ends the sessions of directory users who could no longer sign in with the same access, and the
//! tokens that they created. It also records which object each configured group is.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cluster_model::ClusterState;
use cluster_model::replicated::command::SignInCommand;
use cluster_model::replicated::level::SAFE_DEFAULTS;
use cluster_model::replicated::state::sign_in::{Directory, Grant, Realm};

use crate::base::faults::OptionalPart;
use crate::clients::ldap::client::Client;
use crate::clients::ldap::error::DirectoryError;
use crate::clients::ldap::groups::{self, Groups};
use crate::clients::ldap::people;
use crate::clients::ldap::tree::{Found, Tree};
use crate::member::NodeHandle;

const RECHECK_INTERVAL: Duration = Duration::from_secs(60);
/// The pause after a failure, so that an alert ends soon after its cause.
const RETRY_INTERVAL: Duration = Duration::from_secs(15);
/// The delay until a change of the settings or of the leader is noticed.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Keeps a log entry small.
const SESSIONS_PER_ENTRY_MAX: usize = 256;

/// The ID and the access of each session, by subject. A token that the person created has no access listed.
type Sessions = BTreeMap<String, Vec<(String, Option<Grant>)>>;

/// The result of comparing the sessions with one server.
struct Findings {
    outdated: Vec<String>,
    new_group_ids: BTreeMap<String, String>,
    problems: Vec<String>,
}

pub(in crate::api::admin) async fn run(node: NodeHandle) {
    loop {
        let Some(settings) = settings_to_enforce(&node) else {
            node.faults().set(OptionalPart::Directory, None);
            tokio::time::sleep(POLL_INTERVAL).await;
            continue;
        };
        tokio::select! {
            () = recheck_regularly(&node, &settings) => {}
            () = async {
                while is_in_force(&node, &settings) {
                    tokio::time::sleep(POLL_INTERVAL).await;
                }
            } => {}
        }
    }
}

/// Returns the directory's settings if this node leads.
fn settings_to_enforce(node: &NodeHandle) -> Option<Arc<Directory>> {
    let member = node.member().filter(|it| it.log.raft.is_leader())?;
    member.state().sign_in.directory.clone()
}

fn is_in_force(node: &NodeHandle, settings: &Arc<Directory>) -> bool {
    settings_to_enforce(node).is_some_and(|it| it == *settings)
}

async fn recheck_regularly(node: &NodeHandle, settings: &Arc<Directory>) {
    loop {
        let (problems, pause) = match recheck(node, settings).await {
            Ok(problems) => (problems.join("; "), RECHECK_INTERVAL),
            Err(error) => (error.to_string(), RETRY_INTERVAL),
        };
        let fault = Some(problems).filter(|it| !it.is_empty());
        node.faults().set(OptionalPart::Directory, fault);
        tokio::time::sleep(pause).await;
    }
}

/// Ends the outdated sessions, and returns the problems that did not prevent this. A failure ends no session.
async fn recheck(
    node: &NodeHandle,
    settings: &Arc<Directory>,
) -> Result<Vec<String>, DirectoryError> {
    let (Some(member), Some(client)) = (node.member(), Client::current(node).await?) else {
        return Ok(Vec::new());
    };
    // Sessions that open from now on may rest on newer answers than those below.
    let now_ms = node.clock().wall_ms();
    let sessions = sessions(&member.state(), now_ms);
    let findings = client.on_any_server(|tree| compare(tree, settings, &sessions, now_ms));
    let findings = findings.await?;
    for ids in findings.outdated.chunks(SESSIONS_PER_ENTRY_MAX) {
        if !is_in_force(node, settings) {
            break;
        }
        let command = SignInCommand::CloseSessions { ids: ids.to_vec() };
        match member.log.propose_own(command.into()).await {
            Ok(_) => tracing::info!(?ids, "ended sessions whose directory account has changed"),
            Err(error) => tracing::warn!(%error, "cannot end outdated directory sessions"),
        }
    }
    let ids = findings.new_group_ids;
    if !ids.is_empty() && member.state().level >= SAFE_DEFAULTS && is_in_force(node, settings) {
        let command = SignInCommand::IdentifyGroups { ids };
        if let Err(error) = member.log.propose_own(command.into()).await {
            tracing::warn!(%error, "cannot record the directory's groups");
        }
    }
    Ok(findings.problems)
}

fn sessions(state: &ClusterState, now_ms: u64) -> Sessions {
    let mut sessions = Sessions::new();
    for (id, session) in &state.sign_in.sessions {
        if let Some(token) = state.trust.access_tokens.get(id)
            && session.realm == Realm::Directory
            && token.expires_at_ms > now_ms
        {
            let grant = Grant {
                role: token.role,
                tags: token.tags.clone(),
            };
            let of_subject = sessions.entry(session.subject.clone()).or_default();
            of_subject.push((id.clone(), Some(grant)));
        }
    }
    for (id, creator) in &state.sign_in.creators {
        if let Some(subject) = creator.subject_in(Realm::Directory)
            && state.trust.access_tokens.contains_key(id)
        {
            let of_subject = sessions.entry(subject.to_owned()).or_default();
            of_subject.push((id.clone(), None));
        }
    }
    sessions
}

async fn compare(
    tree: Tree,
    settings: &Directory,
    sessions: &Sessions,
    now_ms: u64,
) -> Result<Findings, DirectoryError> {
    let groups = Groups::resolve(&tree, settings).await?;
    let (mut outdated, mut account_problem) = (Vec::new(), None);
    for (subject, open) in sessions {
        let (found, is_certain) = match standing(&tree, &groups, subject, now_ms).await {
            // This person could not sign in either, and must not prevent the check of the others.
            Err(error @ (DirectoryError::HiddenGroups(_) | DirectoryError::TooManyGroups(_))) => {
                account_problem = Some(error.to_string());
                (Standing::Gone, false)
            }
            found => (found?, true),
        };
        // A person can sign in again, but a token is gone for good, so a group that cannot be read must not end it.
        let (grant, is_certain) = match found {
            Standing::Gone => (None, is_certain),
            Standing::Has(grant) => (grant, groups.problems.is_empty()),
        };
        let differing = open.iter().filter(|(_, access)| match access {
            Some(_) => *access != grant,
            None => is_certain && !grant.as_ref().is_some_and(Grant::is_full),
        });
        outdated.extend(differing.map(|it| it.0.clone()));
    }
    Ok(Findings {
        outdated,
        new_group_ids: groups.ids_missing_from(settings),
        problems: groups.problems.into_iter().chain(account_problem).collect(),
    })
}

/// What the directory says about a person.
enum Standing {
    /// The account is disabled or does not exist.
    Gone,
    /// The access that the person's groups give.
    Has(Option<Grant>),
}

async fn standing(
    tree: &Tree,
    groups: &Groups,
    subject: &str,
    now_ms: u64,
) -> Result<Standing, DirectoryError> {
    match people::by_subject(tree, subject).await? {
        Found::One(person) if !person.is_disabled(now_ms) => Ok(Standing::Has(groups::grant(
            &groups.of(tree, &person).await?,
        ))),
        Found::One(_) | Found::Nothing | Found::Several => Ok(Standing::Gone),
    }
}
