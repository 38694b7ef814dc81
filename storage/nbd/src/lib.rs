//! A Network Block Device (NBD) server and client, through which other programs can use a fenced disk.
//!
//! ```text
//!  client ── greeting, options ─► server      handshake: which export, which replies
//!  client ══ requests, replies ═► server      transmission: many at once, answered in any order
//! ```
//!
//! [`serve`] exports disks to a client, and [`NbdDisk`] is a disk on a server. Both accept any stream, so the caller handles access
//! control and encryption.
//!
//! The protocol is the NBD project's `doc/proto.md`, cited by section: the fixed newstyle handshake with `NBD_OPT_GO`, structured
//! replies and the `base:allocation` context.
//!
//! | Module | Purpose |
//! |---|---|
//! | `wire` | Protocol constants and fixed-size messages |
//! | `frame` | Batched writes and bounded reads |
//! | `server` | The server side of a connection |
//! | `client` | The client side of a connection |

#![forbid(unsafe_code)]

mod client;
mod frame;
mod server;
mod wire;

pub use client::{ConnectError, NbdDisk, NbdError};
pub use server::{Export, ServeError, serve, serve_child, serve_tls};
pub use wire::{PAYLOAD_BYTES_MAX, PORT};
