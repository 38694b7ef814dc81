//! Identifies the client of a connection that this node accepted.

use cluster_model::Name;
use proto::tls::{Identity, RemoteNode};

/// Who calls. Every request carries it among its extensions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Caller {
    /// What the connection shows of them.
    pub shown: Credential,
    /// Where they call from: an address, or `local`.
    pub from: String,
}

/// The identity that a connection proves.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Credential {
    /// A process of this host, on the Unix socket, with its uid as the kernel says.
    Local {
        /// The uid.
        uid: u32,
    },
    /// A node of this cluster, by its certificate.
    Node(Identity),
    /// A node of a cluster that is trusted under this name.
    Foreign(Name),
    /// A node of a paired cluster.
    Remote(RemoteNode),
    /// No certificate: someone with a token, or nobody.
    Nothing,
}
