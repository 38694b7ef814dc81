//! Sends a call's replies as server-sent events.

use std::collections::HashMap;
use std::convert::Infallible;
use std::sync::{LazyLock, Mutex};
use std::time::Duration;

use axum::body::Body;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use cluster_model::Call;
use futures::{FutureExt, StreamExt, stream};
use host_util::lock::MutexExt;
use tonic::Streaming;

use super::endpoint::Endpoint;
use super::json::{self, Mask};
use super::response::decode;
use crate::caller::Caller;
use crate::error::ApiError;

/// A comment is sent after this much silence, so that proxies keep the connection and a dead client is noticed.
const KEEPALIVE: Duration = Duration::from_secs(15);
/// Replies that are ready at once are written together, up to this size.
const CHUNK_BYTES: usize = 64 << 10;
/// Rendered events that are kept for other streams.
const RENDERED_MAX: usize = 1_024;

/// Recent cluster events by their encoding. Every open stream sends the same events, and rendering dominates the cost.
static RENDERED: LazyLock<Mutex<HashMap<Vec<u8>, Bytes>>> = LazyLock::new(Mutex::default);

pub fn respond(caller: Caller, endpoint: &'static Endpoint, replies: Streaming<Bytes>) -> Response {
    let chunks = stream::unfold(Some((replies, caller.ended())), move |state| async move {
        let (mut replies, mut ended) = state?;
        let mut next = tokio::select! {
            biased;
            // Without `failure`, a client reconnects when the daemon is back.
            refusal = &mut ended => return Some((failure(&refusal?), None)),
            next = replies.next() => next,
            () = tokio::time::sleep(KEEPALIVE) => return Some((":\n\n".into(), Some((replies, ended)))),
        };
        let mut chunk = Vec::new();
        loop {
            let event = next.map(|reply| render_once(endpoint, reply?));
            let last = match event {
                Some(Ok(event)) => {
                    chunk.extend_from_slice(&event);
                    match (chunk.len() < CHUNK_BYTES).then(|| replies.next().now_or_never()) {
                        Some(Some(ready)) => next = ready,
                        _ => return Some((chunk, Some((replies, ended)))),
                    }
                    continue;
                }
                Some(Err(error)) => failure(&error),
                // The cluster's events never end: the daemon is stopping, or this client was too slow.
                None if endpoint.call == Call::Events => Vec::new(),
                None => "event: end\ndata: {}\n\n".into(),
            };
            return Some(([chunk, last].concat(), None));
        }
    });
    let chunks = stream::iter(["retry: 1000\n\n".into()]).chain(chunks);
    let headers = [
        (header::CONTENT_TYPE, "text/event-stream"),
        // Keeps nginx from buffering the stream.
        (header::HeaderName::from_static("x-accel-buffering"), "no"),
    ];
    (
        headers,
        Body::from_stream(chunks.map(Ok::<Vec<u8>, Infallible>)),
    )
        .into_response()
}

fn failure(error: &ApiError) -> Vec<u8> {
    format!("event: failure\ndata: {}\n\n", error.json()).into_bytes()
}

fn render_once(endpoint: &Endpoint, reply: Bytes) -> Result<Bytes, ApiError> {
    if endpoint.call != Call::Events {
        return render(endpoint, reply);
    }
    let mut rendered = RENDERED.locked();
    if let Some(event) = rendered.get(&*reply) {
        return Ok(event.clone());
    }
    if rendered.len() >= RENDERED_MAX {
        rendered.clear();
    }
    let event = render(endpoint, reply.clone())?;
    rendered.insert(reply.to_vec(), event.clone());
    Ok(event)
}

fn render(endpoint: &Endpoint, reply: Bytes) -> Result<Bytes, ApiError> {
    let message = decode(&endpoint.response, reply)?;
    let field = |name| message.get_field_by_name(name);
    let index = field("index").and_then(|value| value.as_u64());
    let sequence = field("sequence").and_then(|value| value.as_u32());
    // A gap notice borrows the position of the event after it, which a resumed stream must not skip.
    let is_gap = field("kind").is_some_and(|kind| kind.as_str() == Some("events.gap"));
    let id = match index.zip(sequence) {
        Some((index, sequence)) if !is_gap => format!("id: {index}.{sequence}\n"),
        _ => String::new(),
    };
    // JSON escapes line breaks, so the data is one line.
    let data = json::to_vec(&message, &Mask::default());
    Ok([id.as_bytes(), b"data: ", &data, b"\n\n"].concat().into())
}
