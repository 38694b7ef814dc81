//! Identifies the caller of a request by its access token or session cookie.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::http::header;
use axum::http::request::Parts;
use futures::future::BoxFuture;
use proto::token::AccessToken;

use crate::backend::Origin;
use crate::error::ApiError;
use crate::grpc::Client;
use crate::headers;
use crate::session::{COOKIE, Session};
use crate::state::{Peer, Shared};

/// The client of a REST request. Its token is verified by the gRPC call.
pub struct Caller {
    pub client: Client,
    uses_cookie: bool,
    /// Present if the cookie is that of a session that only this node knows.
    local_session: Option<Session>,
    shared: Arc<Shared>,
}

impl Caller {
    /// Finds the request's token, and refuses a change that another site may have caused.
    pub fn of(shared: &Arc<Shared>, request: &Parts) -> Result<Caller, ApiError> {
        let sent = headers::text(&request.headers, header::AUTHORIZATION);
        let (authorization, local_session) = match sent {
            Some(authorization) => (authorization.to_owned(), None),
            None => read_cookie(shared, request)?,
        };
        if shared.signed_out.contains(&authorization) {
            return Err(session_ended());
        }
        let caller = Caller {
            client: Client {
                viewer: local_session.as_ref().and_then(|it| it.viewer.clone()),
                ..client(shared, Origin::Client(peer(request)), Some(authorization))
            },
            uses_cookie: sent.is_none(),
            local_session,
            shared: shared.clone(),
        };
        if !request.method.is_safe() {
            caller.check_origin(request)?;
        }
        Ok(caller)
    }

    /// Checks the origin of a request with a cookie. Browsers never add a token to another site's request.
    pub fn check_origin(&self, request: &Parts) -> Result<(), ApiError> {
        if self.uses_cookie {
            headers::check_origin(request)
        } else {
            Ok(())
        }
    }

    /// Resolves when open streams must end: with an error if the session has ended on this node, and without one if
    /// the node stops. The gRPC call itself ends when its token does.
    pub fn ended(&self) -> BoxFuture<'static, Option<ApiError>> {
        let (session, stop) = (self.local_session.clone(), self.shared.stop.clone());
        let now_ms = self.client.backend.wall_ms();
        let authorization = self.client.authorization.as_deref().unwrap_or_default();
        let signed_out = self.shared.signed_out.wait_for(authorization);
        let over = async move {
            match session {
                Some(session) => {
                    let left = Duration::from_millis(session.expires_at_ms.saturating_sub(now_ms));
                    let _ = tokio::time::timeout(left, session.signed_out.cancelled()).await;
                }
                None => signed_out.await,
            }
            session_ended()
        };
        Box::pin(stop.run_until_cancelled_owned(over))
    }
}

/// Returns the `authorization` that the cookie stands for, and the session if only this node knows it.
fn read_cookie(shared: &Shared, request: &Parts) -> Result<(String, Option<Session>), ApiError> {
    let cookie = headers::cookie(&request.headers, COOKIE).ok_or_else(|| {
        ApiError::unauthenticated(
            "sign in, or send an access token in the header `Authorization: Bearer TOKEN`",
        )
    })?;
    if let Ok(token) = AccessToken::parse(cookie) {
        return Ok((token.bearer(), None));
    }
    let session = shared.sessions.find(cookie, shared.backend.wall_ms());
    let session = session.ok_or_else(session_ended)?;
    Ok((session.authorization.clone(), Some(session)))
}

fn session_ended() -> ApiError {
    ApiError::unauthenticated("the session has ended; sign in again")
}

pub(crate) fn client(shared: &Shared, origin: Origin, authorization: Option<String>) -> Client {
    Client {
        backend: shared.backend.clone(),
        origin,
        authorization,
        viewer: None,
        stale_ok: false,
    }
}

pub(crate) fn peer(request: &Parts) -> SocketAddr {
    let peer = request.extensions.get::<Peer>();
    peer.map_or(SocketAddr::from(([0, 0, 0, 0], 0)), |peer| peer.0)
}
