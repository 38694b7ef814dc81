//! Chooses a node's cluster addresses and the link to each peer, and sums up the health of all links.
//!
//! A *link* is the path to one address of a peer. Safety does not depend on links: each connection is authenticated
//! like any other.

mod addresses;
mod choice;
mod health;
#[cfg(test)]
mod tests;

pub use addresses::{HostAddresses, own_addresses, probed_peers, shared_links};
pub use choice::{LinkChanges, LinkChoice};
pub use health::{LinkReport, LinkState, LinkStatus, statuses, trouble};
