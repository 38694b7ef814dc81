//! Starts a session: in the cluster if possible, and otherwise only on this node.

use std::sync::Arc;
use std::time::Duration;

use axum::http::StatusCode;
use axum::http::request::Parts;
use proto::admin::{SessionView, SignInReply, SignInRequest};
use proto::token::{AccessToken, normalize_bearer, parse_bearer};

use super::end;
use crate::backend::{LocalViewer, Origin};
use crate::caller::{client, peer};
use crate::error::ApiError;
use crate::headers;
use crate::session::{self, COOKIE, Record};
use crate::state::Shared;

/// The longest session on one node.
const LIFETIME_MS: u64 = 12 * 3_600_000;
/// A session without a token cannot be revoked, so it is short.
const VIEWER_LIFETIME_MS: u64 = 3_600_000;
/// How long a sign-in with a token waits for the leader before it does without.
const LEADER_TIMEOUT: Duration = Duration::from_secs(10);

/// The result of a correct proof.
pub enum Outcome {
    SignedIn(SignedIn),
    /// The client must repeat the request with more fields.
    Incomplete(SignInReply),
}

/// A new session.
pub struct SignedIn {
    pub view: SessionView,
    pub recovery_codes: Vec<String>,
    /// The `Set-Cookie` header.
    pub cookie: String,
}

/// Passes a proof to the `Authentication` service, which also logs and counts its failure.
pub(crate) async fn with_proof(
    shared: &Arc<Shared>,
    request: &Parts,
    proof: SignInRequest,
) -> Result<Outcome, ApiError> {
    let reply = ask(shared, request, proof).await?;
    accept(shared, request, reply).await
}

/// Signs in with an access token. This also works without a quorum, below format level 4 and with an older leader.
pub async fn with_token(
    shared: &Arc<Shared>,
    request: &Parts,
    token: &str,
) -> Result<Outcome, ApiError> {
    let authorization = normalize_bearer(&format!("Bearer {token}"));
    if shared.signed_out.contains(&authorization) {
        return Err(ApiError::unauthenticated("that session has ended"));
    }
    let proof = SignInRequest {
        token: token.to_owned(),
        ..SignInRequest::default()
    };
    match tokio::time::timeout(LEADER_TIMEOUT, ask(shared, request, proof)).await {
        Ok(Ok(reply)) => return accept(shared, request, reply).await,
        Ok(Err(refusal)) if refusal.status == StatusCode::UNAUTHORIZED => return Err(refusal),
        Ok(Err(error)) => tracing::debug!(%error, "the cluster cannot open a session"),
        Err(_) => tracing::debug!("the leader did not open a session in time"),
    }
    let from = Origin::Client(peer(request));
    let holder = client(shared, from, Some(authorization.clone()));
    let view = holder.session().await.inspect_err(|error| {
        if error.status == StatusCode::UNAUTHORIZED {
            report_failure(request, &error.message);
        }
    })?;
    let cookie = store_locally(shared, request, &view, Some(&authorization), None).await?;
    let from = peer(request);
    tracing::info!(%from, user = view.user, role = view.role, "signed in on this node only");
    Ok(Outcome::SignedIn(SignedIn {
        view,
        recovery_codes: Vec::new(),
        cookie,
    }))
}

/// Signs in a user of the node's Unix socket: as an admin or, without a quorum, as a viewer on this node.
pub(super) async fn as_local_user(
    shared: &Arc<Shared>,
    request: &Parts,
    user: String,
) -> Result<Outcome, ApiError> {
    let proof = SignInRequest {
        local_user: user.clone(),
        ..SignInRequest::default()
    };
    match with_proof(shared, request, proof).await {
        Err(error) if error.code == "E-NOQUORUM" => {}
        outcome => return outcome,
    }
    let from = peer(request);
    let mut viewer = client(shared, Origin::Client(from), None);
    viewer.viewer = Some(LocalViewer(user));
    let mut view = viewer.session().await?;
    view.expires_at_ms = shared.backend.wall_ms() + VIEWER_LIFETIME_MS;
    let cookie = store_locally(shared, request, &view, None, None).await?;
    tracing::info!(target: "audit", %from, actor = view.user, "signed in as a viewer on this node only");
    Ok(Outcome::SignedIn(SignedIn {
        view,
        recovery_codes: Vec::new(),
        cookie,
    }))
}

/// Logs and counts a failure that the `Authentication` service has not seen.
pub(crate) fn report_failure(request: &Parts, cause: &str) {
    tracing::warn!(from = %peer(request), cause, "a web sign-in failed");
    metrics::counter!("clusterd_sign_in_failures_total").increment(1);
}

async fn ask(
    shared: &Shared,
    request: &Parts,
    proof: SignInRequest,
) -> Result<SignInReply, ApiError> {
    // Only a link that this node has issued on its Unix socket sets `local_user`.
    let origin = if proof.local_user.is_empty() {
        Origin::Client(peer(request))
    } else {
        Origin::SignIn(peer(request))
    };
    let path = "/baton.admin.v1.Authentication/SignIn";
    client(shared, origin, None).unary(path, proof).await
}

async fn accept(
    shared: &Arc<Shared>,
    request: &Parts,
    reply: SignInReply,
) -> Result<Outcome, ApiError> {
    let Some(view) = reply.session.clone() else {
        return Ok(Outcome::Incomplete(reply));
    };
    let token = AccessToken::parse(&reply.token).map_err(ApiError::internal)?;
    let cookie = if shared.backend.session(&token.id).is_some() {
        end_replaced(shared, request, &token.id).await;
        let left_ms = view.expires_at_ms.saturating_sub(shared.backend.wall_ms());
        session::cookie(&reply.token, left_ms)
    } else {
        // Below format level 4 the session is a plain token, and only this node's record says that it ends at sign-out.
        let (authorization, own) = (token.bearer(), Some(token.id.clone()));
        store_locally(shared, request, &view, Some(&authorization), own).await?
    };
    Ok(Outcome::SignedIn(SignedIn {
        view,
        recovery_codes: reply.recovery_codes,
        cookie,
    }))
}

/// Starts a session that only this node knows, and returns its `Set-Cookie` header. Without `authorization`, the
/// session is a [`LocalViewer`]'s.
async fn store_locally(
    shared: &Arc<Shared>,
    request: &Parts,
    view: &SessionView,
    authorization: Option<&str>,
    own_token: Option<String>,
) -> Result<String, ApiError> {
    let token_id = authorization
        .and_then(parse_bearer)
        .map_or("", |(id, _)| id);
    end_replaced(shared, request, token_id).await;
    let now_ms = shared.backend.wall_ms();
    let evicted = shared.sessions.make_room(&view.user, now_ms);
    end::revoke_unless_needed(shared, peer(request), evicted, token_id);
    let expires_at_ms = view.expires_at_ms.min(now_ms + LIFETIME_MS);
    let record = Record {
        user: view.user.clone(),
        expires_at_ms,
        own_token,
        is_local_viewer: authorization.is_none(),
    };
    let value = shared
        .sessions
        .create(record, authorization.unwrap_or_default())?;
    Ok(session::cookie(
        &value,
        expires_at_ms.saturating_sub(now_ms),
    ))
}

async fn end_replaced(shared: &Arc<Shared>, request: &Parts, new_token_id: &str) {
    if let Some(cookie) = headers::cookie(&request.headers, COOKIE) {
        end::replace(shared, peer(request), cookie, new_token_id).await;
    }
}
