//! One host's part of a shared LUN: the only writer to the device on that host. `docs/design/luns.md` has the protocol.
//!
//! | Module | Purpose |
//! |---|---|
//! | `error` | Errors, and their replies to clients |
//! | `runtime` | Time, tasks, threads and random numbers |
//! | `scsi` | Persistent reservation commands on one path, and UNMAP |
//! | `array` | The interface to a device and its reservations |
//! | `host_device` | A device of this host: its identity and its paths |
//! | `gate` | Ends all writes under one key |
//! | `ledger` | The interface to the Raft log |
//! | `content` | The files on a LUN, or its whole device as one file |
//! | `session` | Files, segments and duties under one key |
//! | `certify` | Labels a new LUN, and tests its reservations |
//! | `server` | Keeps a session, and answers requests |
//!
//! The decisions are in [`cluster_model::storage::lun`].

mod array;
mod certify;
mod content;
mod error;
mod gate;
mod host_device;
mod ledger;
mod runtime;
mod scsi;
mod server;
mod session;

pub use array::{Array, Attach, Registrations};
pub use certify::{Certificate, adopt};
pub use content::Format;
pub use error::ServerError;
pub use host_device::{HostDevice, Inspected, Use};
pub use ledger::{Ledger, LocalLedger, View};
#[doc(hidden)]
pub use runtime::{Runtime, Safeguard, Task};
#[doc(hidden)]
pub use server::Connection;
pub use server::{Health, LunServer};
