//! The storage broker: the process that creates, claims and deletes files on volumes for `clusterd`.
//!
//! | Module | Purpose |
//! |---|---|
//! | `parse` | Request fields and gRPC statuses |
//! | `lease` | Binds the broker's writes to the node lease |
//! | `opener` | Opens files for a single call |
//! | `certify` | Tests whether a server enforces fencing |
//! | `flush_test` | Tests whether storage stores flushed data |
//! | `sessions` | Serves an SMB share or RBD pool |
//! | `relay` | Forwards storage connections for nodes that cannot reach a server |
//! | `luns` | Attaches the LUNs, shares and pools that `clusterd` lists |
//! | `offline` | Reads a volume, and checks a LUN, without a cluster |
//! | `checksum` | The checksum and data map of an image |
//! | `images` | Fills and checksums unused disks |
//! | `snapshots` | Reads, reverts and merges snapshots, and writes through them |
//! | `heartbeats` | Writes and reads the heartbeats of nodes |
//! | `files` | The `Files` gRPC service |
//! | `backup_reader` | Reads a backup on a volume |
//! | `copies` | The `Copies` gRPC service: image uploads and restores |
//! | `daemon` | The `Broker` gRPC service for `clusterd` |
//! | `export` | Serves a disk to NBD clients |
//! | `fuzzing` | Entry points for the fuzzers |
//!
//! Volumes, disks and claims are implemented in `storage-disk`, LUN servers in `lun-server`, and the
//! embedded NFS server in `nfs-server`.

#![forbid(unsafe_code)]

mod backup_reader;
pub mod certify;
mod checksum;
mod copies;
pub mod daemon;
pub mod export;
mod files;
mod flush_test;
#[doc(hidden)]
pub mod fuzzing;
mod heartbeats;
mod images;
mod lease;
mod luns;
pub mod offline;
mod opener;
mod parse;
pub mod relay;
mod sessions;
mod snapshots;
