//! Calls the node's gRPC services with encoded messages, without a network connection.

use std::convert::Infallible;
use std::sync::Arc;

use axum::http::uri::PathAndQuery;
use bytes::{Buf, BufMut, Bytes};
use futures::stream::BoxStream;
use futures::{StreamExt, stream};
use prost::Message;
use proto::admin::{SessionGetRequest, SessionView};
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::{Request, Response, Status, Streaming};

use crate::backend::{Backend, LocalViewer, Origin, RoleCheck};
use crate::error::ApiError;

/// The largest reply. The exported plan of 10,000 VMs has about 10 MiB.
const REPLY_BYTES_MAX: usize = 256 << 20;

/// A gRPC client that acts for one caller.
#[derive(Clone)]
pub struct Client {
    pub backend: Arc<dyn Backend>,
    pub origin: Origin,
    /// The `authorization` metadata.
    pub authorization: Option<String>,
    /// The identity of a caller who has no token.
    pub viewer: Option<LocalViewer>,
    /// Whether reads may return state that no quorum confirms.
    pub stale_ok: bool,
}

impl Client {
    /// Starts the call at `path`, such as `/baton.admin.v1.Admin/VmList`. On the wire, every kind of call is a stream
    /// in each direction.
    pub async fn open(
        &self,
        path: &str,
        input: BoxStream<'static, Bytes>,
    ) -> Result<Response<Streaming<Bytes>>, ApiError> {
        self.start(path, Request::new(input)).await
    }

    /// Checks the caller's token and role for a call that takes one message, without making the call. `request` only
    /// names the object for the audit record of a refusal.
    pub(crate) async fn check_role(&self, path: &str, request: Vec<u8>) -> Result<(), ApiError> {
        let mut request = Request::new(stream::iter([Bytes::from(request)]).boxed());
        request.extensions_mut().insert(RoleCheck);
        self.start(path, request).await.map(drop)
    }

    async fn start(
        &self,
        path: &str,
        mut request: Request<BoxStream<'static, Bytes>>,
    ) -> Result<Response<Streaming<Bytes>>, ApiError> {
        if let Some(viewer) = &self.viewer {
            request.extensions_mut().insert(viewer.clone());
        } else if let Some(authorization) = &self.authorization {
            let value = authorization
                .parse()
                .map_err(|_| ApiError::unauthenticated("the access token is malformed"))?;
            request.metadata_mut().insert("authorization", value);
        }
        if self.stale_ok {
            let metadata = request.metadata_mut();
            metadata.insert(proto::confirm::STALE_OK, 1.into());
        }
        let (backend, origin) = (self.backend.clone(), self.origin);
        let service = tower::service_fn(move |request| {
            let backend = backend.clone();
            async move { Ok::<_, Infallible>(backend.call(origin, request).await) }
        });
        let path = PathAndQuery::try_from(path).map_err(ApiError::internal)?;
        let mut grpc = tonic::client::Grpc::new(service).max_decoding_message_size(REPLY_BYTES_MAX);
        Ok(grpc.streaming(request, path, Unparsed).await?)
    }

    /// Starts a call that takes one message.
    pub async fn send(
        &self,
        path: &str,
        request: Vec<u8>,
    ) -> Result<Response<Streaming<Bytes>>, ApiError> {
        self.open(path, stream::iter([request.into()]).boxed())
            .await
    }

    /// Makes a unary call with generated message types.
    pub async fn unary<R: Message + Default>(
        &self,
        path: &str,
        request: impl Message,
    ) -> Result<R, ApiError> {
        let mut replies = self.send(path, request.encode_to_vec()).await?.into_inner();
        R::decode(first(&mut replies).await?).map_err(ApiError::internal)
    }

    /// Verifies the caller's token, and describes it. A known token needs no quorum.
    pub async fn session(&self) -> Result<SessionView, ApiError> {
        let path = "/baton.admin.v1.Sessions/SessionGet";
        self.unary(path, SessionGetRequest {}).await
    }
}

/// The next reply, which must exist.
pub async fn first(replies: &mut Streaming<Bytes>) -> Result<Bytes, ApiError> {
    let reply = replies.message().await?;
    reply.ok_or_else(|| ApiError::internal("the call ended without a reply"))
}

/// The last reply, of which there must be at least one.
pub async fn last(replies: &mut Streaming<Bytes>) -> Result<Bytes, ApiError> {
    let mut latest = first(replies).await?;
    while let Some(reply) = replies.message().await? {
        latest = reply;
    }
    Ok(latest)
}

/// The codec for messages that are already encoded.
struct Unparsed;

impl Codec for Unparsed {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Unparsed;
    type Decoder = Unparsed;

    fn encoder(&mut self) -> Unparsed {
        Unparsed
    }

    fn decoder(&mut self) -> Unparsed {
        Unparsed
    }
}

impl Encoder for Unparsed {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, item: Bytes, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put(item);
        Ok(())
    }
}

impl Decoder for Unparsed {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }
}
