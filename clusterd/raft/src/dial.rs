//! The interface through which Raft connects to other nodes.

use std::fmt::Debug;
use std::io;

use cluster_model::NodeId;
use tonic::transport::Channel;

/// Connects to other nodes. The connection is responsible for authenticating and authorizing the peer.
pub trait Dial: Debug + Send + Sync {
    /// Returns the node's address as the node has announced it, or else from the locally applied state.
    fn address_of(&self, node: NodeId) -> Option<String>;

    /// Returns the shared channel to `address` (`host:port`), for short requests.
    ///
    /// # Errors
    /// If `address` is not `host:port`.
    fn channel(&self, address: &str) -> io::Result<Channel>;

    /// A channel to `address` with a connection of its own, for traffic that others must not delay.
    ///
    /// # Errors
    /// If `address` is not `host:port`.
    fn dedicated(&self, address: &str) -> io::Result<Channel>;
}
