//! Browser sessions: identifies the caller of a request, and signs browsers in and out.
//!
//! A session stands for an access token, so roles, tags, revocation and the audit log work as for any other client.
//! Signing in with a token uses that token. OIDC, and a link from the node's Unix socket, create one for the session.

pub mod links;
pub mod oidc;
mod sign_in;
mod store;
mod throttle;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::http::header;
use axum::http::request::Parts;
use axum::routing::{get, post};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use futures::future::BoxFuture;
use ring::rand::{SecureRandom, SystemRandom};
use tokio_util::sync::CancellationToken;

pub use self::store::Sessions;
use crate::backend::Origin;
use crate::error::ApiError;
use crate::grpc::Client;
use crate::headers;
use crate::server::{Peer, Shared};

/// The session cookie. Browsers accept this prefix only over HTTPS, and only for the host that set it.
pub const COOKIE: &str = "__Host-baton-session";

/// The routes for signing in and out.
pub fn router() -> Router<Arc<Shared>> {
    Router::new()
        .route("/v1/session", post(sign_in::create).delete(sign_in::delete))
        .route("/v1/session/methods", get(sign_in::methods))
        .route("/v1/session/oidc", get(oidc::start))
        .route(oidc::CALLBACK_PATH, get(oidc::callback))
}

/// The client of a REST request. Its token is verified by the gRPC call.
pub struct Caller {
    pub client: Client,
    /// Present if the request used the cookie.
    session: Option<store::Session>,
    stop: CancellationToken,
}

impl Caller {
    /// Finds the request's token, and refuses a change that another site may have caused.
    pub fn of(shared: &Shared, request: &Parts) -> Result<Caller, ApiError> {
        let (authorization, session) = match headers::text(&request.headers, header::AUTHORIZATION)
        {
            Some(authorization) => (authorization.to_owned(), None),
            None => {
                let id = headers::cookie(&request.headers, COOKIE).ok_or_else(|| {
                    ApiError::unauthenticated(
                        "sign in, or send an access token in the header `Authorization: Bearer TOKEN`",
                    )
                })?;
                let session = shared.sessions.find(id, shared.backend.wall_ms());
                let session = session.ok_or_else(session_ended)?;
                (session.authorization.clone(), Some(session))
            }
        };
        let caller = Caller {
            client: client(shared, Origin::Client(peer(request)), Some(authorization)),
            session,
            stop: shared.stop.clone(),
        };
        if !request.method.is_safe() {
            caller.check_origin(request)?;
        }
        Ok(caller)
    }

    /// Checks the origin of a request with a cookie. Browsers never add a token to another site's request.
    pub fn check_origin(&self, request: &Parts) -> Result<(), ApiError> {
        self.session
            .as_ref()
            .map_or(Ok(()), |_| headers::check_origin(request))
    }

    /// Resolves when open streams must end: with an error if the session is over, and without one if the node stops.
    pub fn ended(&self) -> BoxFuture<'static, Option<ApiError>> {
        let (session, stop) = (self.session.clone(), self.stop.clone());
        let now_ms = self.client.backend.wall_ms();
        let over = async move {
            let Some(session) = session else {
                return std::future::pending().await;
            };
            let left = Duration::from_millis(session.expires_at_ms.saturating_sub(now_ms));
            let _ = tokio::time::timeout(left, session.signed_out.cancelled()).await;
            session_ended()
        };
        Box::pin(stop.run_until_cancelled_owned(over))
    }
}

fn session_ended() -> ApiError {
    ApiError::unauthenticated("the session has ended; sign in again")
}

fn client(shared: &Shared, origin: Origin, authorization: Option<String>) -> Client {
    Client {
        backend: shared.backend.clone(),
        origin,
        authorization,
        stale_ok: false,
    }
}

fn peer(request: &Parts) -> SocketAddr {
    let peer = request.extensions.get::<Peer>();
    peer.map_or(SocketAddr::from(([0, 0, 0, 0], 0)), |peer| peer.0)
}

/// 256 random bits as URL-safe text.
pub fn random_text() -> Result<String, ApiError> {
    let mut bytes = [0; 32];
    let filled = SystemRandom::new().fill(&mut bytes);
    filled.map_err(|_| ApiError::internal("the system's random number generator failed"))?;
    Ok(URL_SAFE_NO_PAD.encode(bytes))
}
