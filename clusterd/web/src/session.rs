//! Browser sessions, one-time sign-in links and the OIDC client.
//!
//! A session's cookie is an access token, so roles, tags, revocation and the audit log work as for any other client, and
//! on every node. If the cluster cannot record a session, as without a quorum, this node stores it instead, and the
//! cookie is a random key to that record.

pub mod links;
pub mod oidc;
pub mod signed_out;
mod store;
pub mod throttle;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::rand::{SecureRandom, SystemRandom};

pub use self::store::{Record, Session, Sessions};
use crate::error::ApiError;

/// The session cookie. Browsers accept this prefix only over HTTPS, and only for the host that set it.
pub const COOKIE: &str = "__Host-baton-session";

/// The `Set-Cookie` header of a session.
pub fn cookie(value: &str, lifetime_ms: u64) -> String {
    let lifetime_s = lifetime_ms.div_ceil(1_000);
    format!("{COOKIE}={value}; Path=/; Max-Age={lifetime_s}; Secure; HttpOnly; SameSite=Strict")
}

/// 256 random bits as URL-safe text.
pub fn random_text() -> Result<String, ApiError> {
    let mut bytes = [0; 32];
    let filled = SystemRandom::new().fill(&mut bytes);
    filled.map_err(|_| ApiError::internal("the system's random number generator failed"))?;
    Ok(URL_SAFE_NO_PAD.encode(bytes))
}
