//! The source side for a VM whose pages the engine reads itself: pre-copy rounds, then the last pages.
//!
//! [`super::send`] runs this. The first round copies every page while the guest runs, and each later one copies the
//! pages dirtied meanwhile. When the policy stops the rounds, the source pauses the guest and promises with *Quiet* to
//! keep it paused. It finishes only once no page is dirty, or once the dirty pages are listed for the destination to
//! fetch later (*post-copy*).

use std::sync::Arc;

use tokio::time::Instant;

use super::copy::ALL_CHUNKS;
use super::{Driver, flatten, micros};
use crate::error::SendError;
use crate::machine::MigrationSource;
use crate::pages::{Region, count_set};
use crate::policy::{StopReason, Verdict, slow_down};
use crate::stats::SendStage;

/// The most reads of a paused VM's dirty log. If pages are still dirty then, a device has not stopped.
const FINAL_PASSES_MAX: u32 = 4;

impl<S: MigrationSource + ?Sized> Driver<S> {
    pub(super) async fn run(&mut self) -> Result<(), SendError> {
        self.prepare().await?;
        let reason = self.copy_rounds().await?;
        self.pause_and_drain(reason).await?;
        self.hand_over(matches!(reason, StopReason::PostCopy { .. }))
            .await
    }

    /// Copies rounds until the policy stops or gives up.
    async fn copy_rounds(&mut self) -> Result<StopReason, SendError> {
        self.set_stage(SendStage::MemoryCopy);
        let source = Arc::clone(&self.source);
        self.stop_dirty_log = Some(Box::new(move || source.stop_dirty_log()));
        let source = Arc::clone(&self.source);
        self.host("start the dirty log", move || source.start_dirty_log())
            .await?;
        self.check_post_copy_support();
        let began = Instant::now();
        let mut bitmaps = self
            .regions
            .iter()
            .map(Region::full_bitmap)
            .collect::<Vec<_>>();
        loop {
            let number = self.rounds.len() as u32 + 1;
            let mut round = self.begin_round(number, &bitmaps);
            let round_began = Instant::now();
            let away = self.copy_round(number, bitmaps).await?;
            round.duration_us = micros(round_began.elapsed().saturating_sub(away));
            bitmaps = self.harvest().await?;
            round.dirty_pages_after = bitmaps.iter().map(|bits| count_set(bits)).sum();
            self.end_round(round);
            match self.judge(began) {
                Verdict::AnotherRound => {
                    self.set_stage(SendStage::ModifiedPages);
                    let slower = slow_down(&self.options.policy, &self.progress(began));
                    self.slow_down(slower);
                }
                Verdict::Stop(reason) => return Ok(reason),
                Verdict::GiveUp(why) => return Err(SendError::GaveUp(why)),
            }
        }
    }

    /// Throttles the vCPUs by `percent`.
    fn slow_down(&mut self, percent: u8) {
        if percent == self.slowed_percent {
            return;
        }
        tracing::info!(
            percent,
            "throttling the guest: it dirties memory faster than it can be sent"
        );
        self.slowed_percent = percent;
        self.source.slow_down(percent);
        self.status
            .send_modify(|status| status.slowed_percent = percent);
    }

    /// Runs from *Quiet* until the destination confirms. Dirty pages are sent, or left for post-copy.
    async fn hand_over(&mut self, uses_post_copy: bool) -> Result<(), SendError> {
        self.promise_quiet()?;
        self.send_quiet().await?;
        let source = Arc::clone(&self.source);
        let saving = host_util::spawn(async move { source.save_device_state().await });
        let number = self.rounds.len() as u32 + 1;
        let round_began = Instant::now();
        let mut round = if uses_post_copy {
            self.begin_round(number, &[])
        } else {
            let bitmaps = self.harvest().await?;
            let round = self.begin_round(number, &bitmaps);
            self.copy(&Arc::new(bitmaps), ALL_CHUNKS).await?;
            round
        };
        let saved = self.supervise(saving).await?;
        let state = flatten("save the device state", saved)?;
        // Draining and saving write to memory, so repeat until no page is dirty.
        for pass in 1.. {
            if uses_post_copy {
                self.send_remaining_list().await?;
                break;
            }
            let bitmaps = self.harvest().await?;
            let pages = bitmaps.iter().map(|bits| count_set(bits)).sum();
            if pages == 0 {
                break;
            }
            if pass == FINAL_PASSES_MAX {
                return Err(SendError::StillChanging { pages });
            }
            self.meter.more_pages(pages);
            round.pages += pages;
            self.copy(&Arc::new(bitmaps), ALL_CHUNKS).await?;
        }
        self.send_final(number, (round, round_began), &state).await
    }
}
