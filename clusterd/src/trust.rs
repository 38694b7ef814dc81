//! This node's key, certificate and trusted roots, and on a voter the key that issues certificates.
//!
//! ```text
//!  <data>/trust/node.key       this node's key (0600); never leaves this host
//!               papers.json    its certificate and the trusted roots
//!               issuing.json   on voters: the issuing CA's key, encrypted with the node's key
//! ```
//! [`cluster_model::trust`] has the replicated trust state, and [`proto::tls`] the TLS configuration.

pub mod authority;
mod caller;
mod certificate_store;
pub mod ephemeral;
mod exchange;
mod local;
pub(crate) mod names;
mod peer_authorizer;
mod renewal;
mod rotation;
mod sealed;
mod tls_listener;

pub use caller::{Caller, Credential};
pub use certificate_store::{
    CertificateStore, CertificateStoreError, NodeCertificates, TlsClientSetup,
};
pub use exchange::{answer_issuing_key, answer_join, answer_renew, ask_to_join, deepest};
pub use local::connections as local_connections;
pub use peer_authorizer::{authorize_peer, says_removed};
pub use renewal::{RenewalContext, keep_current};
pub use rotation::{Prepared, prepare_rotation, report};
pub use sealed::{NoRandomness, RecoveryKey, RecoveryKeyError, random};
pub use tls_listener::{AuthorizationLayer, Authorizer, TlsConnection, TlsListener};

// Former names, kept for programs that use them.
#[doc(hidden)]
pub use self::{
    AuthorizationLayer as Guard, Authorizer as Judge, CertificateStore as Keeper,
    CertificateStoreError as KeeperError, Credential as Shown, NodeCertificates as Papers,
    RenewalContext as Means, TlsClientSetup as Introduction, TlsConnection as Guest,
    TlsListener as Door, authorize_peer as judge, local_connections as local_guests,
};

/// An id for a token: 10 random bytes in hexadecimal digits.
///
/// # Errors
/// When the kernel gives no random numbers.
pub fn new_id() -> Result<String, NoRandomness> {
    random::<10>().map(|bytes| sealed::hex(&bytes))
}
