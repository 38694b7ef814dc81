//! Signs people in with their accounts in Active Directory or another LDAP directory.
//!
//! ```text
//!  find:   TLS ─► bind as the service account ─► search for the name ─► Candidate    (any server)
//!  verify: groups ─► bind as the person ─► Verified                                   (the same server)
//! ```

pub(in crate::api::admin) mod recheck;
mod settings;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use cluster_model::replicated::state::sign_in::{Grant, Realm};
use tokio::sync::{Semaphore, SemaphorePermit};
use tonic::{Code, Status};

use super::sign_in::Verified;
use crate::api::admin::error::status;
use crate::clients::ldap::client::Client;
use crate::clients::ldap::connection::Bind;
use crate::clients::ldap::error::{DirectoryError, within};
use crate::clients::ldap::groups::{self, Groups};
use crate::clients::ldap::people::{self, Person};
use crate::clients::ldap::tree::{Found, Tree};
use crate::member::NodeHandle;

/// Anyone can cause a lookup, and each has its own connection.
const LOOKUPS_MAX: usize = 8;
/// Together, these three stay below the time for which a node waits for the leader's verdict.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(5);
const FIND_TIMEOUT: Duration = Duration::from_secs(20);
const VERIFY_TIMEOUT: Duration = Duration::from_secs(12);
/// The directory's failures do not count against a client, so their log lines need a limit of their own.
const LOG_INTERVAL_MS: u64 = 10_000;

static LOOKUPS: Semaphore = Semaphore::const_new(LOOKUPS_MAX);

/// An account whose password has not been verified yet.
pub(super) struct Candidate {
    node: NodeHandle,
    client: Arc<Client>,
    tree: Tree,
    account: Person,
    _permit: SemaphorePermit<'static>,
}

/// The reason why an account cannot sign in. Only administrators may see it.
#[derive(Debug, thiserror::Error)]
pub(super) enum Refusal {
    #[error("the account is disabled or has expired")]
    Disabled,
    #[error(
        "this account searches the directory, so it cannot sign in; failed sign-ins could lock it"
    )]
    ServiceAccount,
    #[error("none of the account's groups has a role")]
    NoRole,
    #[error("the password has expired or was reset; change it in the directory")]
    PasswordExpired,
    #[error(
        "members of Protected Users cannot use a password over LDAP; use OIDC or another account"
    )]
    Protected,
    #[error("the directory refused the password: {0}")]
    Bind(String),
}

/// Finds the one account that a typed name denotes.
pub(super) async fn find(node: &NodeHandle, typed: &str) -> Result<Option<Candidate>, Status> {
    let Ok(Ok(permit)) = tokio::time::timeout(QUEUE_TIMEOUT, LOOKUPS.acquire()).await else {
        let message = "too many sign-ins at once; try again";
        return Err(status(Code::Unavailable, "E-BUSY", message));
    };
    let client = Client::current(node).await;
    let Some(client) = client.map_err(|error| unusable(node, &error))? else {
        return Ok(None);
    };
    let lookup = client.on_any_server(|tree| async move {
        let found = people::by_name(&tree, typed).await?;
        Ok((tree, found))
    });
    let lookup = within(FIND_TIMEOUT, lookup).await;
    match lookup.map_err(|error| unusable(node, &error))? {
        (tree, Found::One(account)) => Ok(Some(Candidate {
            node: node.clone(),
            client,
            tree,
            account,
            _permit: permit,
        })),
        (_, Found::Several) => {
            tracing::warn!(user = typed, "several directory accounts have this name");
            Ok(None)
        }
        (_, Found::Nothing) => Ok(None),
    }
}

impl Candidate {
    /// Returns the identifier that the account keeps when it is renamed or moved.
    pub(super) fn subject(&self) -> &str {
        &self.account.subject
    }

    /// Returns the login name, as the directory spells it.
    pub(super) fn person(&self) -> &str {
        &self.account.login
    }

    /// The outer error means that the directory gave no verdict.
    pub(super) async fn verify(self, password: &str) -> Result<Result<Verified, Refusal>, Status> {
        let (account, now_ms) = (&self.account, self.node.clock().wall_ms());
        let verdict = verdict(&self.client, self.tree, account, password, now_ms);
        let verdict = within(VERIFY_TIMEOUT, verdict).await;
        let grant = verdict.map_err(|error| unusable(&self.node, &error))?;
        Ok(grant.map(|it| Verified::new(Realm::Directory, &account.subject, &account.login, it)))
    }
}

/// Tries the password once. A second server would count a second failure against the account.
///
/// Only accounts that can sign in are tried, so that nobody can lock others through Baton, least of all its own.
async fn verdict(
    client: &Client,
    tree: Tree,
    account: &Person,
    password: &str,
    now_ms: u64,
) -> Result<Result<Grant, Refusal>, DirectoryError> {
    if account.is_disabled(now_ms) {
        return Ok(Err(Refusal::Disabled));
    }
    if client.is_service_account(&tree, account).await? {
        return Ok(Err(Refusal::ServiceAccount));
    }
    let groups = Groups::resolve(&tree, &client.settings).await?;
    let Some(grant) = groups::grant(&groups.of(&tree, account).await?) else {
        return Ok(Err(Refusal::NoRole));
    };
    // FreeIPA would accept the bind.
    if account.must_change_password(now_ms) {
        return Ok(Err(Refusal::PasswordExpired));
    }
    Ok(match tree.connection.bind(&account.dn, password).await? {
        Bind::Accepted => Ok(grant),
        Bind::MustChangePassword => Err(Refusal::PasswordExpired),
        Bind::Refused(answer) => Err(Refusal::Bind(answer)),
    })
}

/// Logs the cause, and keeps it from a caller who has not signed in.
fn unusable(node: &NodeHandle, error: &DirectoryError) -> Status {
    static LOGGED_INTERVAL: AtomicU64 = AtomicU64::new(0);
    let interval = node.clock().wall_ms() / LOG_INTERVAL_MS;
    if LOGGED_INTERVAL.swap(interval, Ordering::Relaxed) != interval {
        tracing::warn!(%error, "cannot use the directory for a sign-in");
    }
    let message = "the directory is not available; try again later, or sign in as a local user. An administrator can find the cause with: clusterctl auth directory check";
    status(Code::Unavailable, "E-PROVIDER", message)
}
