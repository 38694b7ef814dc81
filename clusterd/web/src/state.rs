//! The state that request handlers share.

use std::net::SocketAddr;
use std::sync::Arc;

use tokio_util::sync::CancellationToken;

use crate::backend::Backend;
use crate::session::Sessions;
use crate::session::links::SignInLinks;
use crate::session::oidc::{OidcClient, OidcConfig};
use crate::session::signed_out::SignedOut;
use crate::spool::Spool;

pub struct Shared {
    pub backend: Arc<dyn Backend>,
    pub sessions: Sessions,
    pub links: SignInLinks,
    pub signed_out: SignedOut,
    pub oidc: OidcClient,
    pub oidc_table: Option<OidcConfig>,
    pub spool: Spool,
    pub stop: CancellationToken,
}

/// The client's address, even behind a trusted proxy, which every request carries as an extension.
#[derive(Clone, Copy, Debug)]
pub struct Peer(pub SocketAddr);
