//! Builds the HTTP client for the OIDC provider and the alert webhook.

use std::path::{Path, PathBuf};
use std::time::Duration;

/// The longest that one request may take.
const TIMEOUT: Duration = Duration::from_secs(10);

/// An error from building an HTTP client.
#[derive(Debug, thiserror::Error)]
pub enum HttpClientError {
    /// The CA file is unreadable or holds no certificate.
    #[error("cannot use the CA file {}: {why}", path.display())]
    CaFile {
        /// The file.
        path: PathBuf,
        /// The cause.
        why: String,
    },
    /// TLS cannot be set up.
    #[error("cannot create an HTTP client: {0}")]
    Build(#[from] reqwest::Error),
}

/// A client that trusts the certificates in `ca_file`, or else the host's. It follows no redirects, because they could
/// send a secret to another server.
///
/// # Errors
/// See [`HttpClientError`].
pub fn build(ca_file: Option<&Path>) -> Result<reqwest::Client, HttpClientError> {
    let pem = ca_file.map(read_ca_file).transpose()?;
    Ok(trusting(&pem.unwrap_or_default())?)
}

/// Like [`build`], with the certificates in `ca_pem`, or the host's if that is empty.
pub(crate) fn trusting(ca_pem: &str) -> reqwest::Result<reqwest::Client> {
    let builder = reqwest::Client::builder()
        .redirect(reqwest::redirect::Policy::none())
        .user_agent(concat!("clusterd/", env!("CARGO_PKG_VERSION")))
        .timeout(TIMEOUT)
        .tls_built_in_root_certs(ca_pem.is_empty());
    reqwest::Certificate::from_pem_bundle(ca_pem.as_bytes())?
        .into_iter()
        .fold(builder, reqwest::ClientBuilder::add_root_certificate)
        .build()
}

/// Reads a file that must have at least one PEM certificate.
pub(crate) fn read_ca_file(path: &Path) -> Result<String, HttpClientError> {
    let unusable = |why: String| HttpClientError::CaFile {
        path: path.to_owned(),
        why,
    };
    let pem = user_text::file::read(path, user_text::file::CONFIG_BYTES_MAX)
        .map_err(|error| unusable(error.to_string()))?;
    let roots = reqwest::Certificate::from_pem_bundle(pem.as_bytes())
        .map_err(|error| unusable(error.to_string()))?;
    if roots.is_empty() {
        Err(unusable("it contains no PEM certificate".into()))
    } else {
        Ok(pem)
    }
}

/// Formats an error with its causes. A request error alone reports only that the request failed.
pub fn describe(error: &dyn std::error::Error) -> String {
    host_util::error_chain::format(error)
}
