//! API calls for tokens, sessions and the certificate authority.

pub(super) mod authority;
pub(super) mod sessions;
pub(super) mod tokens;
pub(super) mod visibility;
