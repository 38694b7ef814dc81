//! Reads the access token and adds it to every call.

use std::fmt;
use std::path::Path;

use proto::admin::NodeAddReply;
use proto::token::{AccessToken, JoinToken};
use tonic::metadata::{Ascii, MetadataValue};
use tonic::service::Interceptor;
use tonic::{Request, Status};

use super::CliError;

pub const TOKEN_BYTES_MAX: usize = 4_096;
/// The longest token as UTF-16.
const TOKEN_FILE_BYTES_MAX: u64 = 2 * TOKEN_BYTES_MAX as u64;

/// Parses an access token. The error never includes the text.
pub fn token(text: &str) -> Result<AccessToken, CliError> {
    AccessToken::parse(text).map_err(|error| CliError::BadToken(error.to_string()))
}

pub fn token_file(path: &Path) -> Result<AccessToken, CliError> {
    let unreadable = |cause: String| CliError::BadToken(format!("{}: {cause}", path.display()));
    let text = user_text::file::read(path, TOKEN_FILE_BYTES_MAX)
        .map_err(|error| unreadable(error.to_string()))?;
    AccessToken::parse(&text).map_err(|error| unreadable(error.to_string()))
}

/// Extracts the join token, `BJ1.…`, from a reply.
pub(crate) fn join_token(reply: &NodeAddReply) -> Result<&str, CliError> {
    let last = reply.line.split_whitespace().next_back().unwrap_or("");
    let token = last.trim_start_matches('<');
    JoinToken::parse(token)
        .map(|_| token)
        .map_err(CliError::local)
}

/// Adds the token to every call, as `authorization: Bearer …`.
#[derive(Clone)]
pub struct Bearer(Option<MetadataValue<Ascii>>);

impl fmt::Debug for Bearer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.0.is_some() {
            "Bearer(secret)"
        } else {
            "Bearer(none)"
        })
    }
}

impl Bearer {
    /// Fails if the token contains characters that are invalid in a header.
    pub fn of(token: Option<&AccessToken>) -> Result<Bearer, CliError> {
        let Some(token) = token else {
            return Ok(Bearer(None));
        };
        let mut value = MetadataValue::try_from(token.bearer()).map_err(|_| {
            CliError::BadToken("the access token contains invalid characters".into())
        })?;
        // Kept out of debug output and out of HPACK's table (RFC 7541 section 7.1.3).
        value.set_sensitive(true);
        Ok(Bearer(Some(value)))
    }
}

impl Interceptor for Bearer {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(value) = &self.0 {
            request
                .metadata_mut()
                .insert("authorization", value.clone());
        }
        let consistency = if super::quorum::is_requested() {
            proto::confirm::ASKS
        } else {
            proto::confirm::STALE_OK
        };
        request
            .metadata_mut()
            .insert(consistency, MetadataValue::from_static("1"));
        Ok(request)
    }
}
