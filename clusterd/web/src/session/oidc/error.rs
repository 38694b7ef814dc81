//! The ways in which an OIDC sign-in fails.

use crate::http_client::describe;

/// The end of the message of [`OidcError::TooManyGroups`].
pub(crate) const TOO_MANY_GROUPS: &str = "is in too many groups for the provider to send them; in Entra ID, send only the groups that are assigned to the application, or assign app roles and set the groups claim to `roles`";

/// A failed sign-in, or a failed check of the provider.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OidcError {
    /// The authorization code or its nonce is wrong, which any client can cause.
    #[error("{0}")]
    Refused(String),
    /// The provider has confirmed this user, who has no access.
    #[error("the OIDC user {0} is in no group that has a role")]
    NoRole(String),
    /// The provider has confirmed this user, but has left the groups out.
    #[error("the OIDC user {0} {remedy}", remedy = TOO_MANY_GROUPS)]
    TooManyGroups(String),
    /// The provider is unreachable or misconfigured, or its response is invalid.
    #[error("{0}")]
    Unusable(String),
}

pub fn unusable(step: &str, error: &dyn std::error::Error) -> OidcError {
    OidcError::Unusable(format!("{step}: {}", describe(error)))
}
