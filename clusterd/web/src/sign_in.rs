//! The routes that start, continue and end sessions.

mod end;
mod oidc;
mod start;

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::request::Parts;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use proto::admin::{PasswordProof, SignInMethodsReply, SignInMethodsRequest, SignInRequest};
use proto::token::AccessToken;
use serde::Deserialize;
use serde_json::{Value, json};

use self::start::Outcome;
use crate::backend::Origin;
use crate::caller::{Caller, client, peer};
use crate::error::ApiError;
use crate::session::links::Grant;
use crate::session::{self, COOKIE};
use crate::state::Shared;
use crate::{body, headers, rest};

/// The body of `POST /v1/session`.
#[derive(Deserialize)]
#[serde(untagged, deny_unknown_fields)]
enum Proof {
    Token {
        token: String,
    },
    /// The code of a link, or a handover code.
    Code {
        code: String,
    },
    Password {
        user: String,
        password: String,
        code: Option<String>,
        new_password: Option<String>,
        set_up_totp: Option<bool>,
        totp_secret: Option<String>,
        totp_code: Option<String>,
    },
}

/// The routes for signing in and out.
pub fn router() -> Router<Arc<Shared>> {
    Router::new()
        .route("/v1/session", post(create).delete(delete))
        .route("/v1/session/methods", get(methods))
        .route("/v1/session/handover", get(handover))
        .route("/v1/session/oidc", get(oidc::start))
        .route(oidc::CALLBACK_PATH, get(oidc::callback))
}

async fn create(State(shared): State<Arc<Shared>>, request: Request) -> Result<Response, ApiError> {
    let (request, body) = request.into_parts();
    // Another site must not sign the browser in to a session of its choice.
    if request.headers.contains_key(header::ORIGIN) {
        headers::check_origin(&request)?;
    }
    // The parser's error could quote a password.
    let proof = serde_json::from_value(body::json(&request.headers, body).await?).map_err(|_| {
        ApiError::invalid(
            "the body: expected either `token`, or `code`, or `user` and `password`; see /v1/openapi.json",
        )
    })?;
    match prove(&shared, &request, proof).await? {
        Outcome::SignedIn(new) => {
            let mut view = rest::typed_json("SessionView", &new.view)?;
            if !new.recovery_codes.is_empty() {
                view["recovery_codes"] = new.recovery_codes.into();
            }
            Ok(([(header::SET_COOKIE, new.cookie)], Json(view)).into_response())
        }
        Outcome::Incomplete(reply) => {
            let step = json!({ "step": reply.step, "totp_secret": reply.totp_secret, "totp_uri": reply.totp_uri });
            Ok((StatusCode::ACCEPTED, Json(step)).into_response())
        }
    }
}

async fn prove(shared: &Arc<Shared>, request: &Parts, proof: Proof) -> Result<Outcome, ApiError> {
    let outcome = match proof {
        Proof::Token { token } => {
            check_throttle(shared, request)?;
            start::with_token(shared, request, token.trim()).await
        }
        Proof::Code { code } => {
            check_throttle(shared, request)?;
            redeem(shared, request, code).await
        }
        // The leader limits passwords for the whole cluster.
        Proof::Password {
            user,
            password,
            code,
            new_password,
            set_up_totp,
            totp_secret,
            totp_code,
        } => {
            let password = Some(PasswordProof {
                user,
                password,
                code: code.unwrap_or_default(),
                new_password: new_password.unwrap_or_default(),
                set_up_totp: set_up_totp.unwrap_or_default(),
                totp_secret: totp_secret.unwrap_or_default(),
                totp_code: totp_code.unwrap_or_default(),
            });
            let proof = SignInRequest {
                password,
                ..SignInRequest::default()
            };
            return start::with_proof(shared, request, proof).await;
        }
    };
    outcome.inspect_err(|error| {
        if error.status == StatusCode::UNAUTHORIZED {
            count_for_throttle(shared, request);
        }
    })
}

