//! The client of an OpenID Connect provider, and the `[oidc]` table that can configure it.

mod claims;
mod client;
mod config;
mod error;
mod http;

pub use self::claims::OidcUser;
pub use self::client::{Attempt, OidcClient};
pub use self::config::{OidcConfig, OidcConfigError};
pub use self::error::OidcError;
pub(crate) use self::error::TOO_MANY_GROUPS;
pub use self::http::is_secure_issuer;
