//! Reads JSON request bodies within limits, and compresses large responses.

use std::io::Write;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::body::{Body, BodyDataStream, Bytes};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use futures::{Stream, StreamExt, stream};
use host_util::lock::MutexExt;
use serde_json::Value;

use crate::error::ApiError;

/// The largest JSON body. A VM specification with its cloud-init data stays far below it.
const JSON_BYTES_MAX: usize = 1 << 20;
/// The time within which a JSON body must arrive.
const READ_TIMEOUT: Duration = Duration::from_secs(30);
/// The most that is read of a refused request's body, and the longest that this may take.
const DISCARDED_BYTES_MAX: usize = 16 << 20;
const DISCARD_TIMEOUT: Duration = Duration::from_secs(2);
/// Smaller responses are not worth compressing.
const COMPRESSED_BYTES_MIN: usize = 8 << 10;

/// Parses the body. An empty one counts as `{}`.
pub async fn json(headers: &HeaderMap, body: Body) -> Result<Value, ApiError> {
    let bytes = tokio::time::timeout(READ_TIMEOUT, read(body))
        .await
        .map_err(|_| {
            let message = "the request body did not arrive in time";
            ApiError::new(StatusCode::REQUEST_TIMEOUT, "E-TIMEOUT", message)
        })??;
    if bytes.is_empty() {
        return Ok(Value::Object(Default::default()));
    }
    let media_type = crate::headers::text(headers, header::CONTENT_TYPE).unwrap_or_default();
    let media_type = media_type.split(';').next().unwrap_or_default().trim();
    if !media_type.eq_ignore_ascii_case("application/json") {
        return Err(ApiError::new(
            StatusCode::UNSUPPORTED_MEDIA_TYPE,
            "E-INVALID",
            "send the body as JSON, with the header `Content-Type: application/json`",
        ));
    }
    // PowerShell and Notepad write a byte order mark.
    let text = bytes.strip_prefix(b"\xef\xbb\xbf").unwrap_or(&bytes);
    serde_json::from_slice(text)
        .map_err(|error| ApiError::invalid(format!("the body is not valid JSON: {error}")))
}

async fn read(body: Body) -> Result<Vec<u8>, ApiError> {
    let (mut chunks, mut bytes) = (body.into_data_stream(), Vec::new());
    while let Some(chunk) = chunks.next().await {
        bytes.extend(chunk.map_err(|_| ApiError::invalid("the request body is incomplete"))?);
        if bytes.len() > JSON_BYTES_MAX {
            let message = "the request body is larger than 1 MiB";
            return Err(ApiError::new(
                StatusCode::PAYLOAD_TOO_LARGE,
                "E-LARGE",
                message,
            ));
        }
    }
    Ok(bytes)
}

/// The part of a request body that its handler has not read.
pub struct Unread(Arc<Mutex<stream::Fuse<BodyDataStream>>>);

impl Unread {
    /// Returns the body for the handler, and a handle on its rest.
    pub fn share(body: Body) -> (Body, Unread) {
        let unread = Unread(Arc::new(Mutex::new(body.into_data_stream().fuse())));
        (Body::from_stream(unread.stream()), unread)
    }

    fn stream(&self) -> impl Stream<Item = Result<Bytes, axum::Error>> + use<> {
        let shared = self.0.clone();
        stream::poll_fn(move |context| {
            let mut body = shared.locked();
            body.poll_next_unpin(context)
        })
    }

    /// Discards the rest if it is small, and returns whether it has ended. Closing a connection with unread data resets
    /// it, and many clients then report a broken pipe instead of the refusal.
    pub async fn discard(self) -> bool {
        let (mut chunks, mut length) = (self.stream(), 0);
        let discard = async {
            while let Some(Ok(chunk)) = chunks.next().await {
                length += chunk.len();
                if length > DISCARDED_BYTES_MAX {
                    return false;
                }
            }
            true
        };
        tokio::time::timeout(DISCARD_TIMEOUT, discard).await == Ok(true)
    }
}

/// Whether the client accepts gzip.
pub fn accepts_gzip(headers: &HeaderMap) -> bool {
    let accepted = crate::headers::text(headers, header::ACCEPT_ENCODING).unwrap_or_default();
    accepted.split(',').any(|coding| {
        let (name, weight) = coding.split_once(';').unwrap_or((coding, "q=1"));
        let weight = weight.trim().trim_start_matches("q=").parse::<f32>();
        name.trim().eq_ignore_ascii_case("gzip") && weight.is_ok_and(|weight| weight > 0.0)
    })
}

/// A JSON response. Do not set `may_compress` for one that holds a secret: its size could reveal the secret.
pub fn json_response(json: Vec<u8>, may_compress: bool) -> Response {
    let content_type = (header::CONTENT_TYPE, "application/json");
    if may_compress && json.len() >= COMPRESSED_BYTES_MIN {
        let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        if let Ok(compressed) = gzip.write_all(&json).and_then(|()| gzip.finish()) {
            let headers = [content_type, (header::CONTENT_ENCODING, "gzip")];
            return (headers, compressed).into_response();
        }
    }
    ([content_type], json).into_response()
}
