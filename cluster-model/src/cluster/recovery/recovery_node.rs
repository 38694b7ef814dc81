//! Describes the first node of a cluster that is restored from a backup.

use serde::{Deserialize, Serialize};

use crate::access::{Issuing, Sha256};
use crate::ids::Name;

/// The node that replaces all others when a cluster is restored from a backup.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RecoveryNode {
    /// Its name.
    pub name: Name,
    /// Where it is reached, `host:port`.
    pub address: String,
    /// Of its public key.
    pub key: Sha256,
    /// What signs certificates from now on.
    pub issuing: Issuing,
}
