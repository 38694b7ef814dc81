//! The REST API under `/v1`, which translates each request into a gRPC call.

mod contract;
mod download;
mod endpoint;
mod event_stream;
mod json;
pub mod openapi;
mod request;
mod response;
mod route;
mod schema;
mod serial;
mod sockets;
mod table;
#[cfg(test)]
mod tests;
pub(crate) mod upload;

use std::sync::{Arc, LazyLock};

use axum::Router;
use axum::extract::{FromRequestParts, RawPathParams, Request, State};
use axum::http::HeaderMap;
use axum::response::Response;
use axum::routing::{MethodFilter, get, on};
use prost::Message;

use self::endpoint::{ENDPOINTS, Endpoint};
use self::route::Reply;
use crate::body;
use crate::caller::Caller;
use crate::error::ApiError;
use crate::state::Shared;

pub(crate) use response::typed_json;

/// The routes of the table, and the OpenAPI document.
pub fn router() -> Router<Arc<Shared>> {
    let router = Router::new().route("/v1/openapi.json", get(document));
    ENDPOINTS.iter().fold(router, |router, endpoint| {
        let method = MethodFilter::try_from(endpoint.route.method.clone());
        let method = method.expect("the table uses standard methods");
        let handler = move |State(shared), request| handle(shared, endpoint, request);
        router.route(&endpoint.route.path(), on(method, handler))
    })
}

async fn document(headers: HeaderMap) -> Response {
    static DOCUMENT: LazyLock<String> = LazyLock::new(|| openapi::document().to_string());
    body::json_response(DOCUMENT.clone().into_bytes(), body::accepts_gzip(&headers))
}

async fn handle(
    shared: Arc<Shared>,
    endpoint: &'static Endpoint,
    request: Request,
) -> Result<Response, ApiError> {
    let (mut parts, body) = request.into_parts();
    let mut caller = Caller::of(&shared, &parts)?;
    let path = RawPathParams::from_request_parts(&mut parts, &()).await;
    let path = path.map_err(|_| ApiError::invalid("the path is not valid UTF-8"))?;
    let path: Vec<String> = path.iter().map(|(_, value)| value.to_owned()).collect();
    if endpoint.route.reply == Reply::Upload {
        let parsed = request::parse(endpoint, &parts, &path, None)?;
        let uploaded = upload::image(&shared.spool, caller, endpoint, &parsed, &parts, body).await;
        return uploaded.map_err(|error| parsed.refusal(error));
    }
    let json = if endpoint.route.has_json_body() {
        let target = request::target(endpoint, &path).encode_to_vec();
        caller
            .client
            .check_role(&endpoint.grpc_path, target)
            .await?;
        Some(body::json(&parts.headers, body).await?)
    } else {
        None
    };
    let parsed = request::parse(endpoint, &parts, &path, json.as_ref())?;
    if endpoint.route.reply == Reply::WebSocket {
        return sockets::upgrade(caller, endpoint, path.concat(), parts).await;
    }
    caller.client.stale_ok = parsed.stale_ok;
    let sent = caller
        .client
        .send(&endpoint.grpc_path, parsed.message.encode_to_vec());
    let replies = sent.await.map_err(|error| parsed.refusal(error))?;
    match endpoint.route.reply {
        Reply::Download => download::respond(&caller, replies.into_inner()).await,
        Reply::EventStream => Ok(event_stream::respond(
            caller,
            endpoint,
            replies.into_inner(),
        )),
        _ => response::json(endpoint, &parsed, &parts, &path, replies).await,
    }
}
