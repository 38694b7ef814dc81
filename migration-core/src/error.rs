//! The errors of each side of a migration, and their consequences for the VM.
//!
//! After a [`ReceiveError`], the incoming copy is discarded. After a [`SendError`], the VM may resume on the source,
//! unless the source has promised with *Quiet* to keep it paused; see [`SendFailed`](crate::SendFailed). A *channel* is
//! one of a migration's parallel connections.

use std::io;
use thiserror::Error;

/// An error from the monitor's implementation of the engine's traits.
pub type HostError = Box<dyn std::error::Error + Send + Sync + 'static>;

/// A failure on the source.
#[derive(Debug, Error)]
pub enum SendError {
    /// The options or the memory layout are invalid, or a post-copy connection closed.
    #[error("cannot start: {0}")]
    Refused(String),
    #[error(
        "could not connect channel {channel} to the destination: {source}; check that its firewall allows the migration ports"
    )]
    Connect { channel: u16, source: io::Error },
    #[error("the connection of channel {channel} broke: {source}")]
    Connection { channel: u16, source: io::Error },
    #[error("the destination has not responded for {silent_ms} ms on channel {channel}")]
    PeerSilent { channel: u16, silent_ms: u64 },
    /// Repeated connections succeed, but deliver no memory.
    #[error(
        "connections to the destination succeed, but data does not arrive: check the MTU and the firewalls between the nodes"
    )]
    NothingArrives,
    #[error("invalid reply from the destination on channel {channel}: {source}")]
    Protocol { channel: u16, source: FrameError },
    #[error("the destination refused: {0}")]
    Destination(String),
    /// An operation of the monitor failed.
    #[error("could not {what}: {source}")]
    Host {
        what: &'static str,
        source: HostError,
    },
    #[error("{what} timed out after {limit_ms} ms")]
    TimedOut { what: &'static str, limit_ms: u64 },
    /// The policy cannot meet the downtime limit.
    #[error("does not converge: {0}")]
    GaveUp(crate::policy::GiveUp),
    #[error("{pages} pages changed after the VM was paused: a device is still writing to memory")]
    StillChanging { pages: u64 },
    /// The caller cancelled before *Quiet*.
    #[error("cancelled")]
    Cancelled,
}

/// A failure on the destination. The incoming VM must be discarded.
#[derive(Debug, Error)]
pub enum ReceiveError {
    #[error("no source connected with the ticket of migration {migration_id} within {limit_ms} ms")]
    NoSource { migration_id: u64, limit_ms: u64 },
    #[error("could not accept connections: {0}")]
    Accept(#[source] io::Error),
    #[error("the connection of channel {channel} broke: {source}")]
    Connection { channel: u16, source: io::Error },
    /// The source announced a reconnect, but never made it.
    #[error("the source lost its connection and did not reconnect")]
    Away,
    #[error("the source has not responded for {silent_ms} ms on channel {channel}")]
    PeerSilent { channel: u16, silent_ms: u64 },
    #[error("invalid data from the source on channel {channel}: {source}")]
    Protocol { channel: u16, source: FrameError },
    #[error("the source's memory layout does not match this VM: {0}")]
    Regions(String),
    #[error("the source aborted: {0}")]
    Source(String),
    /// An operation of the monitor failed.
    #[error("could not {what}: {source}")]
    Host {
        what: &'static str,
        source: HostError,
    },
    #[error("{what} timed out after {limit_ms} ms")]
    TimedOut { what: &'static str, limit_ms: u64 },
    #[error("cancelled")]
    Cancelled,
}

/// A corrupt frame, or a violation of the protocol.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum FrameError {
    #[error("not a migration stream: the magic number is {found:#010x}")]
    Magic { found: u32 },
    #[error("wrong checksum in a frame header")]
    HeaderChecksum,
    #[error("wrong checksum in frame {sequence}")]
    PayloadChecksum { sequence: u32 },
    #[error("unknown frame kind {kind}")]
    UnknownKind { kind: u8 },
    #[error("a {kind} frame of {length} bytes exceeds the limit of {limit}")]
    TooLong {
        kind: &'static str,
        length: u32,
        limit: u32,
    },
    /// A frame is missing or duplicated.
    #[error("received frame {found}, expected {expected}")]
    Sequence { expected: u32, found: u32 },
    #[error("a {kind} frame is malformed: {what}")]
    Malformed {
        kind: &'static str,
        what: &'static str,
    },
    /// A valid frame at the wrong stage or on the wrong channel.
    #[error("unexpected {kind} frame: {what}")]
    Unexpected {
        kind: &'static str,
        what: &'static str,
    },
    /// Pages outside the VM's memory, or on a channel that does not carry them.
    #[error("a run of {count} pages at page {first_page} of region {region} is {what}")]
    Pages {
        region: u32,
        first_page: u64,
        count: u32,
        what: &'static str,
    },
    #[error(
        "no common protocol version: the peer supports {theirs_min} to {theirs_max}, this side {ours_min} to {ours_max}"
    )]
    Version {
        theirs_min: u16,
        theirs_max: u16,
        ours_min: u16,
        ours_max: u16,
    },
    #[error(
        "the source requires capabilities {required}, of which the destination lacks {lacking}: upgrade the destination node"
    )]
    Capabilities {
        required: crate::capabilities::Capabilities,
        lacking: crate::capabilities::Capabilities,
    },
    /// A count or checksum differs between the two sides.
    #[error(
        "the received data differs from what was sent: {what} (sent {sent}, received {arrived})"
    )]
    Digest {
        what: &'static str,
        sent: u64,
        arrived: u64,
    },
}
