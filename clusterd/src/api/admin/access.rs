//! API calls for tokens, sign-in, users, the audit log and the certificate authority.

pub(super) mod accounts;
mod audit;
pub(super) mod authority;
pub(super) mod directory;
pub(super) mod oidc;
pub(super) mod providers;
pub(super) mod quotas;
pub(super) mod sessions;
pub(super) mod sign_in;
pub(super) mod teams;
pub(super) mod tokens;
pub(super) mod user_data;
mod users;
pub(super) mod visibility;
