//! Serves reverse proxies on the gRPC server's connections. A proxy can offer only HTTP/2, as a gRPC client does, and
//! then send the requests of many clients, including browsers.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::future::{BoxFuture, Either};

use super::tls_listener::{HttpRequest, HttpResponse, HttpsServer, is_grpc};
use super::{Caller, Credential};

/// The reverse proxies that may name their clients.
pub(crate) trait TrustedProxies: std::fmt::Debug + Send + Sync {
    fn contains(&self, address: IpAddr) -> bool;
}

/// Passes requests that are not gRPC to the HTTPS server, and gives the others their client's address.
#[derive(Clone)]
pub(super) struct Dispatch<S> {
    pub(super) https: Option<Arc<dyn HttpsServer>>,
    pub(super) proxies: Option<Arc<dyn TrustedProxies>>,
    pub(super) grpc: S,
}

impl<S> tower::Service<HttpRequest> for Dispatch<S>
where
    S: tower::Service<HttpRequest, Response = HttpResponse>,
    S::Error: 'static,
{
    type Response = HttpResponse;
    type Error = S::Error;
    type Future = Either<S::Future, BoxFuture<'static, Result<HttpResponse, S::Error>>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.grpc.poll_ready(cx)
    }

    fn call(&mut self, mut request: HttpRequest) -> Self::Future {
        let peer = (request.extensions().get::<Caller>())
            .filter(|caller| caller.shown == Credential::Nothing)
            .and_then(|caller| caller.from.parse::<SocketAddr>().ok());
        let Some(peer) = peer else {
            return Either::Left(self.grpc.call(request));
        };
        if let Some(https) = self.https.clone().filter(|_| !is_grpc(&request)) {
            let response = async move { Ok(https.respond(request, peer).await) };
            return Either::Right(Box::pin(response));
        }
        if let Some(proxies) = &self.proxies {
            let client = web::client_address(peer, request.headers(), |it| proxies.contains(it));
            request.extensions_mut().insert(Caller {
                shown: Credential::Nothing,
                from: client.to_string(),
            });
        }
        Either::Left(self.grpc.call(request))
    }
}
