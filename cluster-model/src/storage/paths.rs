//! Redirects the I/O of a node that has lost its path to a volume that other nodes still reach.
//!
//! If that fails or lasts, the [ladder](crate::scheduling::ladder) moves the node's VMs.

pub mod redirects;
#[cfg(test)]
mod tests;
