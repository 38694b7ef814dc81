//! Storage for VMs: volumes, disks, and the fencing that the storage server enforces.
//!
//! ```text
//!  volume   `nfs://…`, `dir:…` and `dev:…` addresses, the identity file, disk paths
//!  device   whole block devices: identity, exclusive access, direct I/O
//!  dialer   the only place that connects to storage servers
//!  relay    reaches a server through another node
//!  tls      RPC-with-TLS: probe, handshake, trust
//!  nfs      a pipelined NFSv3 client: record marking, calls, MOUNT
//!  fence    claims files for a fencing token and verifies them
//!  disk     a monitor's I/O: hold, drain, re-key, replay
//!  snapshot copy-on-write snapshots
//!  store    metadata operations on a volume: probe, adopt, create, delete
//! ```
//!
//! Confined monitors link this crate, so nothing in it listens for connections. The embedded NFS server reuses [`nfs::xdr`],
//! [`nfs::record`] and [`tls::starttls`].

#![forbid(unsafe_code)]

pub mod device;
pub mod dialer;
pub mod disk;
pub mod fence;
#[doc(hidden)]
pub mod fuzzing;
pub mod latency;
pub mod nfs;
pub mod relay;
pub mod snapshot;
pub mod store;
pub mod tls;
pub mod volume;
