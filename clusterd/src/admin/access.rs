//! API calls for tokens, sign-in, users and the certificate authority.

pub(super) mod accounts;
pub(super) mod authority;
pub(super) mod directory;
mod oidc;
mod providers;
pub(super) mod sessions;
pub(super) mod sign_in;
pub(super) mod tokens;
mod users;
pub(super) mod visibility;
