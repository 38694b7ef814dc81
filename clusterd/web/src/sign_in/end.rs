//! Ends a session when its browser signs out, or signs in again.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use proto::admin::{Change, Done, SignOutRequest, TokenRevokeRequest};
use proto::token::AccessToken;
use tokio::task::JoinHandle;

use crate::backend::{Backend, Origin};
use crate::caller::client;
use crate::session::Record;
use crate::state::Shared;

/// How long a sign-out waits for the cluster. It continues in the background after that.
const SIGN_OUT_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause between attempts to end a session in the cluster.
const RETRY_PAUSE: Duration = Duration::from_secs(2);

/// Ends the session of a cookie. This node refuses it at once, even without a quorum.
pub async fn sign_out(shared: &Arc<Shared>, from: SocketAddr, cookie: &str) {
    match AccessToken::parse(cookie) {
        Ok(token) => {
            if let Some(closing) = close(shared, from, &token).await {
                let _ = tokio::time::timeout(SIGN_OUT_TIMEOUT, closing).await;
            }
        }
        Err(_) => revoke(shared, from, Vec::from_iter(shared.sessions.remove(cookie))),
    }
}

/// Ends the session of a cookie that is being replaced, unless the new session would end with it.
pub async fn replace(shared: &Arc<Shared>, from: SocketAddr, cookie: &str, new_token_id: &str) {
    let Ok(token) = AccessToken::parse(cookie) else {
        let ended = Vec::from_iter(shared.sessions.remove(cookie));
        return revoke_unless_needed(shared, from, ended, new_token_id);
    };
    let first = first_session(&*shared.backend, &token.id);
    let is_needed = needed_by(&*shared.backend, new_token_id).contains(&first);
    if !is_needed && shared.backend.session(&token.id).is_some() {
        close(shared, from, &token).await;
    }
}

/// Revokes the tokens of sessions that only this node knew, except those that a new session was started with.
pub(crate) fn revoke_unless_needed(
    shared: &Shared,
    from: SocketAddr,
    mut ended: Vec<Record>,
    new_token_id: &str,
) {
    let needed = needed_by(&*shared.backend, new_token_id);
    ended.retain(|it| it.own_token.as_ref().is_some_and(|id| !needed.contains(id)));
    revoke(shared, from, ended);
}

/// Lists a token and those that it ends with.
fn needed_by(backend: &dyn Backend, token_id: &str) -> Vec<String> {
    let parent = |id: &String| backend.session(id)?.parent.clone();
    std::iter::successors(Some(token_id.to_owned()), parent).collect()
}

/// Follows handovers back to the session that the person signed in to. Signing out ends that one too.
fn first_session(backend: &dyn Backend, token_id: &str) -> String {
    let continued = |id: &String| {
        let session = backend.session(id).filter(|it| it.is_handed_over)?;
        session.parent.clone()
    };
    let sessions = std::iter::successors(Some(token_id.to_owned()), continued);
    sessions.last().unwrap_or_default()
}

/// Refuses a session on this node, and returns the task that tries to end it in the cluster until it has expired.
async fn close(
    shared: &Arc<Shared>,
    from: SocketAddr,
    token: &AccessToken,
) -> Option<JoinHandle<Option<()>>> {
    let authorization = token.bearer();
    let holder = client(shared, Origin::Client(from), Some(authorization.clone()));
    let view = holder.session().await.ok()?;
    if shared.backend.session(&token.id).is_none() || !shared.signed_out.insert(&authorization) {
        return None;
    }
    let (shared, stop) = (shared.clone(), shared.stop.clone());
    Some(host_util::spawn(stop.run_until_cancelled_owned(
        async move {
            let change = change(&view.user);
            while shared.backend.wall_ms() < view.expires_at_ms {
                let (path, change) = ("/baton.admin.v1.Accounts/SignOut", change.clone());
                match holder.unary::<Done>(path, SignOutRequest { change }).await {
                    Err(error) if error.status.as_u16() != 401 => {
                        tracing::debug!(%error, "cannot end a session in the cluster yet");
                        tokio::time::sleep(RETRY_PAUSE).await;
                    }
                    _ => break,
                }
            }
            shared.signed_out.remove(&authorization);
        },
    )))
}

/// Revokes the tokens that were created for ended sessions of this node. Only a session knew its token's secret, so a
/// failure, as without a quorum, leaves no access behind.
fn revoke(shared: &Shared, from: SocketAddr, ended: Vec<Record>) {
    let requests = ended.into_iter().filter_map(|record| {
        let change = change(&record.user);
        record.own_token.map(|id| TokenRevokeRequest { change, id })
    });
    let requests: Vec<_> = requests.collect();
    let node = client(shared, Origin::SignIn(from), None);
    host_util::spawn(shared.stop.clone().run_until_cancelled_owned(async move {
        for request in requests {
            if let Err(error) = node
                .unary::<Done>("/baton.admin.v1.Admin/TokenRevoke", request)
                .await
            {
                tracing::debug!(%error, "cannot revoke the token of an ended web session");
            }
        }
    }));
}

fn change(actor: &str) -> Option<Change> {
    Some(Change {
        request_id: uuid::Uuid::new_v4().to_string(),
        reason: "the web console session ended".to_owned(),
        actor: actor.to_owned(),
        clear: Vec::new(),
    })
}
