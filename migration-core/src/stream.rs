//! The interface for hypervisors that serialize guest memory themselves, such as QEMU.
//!
//! The hypervisor writes one or more *lanes*: byte streams that the engine does not interpret. The engine cuts each lane
//! into numbered chunks, which one thread per connection relays. The source keeps a chunk until the destination's
//! hypervisor has read it, so the hypervisors never see a broken connection.
//!
//! ```text
//!  lanes 0, 1 ─► outbox ─► compress? ─► TLS ═ channel 0 ═► inbox ─► lanes 0, 1
//!  lane 2     ─► outbox ─► compress? ─► TLS ═ channel 1 ═► inbox ─► lane 2
//!                   ▲                                        │
//!                   └─────────── acknowledgements ───────────┘
//! ```
//!
//! The *switchover* is the moment at which the hypervisor pauses the guest. It may send the rest only with *Quiet*, the
//! source's promise not to resume the guest unless the Raft log aborts the migration.

pub(crate) mod adapters;
pub(crate) mod codec;
mod compression_policy;
mod flow;
pub(crate) mod inbox;
pub(crate) mod outbox;
pub(crate) mod post_copy;

use std::time::Duration;

use async_trait::async_trait;
use tokio::sync::mpsc;

use crate::capabilities::Capabilities;
use crate::error::HostError;
use crate::net::BoxStream;
pub use crate::options::{LANES_MAX, StreamLayout};
use crate::pages::Region;
pub use crate::relay::relayed;
use crate::stats::RoundStats;

/// The optional features that a hypervisor supports.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StreamFeatures {
    /// The hypervisor can use several lanes.
    pub parallel: bool,
    /// The guest can resume before all memory has arrived.
    pub post_copy: bool,
}

impl StreamFeatures {
    /// Removes the capabilities that a hypervisor with these features cannot use.
    pub(crate) fn restrict(self, capabilities: Capabilities) -> Capabilities {
        let mut usable = capabilities.except(Capabilities::CHANGES);
        if !self.parallel {
            usable = usable.except(Capabilities::LANES);
        }
        if !self.post_copy {
            usable = usable.except(Capabilities::POST_COPY);
        }
        usable
    }
}

/// The hypervisor's counters since the start of the migration.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StreamProgress {
    /// Pages sent, including zero pages.
    pub pages: u64,
    /// Pages sent without contents.
    pub zero_pages: u64,
    /// Memory that is known to be dirty and has not been sent.
    pub remaining_bytes: u64,
    /// The hypervisor's measurement of the dirty rate; 0 if it has none.
    pub dirty_bytes_s: u64,
    /// The vCPU throttling.
    pub throttle_percent: u8,
}

/// A report from the source's hypervisor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StreamEvent {
    /// New counters. They arrive several times per second.
    Progress(StreamProgress),
    /// Everything that was dirty at the start of a round has been sent.
    Round(RoundStats),
    /// The hypervisor has paused the guest, and waits for [`StreamSource::send_rest`]. The last round may be reported later.
    Paused,
    /// The hypervisor has written everything.
    Finished,
}

/// A migration that the source's hypervisor has begun.
///
/// Dropping it ends the attempt. Before [`StreamSource::send_rest`], the hypervisor cancels its migration. Afterwards
/// the rest must be discarded without an error, so that the hypervisor has no reason to resume the guest.
pub struct Outflow {
    /// Passed to [`StreamSink::open`]; at most 64 KiB.
    pub header: Vec<u8>,
    /// The lanes. Each ends when the hypervisor has written all of it.
    pub lanes: Vec<BoxStream>,
    /// The hypervisor's reports.
    pub events: mpsc::Receiver<Result<StreamEvent, HostError>>,
}

/// The condition on which the hypervisor pauses the guest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Switchover {
    /// Once the hypervisor expects to send the rest within this time.
    Within(Duration),
    /// Now, and the rest is sent while the guest is paused.
    Now,
    /// Now, and the rest is sent while the guest runs on the destination.
    PostCopy,
}

/// The source's hypervisor, for one migration attempt.
#[async_trait]
pub trait StreamSource: Send + Sync + 'static {
    /// The guest's memory; must equal the sink's.
    fn regions(&self) -> Vec<Region>;

    fn features(&self) -> StreamFeatures {
        StreamFeatures::default()
    }

    /// Reports, before [`begin`](Self::begin), that the destination needs no description of the stream's format.
    fn omit_description(&self) {}

    /// Starts the migration while the guest runs. The vCPUs may be throttled by up to `throttle_max_percent`.
    async fn begin(
        &self,
        layout: StreamLayout,
        throttle_max_percent: u8,
    ) -> Result<Outflow, HostError>;

    /// Reports that the migration does not converge without throttling. A hypervisor should not throttle before that.
    async fn allow_throttling(&self, _max_percent: u8) -> Result<(), HostError> {
        Ok(())
    }

    /// Asks for the switchover. It may be called again with a different condition.
    async fn request_switchover(&self, when: Switchover) -> Result<(), HostError>;

    /// Reports that the link is down, or up again. While it is down the hypervisor should write as little as possible.
    async fn set_link_down(&self, _down: bool) {}

    /// Lets the hypervisor send the rest, because *Quiet* is being sent. Must not block.
    fn send_rest(&self);
}

/// The destination's hypervisor.
#[async_trait]
pub trait StreamSink: Send + Sync + 'static {
    /// The guest's memory; must equal the source's.
    fn regions(&self) -> Vec<Region>;

    fn features(&self) -> StreamFeatures {
        StreamFeatures::default()
    }

    /// Checks the source's header, and returns one connection to the hypervisor for each lane.
    async fn open(&self, header: &[u8], layout: StreamLayout) -> Result<Vec<BoxStream>, HostError>;

    /// Explains why a write to a lane failed.
    async fn explain(&self, error: std::io::Error) -> HostError {
        error.into()
    }

    /// Waits until post-copy has delivered all memory.
    async fn finished(&self) -> Result<(), HostError> {
        Err("the hypervisor does not support post-copy".into())
    }
}
