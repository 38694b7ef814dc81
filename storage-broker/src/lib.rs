//! The storage broker: what changes hands on shared storage, beside `clusterd` and away from the monitors.
//!
//! ```text
//!  daemon   the gRPC service that `clusterd` talks to
//!  certify  trying what a server really enforces
//!  export   a disk for NBD clients, under its token
//!  relay    this node's way to storage servers, for nodes that have lost theirs
//! ```
//!
//! What a volume, a disk and a claim are stands in `storage-disk`; the embedded NFS server in `nfs-server`.

#![forbid(unsafe_code)]

pub mod certify;
pub mod daemon;
pub mod export;
mod files;
#[doc(hidden)]
pub mod fuzzing;
mod images;
mod lease;
mod opener;
mod parse;
pub mod relay;
mod snapshots;
