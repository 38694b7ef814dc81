//! Sign-in through an OpenID Connect provider: the redirect to the provider, and its callback.

use std::collections::HashMap;
use std::sync::Arc;

use axum::extract::State;
use axum::http::request::Parts;
use axum::http::{StatusCode, header};
use axum::response::{AppendHeaders, IntoResponse, Redirect, Response};
use openidconnect::url::Url;
use proto::admin::{OidcProof, SignInRequest};

use super::start::{Outcome, report_failure, with_proof};
use super::{check_throttle, count_for_throttle};
use crate::error::{ApiError, quoted};
use crate::headers;
use crate::session::oidc::{Attempt, OidcError, TOO_MANY_GROUPS};
use crate::state::Shared;

pub const CALLBACK_PATH: &str = "/v1/session/oidc/callback";

/// Holds an [`Attempt`] in the browser, so that unfinished sign-ins cost the server nothing, and any node can finish one.
const ATTEMPT_COOKIE: &str = "__Host-baton-oidc";
/// The time that a user has to sign in at the provider.
const ATTEMPT_LIFETIME_S: u32 = 600;

/// A callback without a code to redeem.
#[derive(Debug, thiserror::Error)]
enum CallbackError {
    #[error("the OIDC provider refused the user: {0}")]
    Denied(String),
    #[error("the OIDC callback does not belong to a sign-in that this browser started")]
    Expired,
}

pub async fn start(
    State(shared): State<Arc<Shared>>,
    request: Parts,
) -> Result<Response, ApiError> {
    let (url, attempt) = match begin(&shared, &request).await.ok_or_else(not_configured)? {
        Ok(begun) => begun,
        Err(error) => {
            tracing::warn!(cause = error.to_string(), "cannot start an OIDC sign-in");
            return Ok(failed("provider").into_response());
        }
    };
    let value = format!("{}.{}.{}", attempt.state, attempt.nonce, attempt.verifier);
    let cookie = attempt_cookie(&value, ATTEMPT_LIFETIME_S);
    Ok(([(header::SET_COOKIE, cookie)], Redirect::to(url.as_str())).into_response())
}

/// Returns `None` if there is no provider.
async fn begin(shared: &Shared, request: &Parts) -> Option<Result<(Url, Attempt), OidcError>> {
    let provider = match shared.backend.oidc_provider() {
        Some(provider) => provider,
        None => match shared.oidc_table.as_ref()?.provider() {
            Ok(provider) => Arc::new(provider),
            Err(error) => return Some(Err(error.into())),
        },
    };
    Some(shared.oidc.begin(&provider, redirect_uri(request)).await)
}

pub async fn callback(
    State(shared): State<Arc<Shared>>,
    request: Parts,
) -> Result<Response, ApiError> {
    if shared.backend.oidc_provider().is_none() && shared.oidc_table.is_none() {
        return Err(not_configured());
    }
    check_throttle(&shared, &request)?;
    let forget = (header::SET_COOKIE, attempt_cookie("", 0));
    let proof = match read_proof(&request) {
        Ok(proof) => SignInRequest {
            oidc: Some(proof),
            ..SignInRequest::default()
        },
        Err(error) => {
            report_failure(&request, &error.to_string());
            count_for_throttle(&shared, &request);
            let kind = match error {
                CallbackError::Denied(_) => "denied",
                CallbackError::Expired => "expired",
            };
            return Ok(([forget], failed(kind)).into_response());
        }
    };
    let kind = match with_proof(&shared, &request, proof).await {
        Ok(Outcome::SignedIn(session)) => {
            let cookies = AppendHeaders([forget, (header::SET_COOKIE, session.cookie)]);
            return Ok((cookies, Redirect::to("/#/")).into_response());
        }
        Ok(Outcome::Incomplete(_)) => "unavailable",
        Err(error) => match error.status {
            StatusCode::TOO_MANY_REQUESTS => return Err(error),
            StatusCode::UNAUTHORIZED => "denied",
            StatusCode::FORBIDDEN if error.message.ends_with(TOO_MANY_GROUPS) => "too-many-groups",
            StatusCode::FORBIDDEN => "no-role",
            _ if error.code == "E-PROVIDER" => "provider",
            _ => {
                tracing::warn!(%error, "cannot finish an OIDC sign-in");
                "unavailable"
            }
        },
    };
    Ok(([forget], failed(kind)).into_response())
}

fn read_proof(request: &Parts) -> Result<OidcProof, CallbackError> {
    let query = request.uri.query().unwrap_or_default();
    let mut query: HashMap<String, String> = form_urlencoded::parse(query.as_bytes())
        .into_owned()
        .collect();
    let attempt = headers::cookie(&request.headers, ATTEMPT_COOKIE).and_then(|value| {
        let mut values = value.split('.').map(str::to_owned);
        Some(Attempt {
            state: values.next()?,
            nonce: values.next()?,
            verifier: values.next()?,
        })
    });
    let attempt = attempt.filter(|attempt| query.get("state") == Some(&attempt.state));
    let attempt = attempt.ok_or(CallbackError::Expired)?;
    let code = query.remove("code").ok_or_else(|| {
        CallbackError::Denied(quoted(query.get("error").map_or("", String::as_str)))
    })?;
    Ok(OidcProof {
        code,
        redirect_uri: redirect_uri(request),
        nonce: attempt.nonce,
        verifier: attempt.verifier,
    })
}

/// Returns to the sign-in page. The browser learns only the kind of failure; the details go to the log.
fn failed(kind: &str) -> Redirect {
    Redirect::to(&format!("/#/sign-in?error={kind}"))
}

fn not_configured() -> ApiError {
    ApiError::not_found("OIDC is not configured; see: clusterctl auth oidc set --help")
}

/// The provider accepts only registered redirect URIs, so a forged `Host` header gains nothing.
fn redirect_uri(request: &Parts) -> String {
    headers::own_origin(request).unwrap_or_default() + CALLBACK_PATH
}

/// `SameSite=Lax`, because the callback is a navigation from the provider's site.
fn attempt_cookie(value: &str, lifetime_s: u32) -> String {
    format!(
        "{ATTEMPT_COOKIE}={value}; Path=/; Max-Age={lifetime_s}; Secure; HttpOnly; SameSite=Lax"
    )
}
