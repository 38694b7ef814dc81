//! The progress that each side publishes, and its final statistics.

use crate::capabilities::Agreed;
use serde::Serialize;

/// One round of copying.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct RoundStats {
    /// 1 is the bulk copy; the last one is sent while the machine is stopped.
    pub number: u32,
    /// Pages looked at, zero pages included.
    pub pages: u64,
    /// Of them, zero: named, not sent.
    pub zero_pages: u64,
    /// Bytes put on the wire, headers included.
    pub bytes: u64,
    /// From the first read to the destination's acknowledgement (the last round: to its last byte written), microseconds.
    pub duration_us: u64,
    /// Pages dirty when it ended; 0 after the last round.
    pub dirty_pages_after: u64,
    /// For how much of the time the guest's processors rested meanwhile, percent.
    pub slowed_percent: u8,
}

/// Where the sending side stands; later stages compare greater.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum SendStage {
    /// Connecting, handshakes, *Setup* until *Ready*.
    #[default]
    Setup,
    /// Disks that come along are copied, before the memory.
    StorageCopy,
    /// The first round: every page.
    MemoryCopy,
    /// Later rounds: what was dirtied meanwhile.
    ModifiedPages,
    /// The policy said stop: vCPUs are being stopped, disks drained. Can still be cancelled.
    Stopping,
    /// *Quiet* was said: last pages, device state, *Final*. Cannot be cancelled any more.
    Quiet,
    /// *Final* was sent; the destination verifies.
    FinalSent,
    /// The destination said *Complete*.
    Complete,
    /// It ended otherwise; see `failure`.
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

/// How the memory really travels, after the negotiation with the destination.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct UsedTransport {
    /// The connections that carry memory; 0 until they are open.
    pub channels: u16,
    /// Whether memory is compressed when that is faster.
    pub compression: bool,
    /// Whether a connection uses RDMA.
    pub rdma: bool,
}

/// The sending side, published through a watch channel at each change and some ten times a second.
#[derive(Clone, Debug, Default, Serialize)]
pub struct SendStatus {
    /// Where it stands.
    pub stage: SendStage,
    /// What both sides speak, from the destination's first answer on.
    pub agreed: Agreed,
    /// The transport in use.
    pub transport: UsedTransport,
    /// The round under way.
    pub round: u32,
    /// All guest memory.
    pub memory_total_bytes: u64,
    /// Guest memory still to send in this round.
    pub remaining_bytes: u64,
    /// On the wire so far.
    pub sent_bytes: u64,
    /// Pages looked at so far, zero pages included.
    pub pages: u64,
    /// Zero pages so far.
    pub zero_pages: u64,
    /// The most that may be sent, bytes a second; 0: no cap.
    pub cap_bytes_s: u64,
    /// Recent bytes a second on the wire.
    pub rate_bytes_s: u64,
    /// How fast the guest dirtied memory in the last finished round.
    pub dirty_bytes_s: u64,
    /// What the blackout would be if copying stopped after the last finished round.
    pub predicted_blackout_us: u64,
    /// For how much of the time the guest's processors rest, percent.
    pub slowed_percent: u8,
    /// The first finished round, and up to 39 of the latest.
    pub rounds: Vec<RoundStats>,
    /// When what was reached.
    pub timings: SendTimings,
    /// How often the link to the destination was lost before *Quiet*.
    pub links_lost: u32,
    /// Whether it is lost now.
    pub link_away: bool,
    /// Why copying stopped, in words; empty before.
    pub why_stopped_copying: String,
    /// True from just before the first attempt to send *Quiet*.
    pub said_quiet: bool,
    /// Why it failed, in words; empty unless `stage` is `Failed`.
    pub failure: String,
}

/// Where the receiving side stands; later stages compare greater.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum ReceiveStage {
    /// No source yet.
    #[default]
    Waiting,
    /// The ticket was shown; channels and *Setup* are coming.
    Setup,
    /// Memory arrives.
    Incoming,
    /// The source said *Quiet*: the disks may be claimed.
    QuietReceived,
    /// Everything arrived, verified, and is loaded: the cutover may be proposed.
    Complete,
    /// It ended otherwise; see `failure`.
    Failed,
}

/// Whether all of a VM's memory has reached the destination.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum PostCopyStatus {
    /// All.
    #[default]
    Whole,
    /// What is missing is fetched.
    Follows,
    /// What is missing is with the source, and that is not reached.
    CutOff,
}

/// The receiving side, published through a watch channel.
#[derive(Clone, Debug, Default, Serialize)]
pub struct ReceiveStatus {
    /// Where it stands.
    pub stage: ReceiveStage,
    /// What both sides speak, from the source's first channel on.
    pub agreed: Agreed,
    /// The round that is arriving.
    pub round: u32,
    /// All guest memory.
    pub memory_total_bytes: u64,
    /// Pages written so far (a page sent twice counts twice).
    pub pages: u64,
    /// Pages named as zero so far.
    pub zero_pages: u64,
    /// Bytes of payload so far.
    pub received_bytes: u64,
    /// CLOCK_MONOTONIC here of when *Quiet* came, 0 before.
    pub quiet_received_ns: u64,
    /// CLOCK_MONOTONIC here of when all was verified and loaded, 0 before.
    pub complete_ns: u64,
    /// How much of the memory is there, from before `Complete` on.
    pub rest: PostCopyStatus,
    /// What is missing, bytes.
    pub missing_bytes: u64,
    /// The source's stamps, on the source's clock; known from *Final* on (`complete_ns` stays 0).
    pub source_timings: SendTimings,
    /// Why it failed, in words; empty unless `stage` is `Failed`.
    pub failure: String,
}
