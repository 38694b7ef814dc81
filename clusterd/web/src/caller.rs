//! Identifies the caller of a request by its access token or session cookie.

use std::net::SocketAddr;
use std::time::Duration;

use axum::http::header;
use axum::http::request::Parts;
use futures::future::BoxFuture;
use tokio_util::sync::CancellationToken;

use crate::backend::Origin;
use crate::error::ApiError;
use crate::grpc::Client;
use crate::headers;
use crate::session::{COOKIE, Session};
use crate::state::{Peer, Shared};

/// The client of a REST request. Its token is verified by the gRPC call.
pub struct Caller {
    pub client: Client,
    /// Present if the request used the cookie.
    session: Option<Session>,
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

pub(crate) fn client(shared: &Shared, origin: Origin, authorization: Option<String>) -> Client {
    Client {
        backend: shared.backend.clone(),
        origin,
        authorization,
        stale_ok: false,
    }
}

pub(crate) fn peer(request: &Parts) -> SocketAddr {
    let peer = request.extensions.get::<Peer>();
    peer.map_or(SocketAddr::from(([0, 0, 0, 0], 0)), |peer| peer.0)
}
