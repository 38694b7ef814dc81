//! Talks to the storage broker that serves a LUN, share or pool: this host's, or a coordinator's if this host has no path.

pub mod buffers;
pub mod channel;
pub(crate) mod connection;
mod handover;
pub mod progress;
pub mod wire;
