//! Disks over the Network Block Device protocol (NBD), so that whatever speaks it can use a disk under its fence.
//!
//! ```text
//!  client ── greeting, options ─► server      handshake: which export, which replies
//!  client ══ requests, replies ═► server      transmission: many at once, answered in any order
//! ```
//!
//! [`serve`] gives a client the disks that it may have; [`NbdDisk`] is a disk of some server. Both take any stream, so
//! the caller decides who may connect and how the way there is protected.
//!
//! What they speak is the NBD project's `doc/proto.md`, cited by its sections: the fixed newstyle handshake with
//! `NBD_OPT_GO`, structured replies and the context `base:allocation`.

#![forbid(unsafe_code)]

mod client;
mod frame;
mod server;
mod wire;

pub use client::{ConnectError, NbdDisk, NbdError};
pub use server::{Export, ServeError, serve, serve_child, serve_tls};
pub use wire::{PAYLOAD_BYTES_MAX, PORT};
