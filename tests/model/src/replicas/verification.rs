//! The steps that damage a replica's block, and that compare one. Each returns `None` if it is not possible.

use super::state::{Sample, SiteId, State, peer};
use super::{Replicas, Rule, require, spend};

/// No guest writes this value.
const DAMAGED: u8 = 3;

impl State {
    /// Changes the first block of a replica's disk. The invariants ignore its points until a mismatch is found.
    pub(super) fn damage(&mut self, id: SiteId) -> Option<()> {
        require(!self.is_primary(id))?;
        spend(&mut self.budget.damages)?;
        self.sites[id].volume.disk[0] = DAMAGED;
        self.history.is_damaged = true;
        Some(())
    }

    /// Reads the first block of the live disk, between passes.
    pub(super) fn sample(&mut self, id: SiteId) -> Option<()> {
        let (site, base) = (self.sites[id], self.sites[peer(id)].log.base?);
        require(self.can_send(id) && site.log.outgoing.is_none())?;
        site.log.tracker(base)?;
        spend(&mut self.budget.samples)?;
        self.sample = Some(Sample {
            base,
            value: site.volume.disk[0],
        });
        Some(())
    }
}

impl Replicas {
    /// Reads the tracker and the replica's block, and records a difference.
    pub(super) fn compare(&self, state: &mut State, id: SiteId) -> Option<()> {
        let sample = state.sample.take()?;
        let (site, replica) = (state.sites[id], state.sites[peer(id)]);
        require(state.can_send(id) && site.log.outgoing.is_none())?;
        require(replica.log.base == Some(sample.base))?;
        let is_written = site.log.tracker(sample.base)?.changed[0];
        let is_skipped = is_written && self.keeps(Rule::SkipWrittenBlocks);
        if is_skipped || sample.value == replica.volume.disk[0] {
            return Some(());
        }
        state.history.has_false_mismatch |= !state.history.is_damaged;
        state.history.has_mismatch = true;
        if self.keeps(Rule::MismatchDropsBase) {
            let log = &mut state.sites[peer(id)].log;
            (log.base, log.incoming) = (None, None);
        }
        Some(())
    }
}
