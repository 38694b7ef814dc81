//! A user-space NFSv3 client (RFC 1813 over RFC 5531) with many calls in flight on one connection.
//!
//! ```text
//!  caller ──start──► queue ──► writer task ──► socket ──► reader task ──► oneshot ──► caller
//!                                  └── pending: xid → oneshot, deadline, slot ──┘
//! ```
//!
//! The two tasks own the socket. A call continues when its caller is dropped, so the stream never contains half a record. A timeout
//! closes the connection and makes every unanswered call *unknown*: the server may have executed it, or may still do so. This
//! module never sends a call twice.

pub mod client;
pub mod connection;
pub mod mount;
pub mod record;
mod reply;
mod types;

#[cfg(test)]
pub(crate) mod scripted_server;

pub use client::{Attributes, CommitReply, FileHandle, NfsClient, NfsError, WriteReply};
pub use connection::{CallError, Connection, Credential, IN_FLIGHT_MAX};
pub use mount::{MountError, mount};
pub use nfs3_types::nfs3::{nfsstat3 as Status, stable_how as Stable};
