//! The source side for a hypervisor that sends the memory itself. Its stream is forwarded unchanged, and the cutover follows the
//! same steps as for any other VM.

use super::{Driver, flatten};
use crate::error::{HostError, SendError};
use crate::frame::{Frame, Kind};
use crate::machine::{MigrationSource, OwnStream, Streamed};
use crate::pages::{PAGE_SIZE, total_pages};
use crate::policy::{StopReason, Verdict};
use crate::send::channel::Outgoing;
use crate::stats::SendStage;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tokio::sync::mpsc;
use tokio::time::Instant;

/// What the hypervisor says.
pub type Says = mpsc::Receiver<Result<Streamed, HostError>>;

/// The rounds of the protocol are the engine's; a hypervisor's own are in the stream.
const ROUND: u32 = 1;

impl<S: MigrationSource + ?Sized> Driver<S> {
    /// Carries the stream until the hypervisor has stopped the machine for the rest.
    pub(super) async fn stream_rounds(
        &mut self,
        stream: &Arc<dyn OwnStream>,
    ) -> Result<(StopReason, Says), SendError> {
        self.set_stage(SendStage::MemoryCopy);
        self.begin_streamed(total_pages(&self.regions));
        let began = Instant::now();
        let slow_max_percent = self.options.policy.slow_max_percent;
        let (hypervisor, what) = (Arc::clone(stream), "start the hypervisor's migration");
        let begun = self.attend(async move { hypervisor.begin(slow_max_percent).await });
        let mut says = begun
            .await?
            .map_err(|source| SendError::Host { what, source })?;
        let mut reason = None;
        loop {
            match self.next_streamed(&mut says).await? {
                Streamed::Bytes(bytes) => self.carry(&bytes).await?,
                Streamed::Round(round) => {
                    self.rounds.push(round);
                    self.begin_streamed(round.dirty_pages_after);
                    self.status.send_modify(|status| {
                        status.slowed_percent = round.slowed_percent;
                        status.rounds.push(round);
                    });
                    if reason.is_some() {
                        continue;
                    }
                    match self.judge(began) {
                        Verdict::AnotherRound => self.set_stage(SendStage::ModifiedPages),
                        Verdict::GiveUp(why) => return Err(SendError::GaveUp(why)),
                        Verdict::Stop(why) => {
                            reason = Some(why);
                            let hypervisor = Arc::clone(stream);
                            let what = "pause the VM in the hypervisor";
                            let told = self.attend(async move { hypervisor.stop_now().await });
                            let told = told.await?;
                            told.map_err(|source| SendError::Host { what, source })?;
                        }
                    }
                }
                Streamed::Stopped => {
                    let remaining_bytes = self.status.borrow().remaining_bytes;
                    let little = StopReason::NothingToGain { remaining_bytes };
                    return Ok((reason.unwrap_or(little), says));
                }
                Streamed::Whole => return Err(ended_early()),
            }
        }
    }

    /// Says *Quiet*, and carries the rest.
    pub(super) async fn stream_rest(&mut self, mut says: Says) -> Result<(), SendError> {
        self.promise().await?;
        let source = Arc::clone(&self.source);
        let saving = tokio::spawn(async move { source.save_device_state().await });
        let began = Instant::now();
        let mut round = self.begin_round(self.rounds.len() as u32 + 1, &[]);
        let before = self.common.counters.pages.load(Ordering::Relaxed);
        loop {
            match self.next_streamed(&mut says).await? {
                Streamed::Bytes(bytes) => self.carry(&bytes).await?,
                Streamed::Round(_) | Streamed::Stopped => {}
                Streamed::Whole => break,
            }
        }
        let saved = self.attend(saving).await?;
        let state = flatten("save the device state", saved)?;
        round.pages = self.common.counters.pages.load(Ordering::Relaxed) - before;
        self.conclude(ROUND, (round, began), &state, false).await
    }

    fn begin_streamed(&mut self, pages: u64) {
        let before = self.common.counters.pages.load(Ordering::Relaxed);
        self.meter.begin_round(pages, before);
        let round = self.rounds.len() as u32 + 1;
        self.status.send_modify(|status| {
            status.round = round;
            status.remaining_bytes = pages * PAGE_SIZE as u64;
        });
    }

    async fn next_streamed(&mut self, says: &mut Says) -> Result<Streamed, SendError> {
        let said = self.attend(says.recv()).await?;
        let what = "read the hypervisor's migration stream";
        said.ok_or_else(ended_early)?
            .map_err(|source| SendError::Host { what, source })
    }

    async fn carry(&mut self, bytes: &[u8]) -> Result<(), SendError> {
        let carried = Outgoing::Frame {
            frame: Frame::new(Kind::Stream, bytes),
            pages: (bytes.len() / PAGE_SIZE) as u64,
            zero_pages: 0,
        };
        self.order(0, carried).await
    }
}

fn ended_early() -> SendError {
    SendError::Host {
        what: "read the hypervisor's migration stream",
        source: "the stream ended early".into(),
    }
}
