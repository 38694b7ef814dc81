//! The source side for a VM whose pages the engine reads itself: pre-copy rounds, then the last pages.

use std::sync::Arc;

use tokio::time::Instant;

use super::copy::WHOLE;
use super::{Driver, flatten, micros};
use crate::error::SendError;
use crate::machine::MigrationSource;
use crate::pages::{Region, count_set};
use crate::policy::{StopReason, Verdict, slow_down};
use crate::stats::SendStage;

/// Looks at a stopped machine's dirty bitmap at most; one that needs more is not stopped.
const FINAL_PASSES_MAX: u32 = 4;

impl<S: MigrationSource + ?Sized> Driver<S> {
    pub(super) async fn run(&mut self) -> Result<(), SendError> {
        self.prepare().await?;
        let reason = self.copy_rounds().await?;
        self.stop_machine(reason).await?;
        self.hand_over(matches!(reason, StopReason::PostCopy { .. }))
            .await
    }

    /// Rounds until the policy says stop.
    async fn copy_rounds(&mut self) -> Result<StopReason, SendError> {
        self.set_stage(SendStage::MemoryCopy);
        let source = Arc::clone(&self.source);
        self.stop_dirty_log = Some(Box::new(move || source.stop_dirty_log()));
        let source = Arc::clone(&self.source);
        self.host("start the dirty log", move || source.start_dirty_log())
            .await?;
        self.forget_what_it_cannot();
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

    /// Has the guest rest for so much of the time while it is copied.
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

    /// From *Quiet* to *Complete*; what is dirty is sent, or left here to be served later.
    async fn hand_over(&mut self, leaves: bool) -> Result<(), SendError> {
        self.promise()?;
        self.say_quiet().await?;
        let source = Arc::clone(&self.source);
        let saving = tokio::spawn(async move { source.save_device_state().await });
        let number = self.rounds.len() as u32 + 1;
        let round_began = Instant::now();
        let mut round = if leaves {
            self.begin_round(number, &[])
        } else {
            let bitmaps = self.harvest().await?;
            let round = self.begin_round(number, &bitmaps);
            self.copy(&Arc::new(bitmaps), WHOLE).await?;
            round
        };
        let saved = self.attend(saving).await?;
        let state = flatten("save the device state", saved)?;
        // Draining and saving touch memory, so look again until nothing is dirty.
        for pass in 1.. {
            if leaves {
                self.name_what_is_left().await?;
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
            self.copy(&Arc::new(bitmaps), WHOLE).await?;
        }
        self.conclude(number, (round, round_began), &state).await
    }
}
