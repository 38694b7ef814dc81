//! The interface through which Raft connects to other nodes.

use std::fmt::Debug;
use std::io;

use cluster_model::NodeId;
use tonic::transport::Channel;

/// Connects to other nodes. Who is at the other end, and what it may say, is the connection's matter.
pub trait Dial: Debug + Send + Sync {
    /// Where the cluster has that node, once this one has applied it.
    fn address_of(&self, node: NodeId) -> Option<String>;

    /// The channel to `address` (`host:port`) that everything short shares.
    ///
    /// # Errors
    /// When `address` is not `host:port`.
    fn channel(&self, address: &str) -> io::Result<Channel>;

    /// A channel to `address` with a connection of its own, for traffic that others must not delay.
    ///
    /// # Errors
    /// When `address` is not `host:port`.
    fn dedicated(&self, address: &str) -> io::Result<Channel>;
}
