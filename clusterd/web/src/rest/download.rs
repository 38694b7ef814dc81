//! Sends a file from a backup as an attachment.

use std::io;

use axum::body::Body;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures::{StreamExt, stream};
use prost::Message;
use proto::admin::BackupFileChunk;
use tonic::Streaming;

use crate::caller::Caller;
use crate::error::ApiError;
use crate::grpc;

/// The first chunk decides the status. A later error ends the response before its length, which clients detect.
pub async fn respond(caller: &Caller, mut replies: Streaming<Bytes>) -> Result<Response, ApiError> {
    let first = BackupFileChunk::decode(grpc::first(&mut replies).await?);
    let first = first.map_err(ApiError::internal)?;
    let headers = [
        (header::CONTENT_TYPE, "application/octet-stream".to_owned()),
        (header::CONTENT_LENGTH, first.size_bytes.to_string()),
        (header::CONTENT_DISPOSITION, attachment(&first.name)),
    ];
    let rest = replies.take_until(caller.ended()).map(|reply| {
        let chunk = BackupFileChunk::decode(reply.map_err(io::Error::other)?)?;
        io::Result::Ok(chunk.data)
    });
    let body = Body::from_stream(stream::iter([Ok(first.data)]).chain(rest));
    Ok((headers, body).into_response())
}

/// Formats the header as in RFC 8187.
fn attachment(name: &str) -> String {
    let encode = |byte: u8| {
        if byte.is_ascii_alphanumeric() || b"-._".contains(&byte) {
            char::from(byte).to_string()
        } else {
            format!("%{byte:02X}")
        }
    };
    let name: String = name.bytes().map(encode).collect();
    format!("attachment; filename*=UTF-8''{name}")
}

#[cfg(test)]
mod tests {
    #[test]
    fn names_cannot_add_parameters_or_headers() {
        let header = super::attachment("ü\"; a=b\r\n.txt");
        let encoded = "%C3%BC%22%3B%20a%3Db%0D%0A.txt";
        assert_eq!(header, format!("attachment; filename*=UTF-8''{encoded}"));
    }
}
