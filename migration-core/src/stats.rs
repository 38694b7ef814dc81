//! The progress that each side publishes, and its final statistics.
//!
//! The engine updates these records, and the monitor reports them to `clusterd`. Memory is copied in *rounds*. The
//! source then sends *Quiet*, its promise to keep the guest paused, and *Final*, its last frame. The destination
//! answers *Complete*, after which the *cutover* transfers ownership in the Raft log.

use crate::capabilities::Agreed;
use serde::Serialize;

/// One round of copying.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct RoundStats {
    /// Round 1 is the bulk copy. The last round is sent while the VM is paused.
    pub number: u32,
    /// Pages processed, including zero pages.
    pub pages: u64,
    /// Zero pages, which are sent without contents.
    pub zero_pages: u64,
    /// Bytes put on the wire, headers included.
    pub bytes: u64,
    /// From the first read to the destination's acknowledgement (the last round: to its last byte written), microseconds.
    pub duration_us: u64,
    /// The pages that were dirty at the end of the round; 0 after the last one.
    pub dirty_pages_after: u64,
    /// The vCPU throttling during the round.
    pub slowed_percent: u8,
}

/// The source's stage. Later stages compare greater.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum SendStage {
    /// Connecting, handshakes, *Setup* until *Ready*.
    #[default]
    Setup,
    /// Copying disks, before the memory.
    StorageCopy,
    /// The first round: every page.
    MemoryCopy,
    /// Later rounds: what was dirtied meanwhile.
    ModifiedPages,
    /// Stopping the vCPUs and draining the disks. Cancellation is still possible.
    Stopping,
    /// *Quiet* is promised, and the remaining state is being sent. Cancellation is no longer possible.
    Quiet,
    /// *Final* was sent; the destination verifies.
    FinalSent,
    /// The destination has sent *Complete*.
    Complete,
    /// See `failure` in the status.
    Failed,
}

/// CLOCK_MONOTONIC of the source, nanoseconds, 0 when not reached.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct SendTimings {
    /// [`send`](crate::send) was called.
    pub started_ns: u64,
    /// The last vCPU had stopped.
    pub vcpus_stopped_ns: u64,
    /// *Quiet* was handed to the network.
    pub quiet_ns: u64,
    /// The last byte of *Final* was handed to the network.
    pub final_sent_ns: u64,
    /// The destination's *Complete* was read.
    pub complete_ns: u64,
}

/// The transport that was negotiated with the destination.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct UsedTransport {
    /// The connections that carry memory; 0 until they are open.
    pub channels: u16,
    /// Whether memory is compressed when that is faster.
    pub compression: bool,
    /// Whether a connection uses RDMA.
    pub rdma: bool,
}

/// The source's status, published at each change and about ten times per second.
#[derive(Clone, Debug, Default, Serialize)]
pub struct SendStatus {
    pub stage: SendStage,
    /// The negotiated protocol, once the first channel is open.
    pub agreed: Agreed,
    pub transport: UsedTransport,
    /// The round under way.
    pub round: u32,
    /// All guest memory.
    pub memory_total_bytes: u64,
    /// Guest memory still to send in this round.
    pub remaining_bytes: u64,
    /// Bytes on the wire so far.
    pub sent_bytes: u64,
    /// Pages processed, including zero pages.
    pub pages: u64,
    pub zero_pages: u64,
    /// The bandwidth limit; 0 means none.
    pub cap_bytes_s: u64,
    /// The recent rate on the wire.
    pub rate_bytes_s: u64,
    /// The guest's dirty rate in the last finished round.
    pub dirty_bytes_s: u64,
    /// The downtime if copying stopped after the last finished round.
    pub predicted_blackout_us: u64,
    /// The current vCPU throttling.
    pub slowed_percent: u8,
    /// The first finished round, and up to 39 of the latest.
    pub rounds: Vec<RoundStats>,
    pub timings: SendTimings,
    /// The number of link failures before *Quiet*.
    pub links_lost: u32,
    /// Whether the link is down now.
    pub link_away: bool,
    /// The reason for ending the rounds; empty until then.
    pub why_stopped_copying: String,
    /// True from just before the first attempt to send *Quiet*.
    pub said_quiet: bool,
    /// The error message; empty unless `stage` is `Failed`.
    pub failure: String,
}

/// The destination's stage. Later stages compare greater.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum ReceiveStage {
    /// No source yet.
    #[default]
    Waiting,
    /// The source has presented its ticket, and is opening its channels.
    Setup,
    /// Memory arrives.
    Incoming,
    /// *Quiet* has arrived, so the disks may be claimed.
    QuietReceived,
    /// Everything arrived, verified, and is loaded: the cutover may be proposed.
    Complete,
    /// See `failure` in the status.
    Failed,
}

/// Whether all of a VM's memory has reached the destination.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum PostCopyStatus {
    /// All memory is present.
    #[default]
    Whole,
    /// Missing pages are being fetched.
    Follows,
    /// Pages are missing, and the source is unreachable.
    CutOff,
}

/// The destination's status.
#[derive(Clone, Debug, Default, Serialize)]
pub struct ReceiveStatus {
    pub stage: ReceiveStage,
    /// The negotiated protocol, once the first channel is open.
    pub agreed: Agreed,
    /// The round that is arriving.
    pub round: u32,
    /// All guest memory.
    pub memory_total_bytes: u64,
    /// Pages written so far (a page sent twice counts twice).
    pub pages: u64,
    pub zero_pages: u64,
    /// Bytes of payload so far.
    pub received_bytes: u64,
    /// The arrival time of *Quiet* (CLOCK_MONOTONIC); 0 until then.
    pub quiet_received_ns: u64,
    /// The time at which the VM was verified and loaded (CLOCK_MONOTONIC); 0 until then.
    pub complete_ns: u64,
    /// The post-copy state. It is set before the stage becomes `Complete`.
    pub rest: PostCopyStatus,
    /// The memory that post-copy has yet to fetch.
    pub missing_bytes: u64,
    /// The source's timestamps from *Final*, on its own clock. Their `complete_ns` stays 0.
    pub source_timings: SendTimings,
    /// The error message; empty unless `stage` is `Failed`.
    pub failure: String,
}
