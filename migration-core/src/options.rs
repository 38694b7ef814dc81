//! The options of one migration, including every timeout.
//!
//! The monitor passes them to the engine. A *channel* is one of the migration's parallel connections. The source sends
//! *Quiet* once the guest is paused, and *Final* after all state. The destination answers *Complete* when it has loaded
//! the VM.

use crate::capabilities::Capabilities;
use crate::policy::{FIXED_US, Policy};
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The most channels of one migration: more has not made loopback or a 100 Gb/s link any faster.
pub const CHANNELS_MAX: u16 = 16;

/// The single-use secret that opens a destination's memory port to one source.
#[derive(Clone, Copy)]
pub struct Ticket(pub [u8; 32]);

impl Ticket {
    /// Compares in constant time.
    pub(crate) fn matches(&self, other: &Ticket) -> bool {
        let difference = self
            .0
            .iter()
            .zip(other.0)
            .fold(0, |acc, (a, b)| acc | (a ^ b));
        std::hint::black_box(difference) == 0
    }
}

impl fmt::Debug for Ticket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Ticket(secret)")
    }
}

impl TryFrom<&[u8]> for Ticket {
    type Error = std::array::TryFromSliceError;
    fn try_from(bytes: &[u8]) -> Result<Ticket, Self::Error> {
        Ok(Ticket(bytes.try_into()?))
    }
}

/// The credentials that both sides receive out of band. Every connection presents them first.
#[derive(Clone, Copy, Debug)]
pub struct Credentials {
    /// The migration's id in the log.
    pub migration_id: u64,
    /// Opens each channel once, and again after a reconnect.
    pub ticket: Ticket,
}

/// The bandwidth limit in bytes per second over all channels, including during the downtime; 0 means no limit. Clones share
/// the value, which may change at any time.
#[derive(Clone, Debug, Default)]
pub struct BandwidthCap(Arc<AtomicU64>);

impl BandwidthCap {
    pub fn new(bytes_s: u64) -> BandwidthCap {
        BandwidthCap(Arc::new(AtomicU64::new(bytes_s)))
    }

    pub fn bytes_s(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    pub fn set(&self, bytes_s: u64) {
        self.0.store(bytes_s, Ordering::Relaxed);
    }
}

/// The source's settings.
#[derive(Clone, Debug)]
pub struct SendOptions {
    /// Connections that carry memory, 1 to 16; 0 means 1.
    pub channels: u16,
    /// Decides when to stop copying.
    pub policy: Policy,
    /// The downtime apart from copying: the caller's measurement, or a default estimate.
    pub fixed_us: u64,
    pub cap: BandwidthCap,
    /// The capabilities that this side offers; by default [`Capabilities::OURS`].
    pub capabilities: Capabilities,
    /// The capabilities that the destination must support.
    pub required: Capabilities,
    /// The heartbeat interval on an idle connection.
    pub heartbeat: Duration,
    /// A connection counts as broken after this much silence.
    pub dead_after: Duration,
    /// The total timeout for connecting, the handshakes and *Ready*.
    pub setup_timeout: Duration,
    /// The timeout for stopping the vCPUs, and again for draining the disks.
    pub stop_timeout: Duration,
    /// The timeout from *Final* to *Complete*. If it expires, the Raft log decides the outcome.
    pub final_timeout: Duration,
    /// The time spent trying to reconnect before *Quiet*. The VM keeps running meanwhile.
    pub rejoin_timeout: Duration,
    /// The pages per acknowledged portion of a round, which a reconnect may resend. It should be quick to resend on a
    /// slow link, but large compared with an acknowledgement.
    pub portion_pages: u64,
}

impl Default for SendOptions {
    fn default() -> SendOptions {
        SendOptions {
            channels: 1,
            policy: Policy::default(),
            fixed_us: FIXED_US,
            cap: BandwidthCap::default(),
            capabilities: Capabilities::OURS,
            required: Capabilities::NONE,
            heartbeat: Duration::from_millis(200),
            dead_after: Duration::from_millis(1500),
            setup_timeout: Duration::from_secs(10),
            stop_timeout: Duration::from_secs(10),
            final_timeout: Duration::from_secs(30),
            rejoin_timeout: Duration::from_secs(30),
            portion_pages: 65_536,
        }
    }
}

/// The destination's settings.
#[derive(Clone, Debug)]
pub struct ReceiveOptions {
    /// The capabilities that this side offers; by default [`Capabilities::OURS`].
    pub capabilities: Capabilities,
    /// The timeout for the source's first connection.
    pub source_timeout: Duration,
    /// The timeout from the first connection until *Setup* and all channels have arrived.
    pub setup_timeout: Duration,
    /// The timeout for one handshake, including TLS.
    pub handshake_timeout: Duration,
    /// The heartbeat interval on an idle connection.
    pub heartbeat: Duration,
    /// A connection counts as broken after this much silence.
    pub dead_after: Duration,
    /// The timeout for a stall after *Quiet*, and for loading the device state.
    pub final_timeout: Duration,
    /// The wait for the source to reconnect. It exceeds the time for which the source tries.
    pub rejoin_timeout: Duration,
}

impl Default for ReceiveOptions {
    fn default() -> ReceiveOptions {
        ReceiveOptions {
            capabilities: Capabilities::OURS,
            source_timeout: Duration::from_secs(60),
            setup_timeout: Duration::from_secs(10),
            handshake_timeout: Duration::from_secs(3),
            heartbeat: Duration::from_millis(200),
            dead_after: Duration::from_millis(1500),
            final_timeout: Duration::from_secs(30),
            rejoin_timeout: Duration::from_secs(40),
        }
    }
}

/// The most parallel byte streams (*lanes*) of a hypervisor: the main one, and one per channel.
pub const LANES_MAX: u16 = CHANNELS_MAX + 1;

/// The hypervisor features that one migration uses. Both sides get the same layout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StreamLayout {
    /// The number of lanes, from 1 to [`LANES_MAX`].
    pub lanes: u16,
    /// Whether the migration may switch to post-copy. Lane 0 then also carries the destination's page requests.
    pub post_copy: bool,
}

impl StreamLayout {
    /// One lane, without post-copy.
    pub const SINGLE: StreamLayout = StreamLayout {
        lanes: 1,
        post_copy: false,
    };
}
