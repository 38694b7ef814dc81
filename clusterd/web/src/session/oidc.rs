//! The configuration of an OpenID Connect provider, and its client.

mod config;
mod provider;

pub use self::config::{OidcConfig, OidcConfigError};
pub use self::provider::{Attempt, Oidc, ProviderError};
