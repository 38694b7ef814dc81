//! A gRPC service whose implementation is set later, because a node starts serving before it is in a cluster.

use std::convert::Infallible;
use std::future::{Ready, ready};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};

use futures::future::Either;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::codegen::http::{Request, Response};
use tonic::server::NamedService;

/// Answers `Unavailable` until its server is set, and then passes everything on to it.
pub struct DeferredService<S> {
    server: Arc<OnceLock<S>>,
}

impl<S> std::fmt::Debug for DeferredService<S> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("DeferredService")
            .field("is_set", &self.server.get().is_some())
            .finish()
    }
}

impl<S> Clone for DeferredService<S> {
    fn clone(&self) -> Self {
        DeferredService {
            server: self.server.clone(),
        }
    }
}

impl<S> Default for DeferredService<S> {
    fn default() -> Self {
        DeferredService {
            server: Arc::default(),
        }
    }
}

impl<S> DeferredService<S> {
    /// Sets the server, once; a second one is ignored.
    pub fn set(&self, server: S) {
        let _ = self.server.set(server);
    }
}

impl<S: NamedService> NamedService for DeferredService<S> {
    const NAME: &'static str = S::NAME;
}

impl<S> Service<Request<Body>> for DeferredService<S>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible> + Clone,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Either<S::Future, Ready<Result<Response<Body>, Infallible>>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        // Generated servers are always ready; a clone is asked again in `call`.
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        match self.server.get() {
            Some(server) => Either::Left(server.clone().call(request)),
            None => Either::Right(ready(Ok(Status::unavailable(
                "this node is not in a cluster yet",
            )
            .into_http()))),
        }
    }
}
