//! Browser sessions, one-time sign-in links and the OIDC client.
//!
//! A session stands for an access token, so roles, tags, revocation and the audit log work as for any other client.
//! Signing in with a token uses that token. OIDC, and a link from the node's Unix socket, create one for the session.

pub mod links;
pub mod oidc;
mod store;
pub mod throttle;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::rand::{SecureRandom, SystemRandom};

pub use self::store::{Record, Session, Sessions};
use crate::error::ApiError;

/// The session cookie. Browsers accept this prefix only over HTTPS, and only for the host that set it.
pub const COOKIE: &str = "__Host-baton-session";

/// 256 random bits as URL-safe text.
pub fn random_text() -> Result<String, ApiError> {
    let mut bytes = [0; 32];
    let filled = SystemRandom::new().fill(&mut bytes);
    filled.map_err(|_| ApiError::internal("the system's random number generator failed"))?;
    Ok(URL_SAFE_NO_PAD.encode(bytes))
}
