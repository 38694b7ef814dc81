//! Starts and ends sessions.

mod oidc;

use std::net::SocketAddr;
use std::sync::Arc;

use axum::Router;
use axum::extract::{Request, State};
use axum::http::request::Parts;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use cluster_model::access::Role;
use proto::admin::{
    Change, Done, SessionGetRequest, SessionView, TokenCreateReply, TokenCreateRequest,
    TokenRevokeRequest,
};
use serde::Deserialize;

use crate::backend::Origin;
use crate::caller::{client, peer};
use crate::error::ApiError;
use crate::session::links::Grant;
use crate::session::oidc::Oidc;
use crate::session::{COOKIE, Record};
use crate::state::Shared;
use crate::{body, headers, rest};

/// The longest session.
const LIFETIME_S: u64 = 12 * 3_600;
/// The longest user name of an access token.
const NAME_BYTES_MAX: usize = 63;

/// The body of `POST /v1/session`.
#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum Proof {
    Token(String),
    Code(String),
}

/// A new session.
pub struct SignedIn {
    view: SessionView,
    /// The `Set-Cookie` header.
    pub cookie: String,
}

/// The routes for signing in and out.
pub fn router() -> Router<Arc<Shared>> {
    Router::new()
        .route("/v1/session", post(create).delete(delete))
        .route("/v1/session/methods", get(methods))
        .route("/v1/session/oidc", get(oidc::start))
        .route(oidc::CALLBACK_PATH, get(oidc::callback))
}

pub async fn create(
    State(shared): State<Arc<Shared>>,
    request: Request,
) -> Result<Response, ApiError> {
    let (request, body) = request.into_parts();
    // Another site must not sign the browser in to a session of its choice.
    if request.headers.contains_key(header::ORIGIN) {
        headers::check_origin(&request)?;
    }
    let proof =
        serde_json::from_value(body::json(&request.headers, body).await?).map_err(|_| {
            ApiError::invalid("the body: expected either `token` or `code`, as a string")
        })?;
    check_throttle(&shared, &request)?;
    let grant = match proof {
        Proof::Token(token) => Some(Grant::Token(format!("Bearer {}", token.trim()))),
        Proof::Code(code) => shared.links.redeem(&code, shared.backend.wall_ms()),
    };
    let signed_in = match grant {
        Some(Grant::Token(authorization)) => {
            with_token(&shared, &request, authorization, false).await
        }
        Some(Grant::LocalUser(user)) => {
            let reason = "web console sign-in with a link from the Unix socket";
            with_new_token(&shared, &request, &user, Role::Admin, reason).await
        }
        None => Err(ApiError::unauthenticated(
            "this sign-in link has expired or was already used; create another one: clusterctl ui",
        )),
    };
    let SignedIn { view, cookie } = signed_in.inspect_err(|error| {
        if error.status == StatusCode::UNAUTHORIZED {
            record_failure(&shared, &request, &error.message);
        }
    })?;
    Ok((
        [(header::SET_COOKIE, cookie)],
        rest::typed_response("SessionView", &view)?,
    )
        .into_response())
}

pub async fn delete(
    State(shared): State<Arc<Shared>>,
    request: Parts,
) -> Result<Response, ApiError> {
    if let Some(cookie) = headers::cookie(&request.headers, COOKIE) {
        headers::check_origin(&request)?;
        revoke(&shared, peer(&request), shared.sessions.remove(cookie));
    }
    Ok((
        StatusCode::NO_CONTENT,
        [(header::SET_COOKIE, cookie("", 0))],
    )
        .into_response())
}

pub async fn methods(State(shared): State<Arc<Shared>>) -> impl IntoResponse {
    let label = shared.oidc.as_ref().map(Oidc::label);
    axum::Json(serde_json::json!({ "oidc": label }))
}

pub fn check_throttle(shared: &Shared, request: &Parts) -> Result<(), ApiError> {
    match shared
        .sessions
        .throttle()
        .is_blocked(peer(request).ip(), shared.backend.wall_ms())
    {
        true => Err(ApiError::busy(
            "too many failed sign-ins from this address; wait one minute",
        )),
        false => Ok(()),
    }
}

pub fn record_failure(shared: &Shared, request: &Parts, cause: &str) {
    let from = peer(request);
    tracing::warn!(%from, cause, "a web sign-in failed");
    metrics::counter!("clusterd_sign_in_failures_total").increment(1);
    shared
        .sessions
        .throttle()
        .record_failure(from.ip(), shared.backend.wall_ms());
}

