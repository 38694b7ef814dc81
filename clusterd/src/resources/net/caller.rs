//! Identifies the client of a connection that this node accepted.

use cluster_model::Name;
use proto::tls::{Identity, RemoteNode};

/// The client of a request, stored in the request's extensions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Caller {
    pub shown: Credential,
    /// The client's address, or `local`.
    pub from: String,
}

/// The identity that a connection proves.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Credential {
    /// A process on the Unix socket, with the uid that the kernel reports.
    Local { uid: u32 },
    /// A node of this cluster, by its certificate.
    Node(Identity),
    /// A node of a cluster that is trusted under this name.
    Foreign(Name),
    /// A node of a paired cluster.
    Remote(RemoteNode),
    /// No certificate. The request may still carry a token.
    Nothing,
}
