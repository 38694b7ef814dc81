//! One implementation of unary gRPC calls for all message types.
//!
//! tonic's call path is generic over the request and the reply, so the compiler copies it for each RPC. The build
//! script routes unary RPCs through this module, where tonic sees only bytes and trait objects. Framing, size limits
//! and status codes remain tonic's.

use std::sync::Arc;

use prost::bytes::{Buf, Bytes};
use tonic::body::Body;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::codegen::{Body as HttpBody, BoxFuture, StdError, http};
use tonic::{Request, Response, Status};

/// A request or reply of a unary RPC.
pub(crate) trait Message: Send + Sync + 'static {
    fn write(&self, buffer: &mut EncodeBuf<'_>) -> Result<(), prost::EncodeError>;
    fn read(bytes: Bytes) -> Result<Self, prost::DecodeError>
    where
        Self: Sized;
}

/// Implements [`Message`]. A blanket implementation would be compiled again in every crate that makes calls.
macro_rules! messages {
    ($($name:ty,)*) => {$(
        impl Message for $name {
            fn write(&self, buffer: &mut EncodeBuf<'_>) -> Result<(), prost::EncodeError> {
                prost::Message::encode(self, buffer)
            }

            fn read(bytes: Bytes) -> Result<Self, prost::DecodeError> {
                prost::Message::decode(bytes)
            }
        }
    )*};
}

include!(concat!(env!("OUT_DIR"), "/unary_messages.rs"));

type Outgoing = Box<dyn Message>;

/// Encodes any message, and leaves decoding to the caller. Neither direction adds a copy.
pub(crate) struct ErasedCodec;

impl Codec for ErasedCodec {
    type Encode = Outgoing;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for ErasedCodec {
    type Item = Outgoing;
    type Error = Status;

    fn encode(&mut self, message: Outgoing, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        message.write(buffer).map_err(internal)
    }
}

impl Decoder for ErasedCodec {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }
}

/// gRPC reports a malformed message as `INTERNAL`.
fn internal(error: impl ToString) -> Status {
    Status::internal(error.to_string())
}

pub(crate) fn erase_request<M: Message>(request: Request<M>) -> Request<Outgoing> {
    let (metadata, extensions, message) = request.into_parts();
    Request::from_parts(metadata, extensions, Box::new(message))
}

pub(crate) fn erase_response<M: Message>(response: Response<M>) -> Response<Outgoing> {
    let (metadata, message, extensions) = response.into_parts();
    Response::from_parts(metadata, Box::new(message), extensions)
}

pub(crate) fn decode_request<M: Message>(request: Request<Bytes>) -> Result<Request<M>, Status> {
    let (metadata, extensions, bytes) = request.into_parts();
    match M::read(bytes) {
        Ok(message) => Ok(Request::from_parts(metadata, extensions, message)),
        Err(error) => Err(internal(error)),
    }
}

pub(crate) fn decode_response<M: Message>(
    response: Response<Bytes>,
) -> Result<Response<M>, Status> {
    let (metadata, bytes, extensions) = response.into_parts();
    match M::read(bytes) {
        Ok(message) => Ok(Response::from_parts(metadata, message, extensions)),
        Err(error) => Err(internal(error)),
    }
}

/// Makes one unary call. `route` is `/SERVICE/METHOD`.
pub(crate) async fn call<T>(
    grpc: &mut tonic::client::Grpc<T>,
    mut request: Request<Outgoing>,
    route: &'static str,
) -> Result<Response<Bytes>, Status>
where
    T: tonic::client::GrpcService<Body>,
    T::Error: Into<StdError>,
    T::ResponseBody: HttpBody<Data = Bytes> + Send + 'static,
    <T::ResponseBody as HttpBody>::Error: Into<StdError> + Send,
{
    grpc.ready().await.map_err(|error| {
        let error: StdError = error.into();
        Status::unknown(format!("Service was not ready: {error}"))
    })?;
    let (service, method) = route[1..].split_once('/').unwrap_or_default();
    let method = tonic::GrpcMethod::new(service, method);
    request.extensions_mut().insert(method);
    let path = http::uri::PathAndQuery::from_static(route);
    grpc.unary(request, path, ErasedCodec).await
}

/// Decodes a request and calls one method of the service `T`.
type Handler<T> = fn(Arc<T>, Request<Bytes>) -> Answer;

/// Answers one unary call.
pub(crate) fn serve<T, B>(
    mut grpc: tonic::server::Grpc<ErasedCodec>,
    service: Arc<T>,
    request: http::Request<B>,
    handler: Handler<T>,
) -> BoxFuture<http::Response<Body>, std::convert::Infallible>
where
    T: Send + Sync + 'static,
    B: HttpBody + Send + 'static,
    B::Error: Into<StdError> + Send,
{
    let is_public = request.uri().path().starts_with("/baton.admin.v1.");
    let call = Box::new(move |request| handler(Arc::clone(&service), request));
    let method = Method { call, is_public };
    Box::pin(async move { Ok(grpc.unary(method, request).await) })
}

type Answer = BoxFuture<Response<Outgoing>, Status>;

struct Method {
    call: Box<dyn Fn(Request<Bytes>) -> Answer + Send>,
    /// Whether anyone can call the method.
    is_public: bool,
}

impl tonic::server::UnaryService<Bytes> for Method {
    type Response = Outgoing;
    type Future = Answer;

    fn call(&mut self, request: Request<Bytes>) -> Self::Future {
        if self.is_public
            && let Err(refusal) = crate::field_count::check(request.get_ref())
        {
            return Box::pin(std::future::ready(Err(refusal)));
        }
        (self.call)(request)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::broker::FileChunk;

    #[test]
    fn decoding_keeps_metadata_and_extensions() {
        let mut request = Request::new(Bytes::new());
        request.metadata_mut().insert("key", 1.into());
        request.extensions_mut().insert(7_u8);
        let request = decode_request::<FileChunk>(request).unwrap();
        assert!(request.metadata().contains_key("key"));
        assert_eq!(request.extensions().get(), Some(&7_u8));
    }

    #[test]
    fn malformed_message_is_an_internal_error() {
        let error = decode_request::<FileChunk>(Request::new(vec![0xff].into())).unwrap_err();
        assert_eq!(error.code(), tonic::Code::Internal);
    }
}