/// Creates an access token for a user whom this node has authenticated, and a session for it.
pub async fn with_new_token(
    shared: &Shared,
    request: &Parts,
    user: &str,
    role: Role,
    reason: &str,
) -> Result<SignedIn, ApiError> {
    let user = token_user(user);
    let creation = TokenCreateRequest {
        change: change(&user, reason),
        user,
        role: role.as_str().to_owned(),
        tags: Vec::new(),
        ttl_s: LIFETIME_S,
    };
    let node = client(shared, Origin::SignIn(peer(request)), None);
    let created: TokenCreateReply = node
        .unary("/baton.admin.v1.Admin/TokenCreate", creation)
        .await?;
    with_token(shared, request, format!("Bearer {}", created.token), true).await
}

async fn with_token(
    shared: &Shared,
    request: &Parts,
    authorization: String,
    is_own: bool,
) -> Result<SignedIn, ApiError> {
    let from = peer(request);
    let user = client(shared, Origin::Client(from), Some(authorization.clone()));
    let view: SessionView = user
        .unary("/baton.admin.v1.Sessions/SessionGet", SessionGetRequest {})
        .await?;
    let now_ms = shared.backend.wall_ms();
    let replaced =
        headers::cookie(&request.headers, COOKIE).and_then(|old| shared.sessions.remove(old));
    let ended = replaced
        .into_iter()
        .chain(shared.sessions.make_room(&view.user, now_ms));
    // A link may have been created with the token of the session that it replaces.
    revoke(
        shared,
        from,
        ended.filter(|old| old.own_token.as_ref() != Some(&view.token_id)),
    );
    let record = Record {
        user: view.user.clone(),
        expires_at_ms: view.expires_at_ms.min(now_ms + LIFETIME_S * 1_000),
        own_token: is_own.then(|| view.token_id.clone()),
    };
    let lifetime_s = record.expires_at_ms.saturating_sub(now_ms).div_ceil(1_000);
    let value = shared.sessions.create(record, &authorization)?;
    tracing::info!(%from, user = view.user, role = view.role, "signed in to the web console");
    Ok(SignedIn {
        view,
        cookie: cookie(&value, lifetime_s),
    })
}

/// Revokes the tokens that were created for ended sessions. Only a session knew its token's secret, so a failure, as
/// without a quorum, leaves no access behind.
fn revoke(shared: &Shared, from: SocketAddr, ended: impl IntoIterator<Item = Record>) {
    let requests = ended.into_iter().filter_map(|record| {
        let change = change(&record.user, "the web console session ended");
        record.own_token.map(|id| TokenRevokeRequest { change, id })
    });
    let requests: Vec<_> = requests.collect();
    let node = client(shared, Origin::SignIn(from), None);
    tokio::spawn(shared.stop.clone().run_until_cancelled_owned(async move {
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

fn change(actor: &str, reason: &str) -> Option<Change> {
    Some(Change {
        request_id: uuid::Uuid::new_v4().to_string(),
        reason: reason.to_owned(),
        actor: actor.to_owned(),
    })
}

fn cookie(value: &str, lifetime_s: u64) -> String {
    format!("{COOKIE}={value}; Path=/; Max-Age={lifetime_s}; Secure; HttpOnly; SameSite=Strict")
}

/// The nearest valid user name for an access token.
fn token_user(name: &str) -> String {
    let name = name.to_ascii_lowercase();
    let words = name.split(|c: char| !c.is_ascii_alphanumeric());
    let mut user = words
        .filter(|word| !word.is_empty())
        .collect::<Vec<_>>()
        .join("-");
    user.truncate(NAME_BYTES_MAX);
    match user.trim_end_matches('-') {
        "" => "local".to_owned(),
        user => user.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_login_name_becomes_a_valid_token_user() {
        assert_eq!(
            token_user("sso-First.Last@Example.com"),
            "sso-first-last-example-com"
        );
        for name in [
            "",
            "--",
            "DOMAIN\\user",
            "sso-利用者",
            &"ab.".repeat(40),
            &"a".repeat(99),
        ] {
            assert!(cluster_model::Name::new(token_user(name)).is_ok(), "{name}");
        }
    }
}
