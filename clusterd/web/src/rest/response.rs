//! Turns a call's replies into a JSON response.

use axum::http::request::Parts;
use axum::http::{HeaderValue, Method, StatusCode, header};
use axum::response::Response;
use bytes::Bytes;
use prost_reflect::{DynamicMessage, MessageDescriptor, Value};
use tonic::Streaming;

use super::contract;
use super::endpoint::Endpoint;
use super::json::{self, Mask};
use super::request::Parsed;
use super::route::Reply;
use crate::error::{ApiError, quoted};
use crate::{body, grpc};

/// The response of every route that returns one JSON value.
pub async fn json(
    endpoint: &Endpoint,
    parsed: &Parsed,
    request: &Parts,
    path: &[String],
    replies: tonic::Response<Streaming<Bytes>>,
) -> Result<Response, ApiError> {
    let (metadata, mut replies, _) = replies.into_parts();
    // Only replies to changes hold secrets.
    let may_compress = request.method == Method::GET && body::accepts_gzip(&request.headers);
    let encoded = match endpoint.route.reply {
        Reply::Collected(key) => {
            let json = collect(key, &endpoint.response, replies).await?;
            return Ok(body::json_response(json, may_compress));
        }
        Reply::Last => grpc::last(&mut replies).await?,
        Reply::Waited => {
            let mut latest = grpc::first(&mut replies).await?;
            let deadline = tokio::time::Instant::now() + parsed.timeout;
            while let Ok(next) = tokio::time::timeout_at(deadline, replies.message()).await
                && let Some(reply) = next?
            {
                latest = reply;
            }
            latest
        }
        _ => grpc::first(&mut replies).await?,
    };
    let message = select(endpoint, decode(&endpoint.method.output(), encoded)?, path)?;
    let mut response = body::json_response(json::to_vec(&message, &parsed.mask), may_compress);
    let mut add = |name, value: String| {
        if let Ok(value) = HeaderValue::try_from(value) {
            response.headers_mut().insert(name, value);
        }
    };
    let text = |name| message.get_field_by_name(name)?.as_str().map(str::to_owned);
    let number = |name| message.get_field_by_name(name)?.as_u64();
    // `defined` is 0 until a VM's first change, and so would also fit a later VM of the same name.
    let revision = number("defined").and_then(|it| if it == 0 { number("id") } else { Some(it) });
    if let Some(revision) = revision {
        add(header::ETAG, format!("\"{revision}\""));
    }
    if let Some(warning) = (metadata.get(proto::WARNING_KEY)).and_then(|it| it.to_str().ok()) {
        let name = header::HeaderName::from_static(proto::WARNING_KEY);
        add(name, warning.to_owned());
    }
    // A dry run starts no operation, and has no ID.
    if let Some(id) = text("id").filter(|id| endpoint.starts_operation() && !id.is_empty()) {
        add(header::LOCATION, format!("/v1/operations/{id}"));
        *response.status_mut() = StatusCode::ACCEPTED;
    } else if let Some(name) = text("name").filter(|_| endpoint.route.creates) {
        add(
            header::LOCATION,
            format!("{}/{name}", endpoint.route.template),
        );
        *response.status_mut() = StatusCode::CREATED;
    }
    Ok(response)
}

/// The JSON of a generated message of the type `name`.
pub(crate) fn typed_json(
    name: &str,
    message: &impl prost::Message,
) -> Result<serde_json::Value, ApiError> {
    let descriptor = contract::message(name);
    let descriptor = descriptor.ok_or_else(|| ApiError::internal(format!("no message {name}")))?;
    let message = decode(&descriptor, message.encode_to_vec().into())?;
    serde_json::from_slice(&json::to_vec(&message, &Mask::default())).map_err(ApiError::internal)
}

pub fn decode(descriptor: &MessageDescriptor, encoded: Bytes) -> Result<DynamicMessage, ApiError> {
    DynamicMessage::decode(descriptor.clone(), encoded).map_err(ApiError::internal)
}

/// The part of the reply that the route returns.
fn select(
    endpoint: &Endpoint,
    mut reply: DynamicMessage,
    path: &[String],
) -> Result<DynamicMessage, ApiError> {
    let (Reply::Field(name) | Reply::FirstOf(name) | Reply::Found(name)) = endpoint.route.reply
    else {
        return Ok(reply);
    };
    let wanted = path.last().map_or("", String::as_str);
    let matches = |element: &DynamicMessage| {
        let name = element.get_field_by_name("name");
        !matches!(endpoint.route.reply, Reply::Found(_))
            || name.is_some_and(|name| name.as_str() == Some(wanted))
    };
    let values = match reply.take_field_by_name(name) {
        Some(Value::List(values)) => values,
        value => Vec::from_iter(value),
    };
    let found = values.into_iter().find_map(|value| match value {
        Value::Message(element) if matches(&element) => Some(element),
        _ => None,
    });
    found.ok_or_else(|| {
        let noun = name.trim_end_matches('s');
        ApiError::not_found(format!("there is no {noun} {}", quoted(wanted)))
    })
}

async fn collect(
    key: &str,
    descriptor: &MessageDescriptor,
    mut replies: Streaming<Bytes>,
) -> Result<Vec<u8>, ApiError> {
    let mut elements = Vec::new();
    while let Some(reply) = replies.message().await? {
        elements.push(json::to_vec(&decode(descriptor, reply)?, &Mask::default()));
    }
    Ok([
        format!("{{\"{key}\":[").as_bytes(),
        &elements.join(&b','),
        b"]}",
    ]
    .concat())
}
