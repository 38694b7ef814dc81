//! Sign-in through an OpenID Connect provider: the redirect to the provider, and its callback.

use std::collections::HashMap;
use std::sync::Arc;

use axum::extract::State;
use axum::http::header;
use axum::http::request::Parts;
use axum::response::{AppendHeaders, IntoResponse, Redirect, Response};

use crate::error::{ApiError, quoted};
use crate::headers;
use crate::session::oidc::{Attempt, Oidc, ProviderError};
use crate::sign_in::{self, SignedIn};
use crate::state::Shared;

pub const CALLBACK_PATH: &str = "/v1/session/oidc/callback";

/// Holds an [`Attempt`] in the browser, so that unfinished sign-ins cost the server nothing.
const ATTEMPT_COOKIE: &str = "__Host-baton-oidc";
/// The time that a user has to sign in at the provider.
const ATTEMPT_LIFETIME_S: u32 = 600;

/// A failed sign-in. The browser learns only the kind; the details go to the log.
#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error("the OIDC provider refused the user: {0}")]
    Denied(String),
    #[error("the OIDC user {0} is in no group that has a role")]
    NoRole(String),
    #[error("the OIDC callback does not belong to a sign-in that this browser started")]
    Expired,
    #[error("OIDC: {0}")]
    Provider(#[from] ProviderError),
    #[error(transparent)]
    Unavailable(#[from] ApiError),
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        let kind = match self {
            Failure::Denied(_) => "denied",
            Failure::NoRole(_) => "no-role",
            Failure::Expired => "expired",
            Failure::Provider(_) => "provider",
            Failure::Unavailable(_) => "unavailable",
        };
        Redirect::to(&format!("/#/sign-in?error={kind}")).into_response()
    }
}

pub async fn start(
    State(shared): State<Arc<Shared>>,
    request: Parts,
) -> Result<Response, ApiError> {
    Ok(
        match configured(&shared)?.begin(redirect_uri(&request)).await {
            Ok((
                url,
                Attempt {
                    state,
                    nonce,
                    verifier,
                },
            )) => {
                let cookie =
                    attempt_cookie(&format!("{state}.{nonce}.{verifier}"), ATTEMPT_LIFETIME_S);
                ([(header::SET_COOKIE, cookie)], Redirect::to(url.as_str())).into_response()
            }
            Err(error) => {
                tracing::warn!(cause = error.to_string(), "cannot start an OIDC sign-in");
                Failure::from(error).into_response()
            }
        },
    )
}

pub async fn callback(
    State(shared): State<Arc<Shared>>,
    request: Parts,
) -> Result<Response, ApiError> {
    let oidc = configured(&shared)?;
    sign_in::check_throttle(&shared, &request)?;
    let forget = (header::SET_COOKIE, attempt_cookie("", 0));
    Ok(match finish(&shared, oidc, &request).await {
        Ok(session) => {
            let cookies = AppendHeaders([forget, (header::SET_COOKIE, session.cookie)]);
            (cookies, Redirect::to("/#/")).into_response()
        }
        Err(failure) => {
            sign_in::record_failure(&shared, &request, &failure.to_string());
            ([forget], failure).into_response()
        }
    })
}

async fn finish(shared: &Shared, oidc: &Oidc, request: &Parts) -> Result<SignedIn, Failure> {
    let query = request.uri.query().unwrap_or_default();
    let mut query: HashMap<_, _> = form_urlencoded::parse(query.as_bytes())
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
    let attempt = attempt.ok_or(Failure::Expired)?;
    let code = query.remove("code");
    let code =
        code.ok_or_else(|| Failure::Denied(quoted(query.get("error").map_or("", String::as_str))))?;
    let claims = oidc.finish(redirect_uri(request), code, attempt).await?;
    let subject = claims["sub"].as_str().unwrap_or_default();
    let user = oidc.config.user(&claims).unwrap_or(subject);
    let role = oidc
        .config
        .role(&claims)
        .ok_or_else(|| Failure::NoRole(quoted(user)))?;
    let reason = format!(
        "web console sign-in of {} through OIDC, subject {}",
        quoted(user),
        quoted(subject)
    );
    // The prefix keeps a provider's user from appearing in the audit log as the holder of another token.
    Ok(sign_in::with_new_token(shared, request, &format!("sso-{user}"), role, &reason).await?)
}

fn configured(shared: &Shared) -> Result<&Oidc, ApiError> {
    let oidc = shared.oidc.as_ref();
    oidc.ok_or_else(|| ApiError::not_found("OIDC is not configured on this node"))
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
