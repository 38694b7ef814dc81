//! The storage broker: the process that creates, claims and deletes files on volumes for `clusterd`.
//!
//! ```text
//!  daemon   the gRPC service for `clusterd`
//!  certify  tests whether a server enforces fencing
//!  export   serves a disk to NBD clients
//!  relay    forwards storage connections for nodes that cannot reach a server
//! ```
//!
//! Volumes, disks and claims are implemented in `storage-disk`, and the embedded NFS server in `nfs-server`.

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
