//! The errors of the REST API: an HTTP status, a stable code and a message.

use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use tonic::{Code, Status};

use crate::wording;

/// A refused or failed request.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{code}: {message}")]
pub struct ApiError {
    pub status: StatusCode,
    /// A code from docs/reference/errors.md.
    pub code: String,
    pub message: String,
}

impl ApiError {
    pub fn new(status: StatusCode, code: &str, message: impl Into<String>) -> ApiError {
        ApiError {
            status,
            code: code.to_owned(),
            message: wording::plain(&message.into()),
        }
    }

    pub fn invalid(message: impl Into<String>) -> ApiError {
        ApiError::new(StatusCode::BAD_REQUEST, "E-INVALID", message)
    }

    pub fn unauthenticated(message: impl Into<String>) -> ApiError {
        ApiError::new(StatusCode::UNAUTHORIZED, "E-TOKEN", message)
    }

    pub fn not_found(message: impl Into<String>) -> ApiError {
        ApiError::new(StatusCode::NOT_FOUND, "E-NOTFOUND", message)
    }

    pub fn busy(message: impl Into<String>) -> ApiError {
        ApiError::new(StatusCode::TOO_MANY_REQUESTS, "E-BUSY", message)
    }

    pub fn internal(cause: impl ToString) -> ApiError {
        let status = StatusCode::INTERNAL_SERVER_ERROR;
        ApiError::new(status, "E-INTERNAL", cause.to_string())
    }

    /// The response body.
    pub fn json(&self) -> serde_json::Value {
        serde_json::json!({ "error": { "code": self.code, "message": self.message } })
    }
}

impl From<Status> for ApiError {
    fn from(status: Status) -> ApiError {
        let (http, fallback) = match status.code() {
            Code::InvalidArgument | Code::OutOfRange => (StatusCode::BAD_REQUEST, "E-INVALID"),
            Code::Unauthenticated => (StatusCode::UNAUTHORIZED, "E-TOKEN"),
            Code::PermissionDenied => (StatusCode::FORBIDDEN, "E-DENIED"),
            Code::NotFound => (StatusCode::NOT_FOUND, "E-NOTFOUND"),
            // A full node or volume is a conflict with the cluster's state, which waiting does not resolve as 429 implies.
            Code::AlreadyExists
            | Code::FailedPrecondition
            | Code::Aborted
            | Code::ResourceExhausted => (StatusCode::CONFLICT, "E-REFUSED"),
            Code::Unavailable | Code::Cancelled => (StatusCode::SERVICE_UNAVAILABLE, "E-CONNECT"),
            Code::DeadlineExceeded => (StatusCode::SERVICE_UNAVAILABLE, "E-TIMEOUT"),
            Code::Unimplemented => (StatusCode::CONFLICT, "E-VERSION"),
            Code::DataLoss => (StatusCode::CONFLICT, "E-DAMAGED"),
            Code::Ok | Code::Unknown | Code::Internal => {
                (StatusCode::INTERNAL_SERVER_ERROR, "E-INTERNAL")
            }
        };
        let code = status.metadata().get("baton-code");
        let code = code.and_then(|code| code.to_str().ok()).unwrap_or(fallback);
        let message = match status.code() {
            Code::Unimplemented => {
                "a node's release does not support this request; finish the upgrade"
            }
            _ => status.message(),
        };
        match code {
            "E-THROTTLED" => ApiError::new(StatusCode::TOO_MANY_REQUESTS, code, message),
            _ => ApiError::new(http, code, message),
        }
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let mut response = (self.status, axum::Json(self.json())).into_response();
        let extra = match self.status {
            StatusCode::UNAUTHORIZED => Some((header::WWW_AUTHENTICATE, "Bearer")),
            StatusCode::TOO_MANY_REQUESTS => Some((header::RETRY_AFTER, "60")),
            StatusCode::SERVICE_UNAVAILABLE => Some((header::RETRY_AFTER, "1")),
            _ => None,
        };
        if let Some((name, value)) = extra {
            let value = HeaderValue::from_static(value);
            response.headers_mut().insert(name, value);
        }
        response
    }
}

/// Quotes a client's text for an error message, shortened and without raw control characters.
pub fn quoted(text: &str) -> String {
    const CHARACTERS_MAX: usize = 80;
    let shown: String = text.escape_debug().take(CHARACTERS_MAX).collect();
    format!("`{shown}`")
}
