//! Storage for VMs: volumes, disks, and the fencing that the storage server enforces.
//!
//! | Module | Purpose |
//! |---|---|
//! | `volume` | Volume addresses, the identity file, disk paths |
//! | `heartbeat` | The place of a node's heartbeat on a volume |
//! | `on_demand` | Connections that stay open only while they are used |
//! | `latency` | Recent WRITE latencies |
//! | `xdr` | Bounded XDR decoding |
//! | `aio` | Linux AIO |
//! | `device` | Whole block devices: identity, exclusive access, direct I/O |
//! | `socket` | Unix sockets that carry disk I/O |
//! | `tls` | RPC-with-TLS: probe, handshake, trust |
//! | `relay` | Reaches a server through another node |
//! | `lun` | The protocol of a broker that serves a shared LUN, an SMB share or an RBD pool |
//! | `dialer` | The only module that connects to storage servers |
//! | `nfs` | A pipelined NFSv3 client: record marking, calls, MOUNT |
//! | `fence` | Claims files for a fencing token and verifies them |
//! | `disk` | A monitor's I/O: hold, drain, re-key, replay |
//! | `snapshot` | Copy-on-write snapshots |
//! | `backed` | Disks whose missing blocks are in an image |
//! | `watched` | Dirty-block tracking for storage migration |
//! | `store` | Metadata operations on a volume: probe, adopt, create, delete |
//! | `fuzzing` | Entry points for the fuzzers |
//!
//! Confined monitors link this crate, so nothing in it listens for connections. The embedded NFS server reuses [`xdr`],
//! [`nfs::record`] and [`tls::starttls`].

pub mod aio;
pub mod backed;
pub mod device;
pub mod dialer;
pub mod disk;
pub mod fence;
#[doc(hidden)]
pub mod fuzzing;
pub mod heartbeat;
pub mod latency;
pub mod lun;
pub mod nfs;
mod on_demand;
pub mod relay;
pub mod snapshot;
pub mod socket;
pub mod store;
pub mod tls;
pub mod volume;
pub mod watched;
pub mod xdr;
