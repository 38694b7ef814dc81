//! Prepares an outgoing migration: opens the connections (*channels*), negotiates the protocol and waits for any disk
//! copy.
//!
//! The source's driver runs this before it sends memory, and connects again after a link failure. The guest runs
//! throughout. The destination answers *Ready* once all channels are open and its memory layout matches the *Setup*
//! frame.

use super::{Driver, channel, within};
use crate::capabilities::{Agreed, Capabilities};
use crate::compression::BatchCompressor;
use crate::disks::CopyStage;
use crate::error::{FrameError, SendError};
use crate::frame::{Kind, REGIONS_MAX, RoundMark, Setup};
use crate::handshake;
use crate::machine::MachineSource;
use crate::options::CHANNELS_MAX;
use crate::stats::{SendStage, UsedTransport};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

/// The longest single wait for the storage migration.
const DISKS_POLL_INTERVAL: Duration = Duration::from_secs(1);

impl<S: MachineSource + ?Sized> Driver<S> {
    /// Connects, and waits for the disks that migrate too.
    pub(super) async fn prepare(&mut self) -> Result<(), SendError> {
        self.check()?;
        let bound = self.options.setup_timeout;
        within("setting up", bound, self.connect()).await?;
        self.await_disks().await
    }

    /// Validates the options and the memory layout before connecting.
    fn check(&self) -> Result<(), SendError> {
        let refused = |what: String| Err(SendError::Refused(what));
        if self.options.channels > CHANNELS_MAX {
            return refused(format!(
                "{} channels requested; the limit is {CHANNELS_MAX}",
                self.options.channels
            ));
        }
        if self.regions.is_empty() || self.regions.len() > REGIONS_MAX {
            return refused(format!(
                "{} memory regions; expected 1 to {REGIONS_MAX}",
                self.regions.len()
            ));
        }
        if self.regions.iter().any(|region| region.pages == 0) {
            return refused("a memory region is empty".into());
        }
        Ok(())
    }

    /// Opens all channels, and waits until the destination is ready.
    pub(super) async fn connect(&mut self) -> Result<(), SendError> {
        for number in 0..self.options.channels {
            let options = self.options.clone();
            let connector = Arc::clone(&self.connector);
            let identity = (self.credentials, self.generation);
            let opening =
                async move { handshake::open(&*connector, number, identity, &options).await };
            let (halves, agreed) = self.supervise(opening).await??;
            self.agree(number, agreed)?;
            let compresses = agreed.capabilities.has(Capabilities::PACKED);
            let compressor = if compresses {
                BatchCompressor::new().ok()
            } else {
                None
            };
            let opened = channel::start(number, halves, &self.common, compressor, &mut self.tasks);
            self.channels.push(opened);
        }
        self.acknowledged = vec![RoundMark::default(); self.channels.len()];
        self.publish_transport();
        self.send_frame(
            0,
            Setup {
                regions: self.regions.to_vec(),
            }
            .encode(),
        )
        .await?;
        self.wait_until(|driver| driver.ready).await
    }

    fn publish_transport(&self) {
        self.status.send_modify(|status| {
            let agreed = status.agreed.capabilities;
            // A destination without chunks takes a stream on one channel, uncompressed.
            let is_basic = self.options.required.has(Capabilities::STREAM)
                && !agreed.has(Capabilities::CHUNKS);
            status.transport = UsedTransport {
                channels: if is_basic { 1 } else { self.options.channels },
                compression: !is_basic && agreed.has(Capabilities::PACKED),
                rdma: self.connector.uses_rdma(),
            };
        });
    }

    /// Records the protocol negotiated on the first channel, and requires all later channels to match it.
    fn agree(&self, channel: u16, agreed: Agreed) -> Result<(), SendError> {
        if channel == 0 && self.generation == 0 {
            tracing::debug!(version = agreed.version, capabilities = %agreed.capabilities, "negotiated the protocol");
            self.status.send_modify(|status| status.agreed = agreed);
            return Ok(());
        }
        if self.status.borrow().agreed != agreed {
            let source = FrameError::Malformed {
                kind: Kind::Accepted.label(),
                what: "the version or capabilities differ from those of channel 0",
            };
            return Err(SendError::Protocol { channel, source });
        }
        Ok(())
    }

    /// Waits, without a timeout, until the storage migration has caught up with the guest's writes.
    async fn await_disks(&mut self) -> Result<(), SendError> {
        let mut disks = self.source.disks();
        if disks.borrow().stage == CopyStage::Whole {
            return Ok(());
        }
        self.set_stage(SendStage::StorageCopy);
        loop {
            let stage = disks.borrow_and_update().stage;
            if stage != CopyStage::Copying {
                return Ok(());
            }
            // No memory is sent yet. Each short wait resets the stall timer.
            match self
                .supervise(timeout(DISKS_POLL_INTERVAL, disks.changed()))
                .await
            {
                Ok(Ok(Err(_))) => {
                    let source = "the copy ended unexpectedly".into();
                    let what = "copy the disks";
                    return Err(SendError::Host { what, source });
                }
                Ok(_) => {}
                Err(lost) => self.reconnect(lost).await?,
            }
        }
    }
}