async fn redeem(shared: &Arc<Shared>, request: &Parts, code: String) -> Result<Outcome, ApiError> {
    let mut proof = SignInRequest::default();
    match shared.links.redeem(&code, shared.backend.wall_ms()) {
        Some(Grant::Token(authorization)) => {
            let token = authorization.trim_start_matches("Bearer ");
            return start::with_token(shared, request, token).await;
        }
        Some(Grant::LocalUser(user)) => return start::as_local_user(shared, request, user).await,
        // A link's code has no dot.
        None if code.contains('.') => proof.handover = code,
        None => {
            let message = "this sign-in link has expired, was already used or is for another node; create another one: clusterctl ui";
            start::report_failure(request, message);
            return Err(ApiError::unauthenticated(message));
        }
    }
    start::with_proof(shared, request, proof).await
}

async fn delete(State(shared): State<Arc<Shared>>, request: Parts) -> Result<Response, ApiError> {
    if let Some(cookie) = headers::cookie(&request.headers, COOKIE) {
        headers::check_origin(&request)?;
        end::sign_out(&shared, peer(&request), cookie).await;
    }
    let forget = [(header::SET_COOKIE, session::cookie("", 0))];
    Ok((StatusCode::NO_CONTENT, forget).into_response())
}

async fn methods(
    State(shared): State<Arc<Shared>>,
    request: Parts,
) -> Result<Json<Value>, ApiError> {
    let path = "/baton.admin.v1.Authentication/SignInMethods";
    let anyone = client(&shared, Origin::Client(peer(&request)), None);
    let reply: SignInMethodsReply = anyone.unary(path, SignInMethodsRequest {}).await?;
    let methods = json!({ "oidc": reply.oidc, "password": reply.password });
    Ok(Json(methods))
}

/// Returns what the console needs to continue its session on another node after this one has failed.
async fn handover(
    State(shared): State<Arc<Shared>>,
    request: Parts,
) -> Result<Json<Value>, ApiError> {
    let cookie = headers::cookie(&request.headers, COOKIE)
        .filter(|_| !request.headers.contains_key(header::AUTHORIZATION))
        .ok_or_else(|| ApiError::unauthenticated("this route needs a session cookie"))?;
    Caller::of(&shared, &request)?.client.session().await?;
    let token = AccessToken::parse(cookie).ok();
    let session = (token.as_ref()).and_then(|token| shared.backend.session(&token.id));
    let is_unused = (session.as_ref()).is_some_and(|it| it.handover_hash.is_some());
    let consoles = shared.backend.other_consoles().into_iter();
    let nodes: Vec<Value> = consoles
        .map(|(name, url)| json!({ "name": name, "url": url }))
        .collect();
    Ok(Json(json!({
        "code": token.filter(|_| is_unused).map(|token| token.handover_code()),
        "realm": session.as_ref().map(|it| it.realm),
        "person": session.as_ref().map(|it| &it.person),
        "nodes": nodes,
    })))
}

/// Applies this node's limit on failures with tokens and links. They cannot be guessed, but each one is logged.
fn check_throttle(shared: &Shared, request: &Parts) -> Result<(), ApiError> {
    let (client, now_ms) = (peer(request).ip().into(), shared.backend.wall_ms());
    let blocked_ms = shared.sessions.throttle().blocked_ms(&client, now_ms);
    match blocked_ms {
        Some(_) => Err(ApiError::busy(
            "too many failed sign-ins from this address; wait one minute",
        )),
        None => Ok(()),
    }
}

fn count_for_throttle(shared: &Shared, request: &Parts) {
    let (client, now_ms) = (peer(request).ip().into(), shared.backend.wall_ms());
    shared.sessions.throttle().record_failure(client, now_ms);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_body_has_exactly_one_proof() {
        let parse = |body: Value| serde_json::from_value::<Proof>(body).ok();
        let link = parse(json!({"code": "c"}));
        assert!(matches!(link, Some(Proof::Code { .. })));
        let second_factor = parse(json!({"user": "u", "password": "p", "code": "c"}));
        assert!(matches!(second_factor, Some(Proof::Password { .. })));
        for refused in [
            json!({}),
            json!({"token": "t", "code": "c"}),
            json!({"user": "u", "code": "c"}),
            json!({"user": "u", "password": "p", "token": "t"}),
            json!({"local_user": "root"}),
        ] {
            assert!(parse(refused.clone()).is_none(), "{refused}");
        }
    }
}
