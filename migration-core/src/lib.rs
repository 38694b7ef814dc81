//! The live-migration engine: it moves a running machine's memory and device state to a peer.
//!
//! It knows no hypervisor. A monitor implements [`MemorySource`] and [`MachineSource`] on the side
//! that has the machine, [`MemorySink`] and [`MachineSink`] on the side that gets it, and calls
//! [`send`] and [`receive`]. What to do next is decided in [`policy`], which is pure; the drivers
//! measure, ask it, and move bytes.
//!
//! ```text
//!  source                                                    destination
//!  Hello(role, migration, ticket)  ───────────────────────►  the door checks the ticket
//!                                  ◄───────────────────────  Accepted(version, capabilities)
//!  Setup(regions)                  ───────────────────────►  regions are those of the sink
//!                                  ◄───────────────────────  Ready
//!  Pages, Zero ... RoundEnd        ───────────────────────►  written as they arrive (Packed: Pages that were packed)
//!                                  ◄───────────────────────  RoundAck
//!    (rounds, until the policy says stop; where connections break, both sides begin again at Hello, and the source
//!     sends what was not acknowledged: a long round is acknowledged in portions)
//!  vCPUs stopped, disks drained
//!  Quiet   (a promise: see below)  ───────────────────────►  status says QuietReceived
//!  Pages, Zero, RoundEnd(last), DeviceState, Final ───────►  counts and checksums compared,
//!                                                            device state loaded
//!                                  ◄───────────────────────  Complete
//! ```
//!
//! Where a hypervisor sends its machine's memory itself ([`OwnStream`]), *Stream* frames carry what it says in the place of *Pages*
//! and *Zero*, and the rounds are its own.
//!
//! *Quiet* is a promise of the source: it will not run the machine again unless the log says so, and
//! an attempted send of it counts as sent. This crate therefore never resumes a machine, on no path;
//! it reports what was said ([`SendFailed::said_quiet`]) and leaves the rest to its caller.
//!
//! The engine knows no keys either: connections come from a [`Connector`] and an [`Acceptor`], and those of
//! [`tls`] seal them.

#![forbid(unsafe_code)]

mod capabilities;
mod clock;
mod compression;
mod delta;
mod disks;
mod error;
mod frame;
#[doc(hidden)]
pub mod fuzzing;
mod machine;
mod net;
mod options;
mod pages;
pub mod policy;
mod post_copy;
mod rate_limit;
mod receive;
mod send;
mod stats;
pub mod tls;
mod wire;

pub use capabilities::{Agreed, Capabilities};
pub use clock::monotonic_ns;
pub use disks::{
    CopyStage, CopyStatus, DiskSink, DiskSource, DiskStream, DiskStreams, Finish, copy_disks,
    take_disks,
};
pub use error::{FrameError, HostError, ReceiveError, SendError};
pub use frame::STREAM_BYTES_MAX;
pub use machine::{
    MachineSink, MachineSource, MemorySink, MemorySource, MigrationSink, MigrationSource,
    OwnStream, PostCopyPages, Streamed, TransferTimes,
};
pub use net::{Acceptor, BoxStream, Connector, Stream, TcpAcceptor, TcpConnector};
pub use options::{BandwidthCap, Credentials, ReceiveOptions, SendOptions, Ticket};
pub use pages::{CHUNK_PAGES, PAGE_SIZE, Region};
pub use policy::{FIXED_US, Policy, PostCopy};
pub use post_copy::{Fetching, Serving};
pub use receive::{Received, receive};
pub use send::{SendFailed, Sent, send};
pub use stats::{
    PostCopyStatus, ReceiveStage, ReceiveStatus, RoundStats, SendStage, SendStatus, SendTimings,
};

// Former names, kept for compatibility.
#[doc(hidden)]
pub use self::{
    BandwidthCap as Cap, PostCopyPages as LatePages, PostCopyStatus as Rest,
    TransferTimes as Passage,
};

/// The oldest and the newest version of the stream that this engine speaks.
pub const STREAM_VERSIONS: (u16, u16) = (frame::VERSION_MIN, frame::VERSION_MAX);
