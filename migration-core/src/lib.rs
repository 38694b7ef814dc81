//! The live migration engine: transfers a running VM's memory and device state to a peer.
//!
//! The engine is independent of the hypervisor. A monitor implements [`MemorySource`] and [`MachineSource`] on the source,
//! [`MemorySink`] and [`MachineSink`] on the destination, and calls [`send`] and [`receive`]. The pure [`policy`] module makes the
//! decisions; the rest of the crate measures and transfers.
//!
//! ```text
//!  source                                                    destination
//!  Hello(role, migration, ticket)  ───────────────────────►  checks the ticket
//!                                  ◄───────────────────────  Accepted(version, capabilities)
//!  Setup(regions)                  ───────────────────────►  compares them with the sink's regions
//!                                  ◄───────────────────────  Ready
//!  Pages, Zero ... RoundEnd        ───────────────────────►  written as they arrive (Packed: compressed Pages)
//!                                  ◄───────────────────────  RoundAck
//!    (rounds, until the policy stops them; after a lost connection, both sides restart at Hello and the source
//!     resends unacknowledged pages: a long round is acknowledged in portions)
//!  vCPUs stopped, disks drained
//!  Quiet   (a promise: see below)  ───────────────────────►  status becomes QuietReceived
//!  Pages, Zero, RoundEnd(last), DeviceState, Final ───────►  counts and checksums compared,
//!                                                            device state loaded
//!                                  ◄───────────────────────  Complete
//! ```
//!
//! If the hypervisor serializes the memory itself, the monitor implements the traits in [`stream`] and calls [`send_stream`] and
//! [`receive_stream`]. *Chunk* frames then replace *Pages* and *Zero*, and the hypervisor controls the rounds.
//!
//! With *Quiet*, the source promises not to resume the VM unless the Raft log aborts the migration. An attempt to send it counts as
//! sent. This crate therefore never resumes a VM: it reports whether the promise was made ([`SendFailed::said_quiet`]), and the
//! caller decides.
//!
//! Connections come from a [`Connector`] and an [`Acceptor`]. Those in [`tls`] add encryption and authentication.
//!
//! | Module | Purpose |
//! |---|---|
//! | `clock` | The monotonic clock |
//! | `capabilities` | Optional protocol features |
//! | `pages` | Regions and page bitmaps |
//! | `stats` | Published progress |
//! | `policy` | Decides when to stop copying |
//! | `options` | Options, credentials and timeouts |
//! | `rate_limit` | The bandwidth limit |
//! | `error` | The errors of both sides |
//! | `frame` | Frame encoding |
//! | `delta` | Delta encoding of resent pages |
//! | `compression` | Adaptive page compression |
//! | `socket_options` | TCP and kernel TLS options |
//! | `net` | Connector and acceptor traits, and TCP |
//! | `relay` | One thread for each channel |
//! | `tls` | Pinned TLS, optionally over RDMA |
//! | `wire` | Frame I/O with timeouts |
//! | `disks` | Storage migration |
//! | `machine` | The traits that a monitor implements |
//! | `handshake` | Opens a channel on the source |
//! | `admission` | Admits connections on the destination |
//! | `post_copy` | Transfers pages after the cutover |
//! | `stream` | Carries a hypervisor's own migration stream |
//! | `send` | The source side |
//! | `receive` | The destination side |
//! | `fuzzing` | Entry points for the fuzzer |

mod admission;
mod capabilities;
mod clock;
mod compression;
mod delta;
mod disks;
mod error;
mod frame;
#[doc(hidden)]
pub mod fuzzing;
mod handshake;
mod machine;
mod net;
mod options;
mod pages;
pub mod policy;
mod post_copy;
mod rate_limit;
mod receive;
mod relay;
mod send;
mod socket_options;
mod stats;
pub mod stream;
pub mod tls;
mod wire;

pub use capabilities::{Agreed, Capabilities};
pub use clock::monotonic_ns;
pub use disks::{
    CopyStage, CopyStatus, DiskSink, DiskSource, DiskStream, DiskStreams, Finish, copy_disks,
    local_sinks, take_disks,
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
pub use receive::{Received, receive, receive_stream};
pub use send::{SendFailed, Sent, send, send_stream};
pub use stats::{
    PostCopyStatus, ReceiveStage, ReceiveStatus, RoundStats, SendStage, SendStatus, SendTimings,
    UsedTransport,
};

/// The oldest and the newest version of the stream that this engine speaks.
pub const STREAM_VERSIONS: (u16, u16) = (frame::VERSION_MIN, frame::VERSION_MAX);
