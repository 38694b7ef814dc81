//! This node's key, certificate and trusted roots, and on a voter the key that issues certificates.
//!
//! ```text
//!  <data>/trust/node.key       this node's key (0600); never leaves this host
//!               papers.json    its certificate and the trusted roots
//!               issuing.json   on voters: the issuing CA's key, encrypted with the node's key
//!               account-keys   the keys to the credentials of SMB and RBD volumes, encrypted likewise
//! ```
//! [`cluster_model::access`] has the replicated trust state, and [`proto::tls`] the TLS configuration.

mod addresses;
pub mod authority;
pub mod ephemeral;
mod sealed;
mod store;

pub(crate) use sealed::SealingKey;
pub use sealed::{NoRandomness, RecoveryKey, RecoveryKeyError, random};
pub use store::{CertificateStore, CertificateStoreError, NodeCertificates, TlsClientSetup};
