//! The steps that change a disk. Each returns `None` if it is not possible.

use super::state::{BLOCKS, Contents, Delta, PointId, SiteId, State, Tracker, peer};
use super::{Replicas, Rule, require, spend};

impl Replicas {
    /// Starts a tracker and copies the changes since a point that the peer has reported, in one pause.
    pub(super) fn capture(&self, state: &mut State, id: SiteId) -> Option<()> {
        require(state.can_send(id))?;
        let (site, other) = (state.sites[id], state.sites[peer(id)]);
        let mut trackers = site.log.trackers.into_iter().flatten();
        let (base, theirs) = trackers.find_map(|it| Some((it, other.changed_since(it.since)?)))?;
        spend(&mut state.budget.deltas)?;
        let point = self.new_point(state, id);
        let has_union = self.keeps(Rule::SendBothSidesChanges);
        let delta = Delta {
            term: site.log.role.term,
            base: base.since,
            point,
            blocks: BLOCKS.map(|block| base.changed[block] || (has_union && theirs[block])),
            disk: site.volume.disk,
        };
        state.sites[id].log.trackers = [Some(Tracker::new(point)), Some(base)];
        state.link = [Some(delta), state.link[0]];
        Some(())
    }

    fn new_point(&self, state: &mut State, id: SiteId) -> PointId {
        if self.keeps(Rule::RandomPointIds) {
            state.last_id += 1;
            state.last_id
        } else {
            state.sites[id].log.points += 1;
            state.sites[id].log.points
        }
    }

    pub(super) fn receive(&self, state: &mut State, id: SiteId, slot: usize) -> Option<()> {
        let (delta, site) = (state.link[slot]?, state.sites[id]);
        require(usize::from(delta.term % 2) == peer(id))?;
        require(site.is_recorded() && site.volume.stored.is_none())?;
        require(self.obeys(Rule::CheckTerm, delta.term == site.log.role.term))?;
        require(self.obeys(Rule::CheckBase, site.changed_since(delta.base).is_some()))?;
        let is_kept =
            site.volume.contents != Contents::Own || site.volume.kept == Some(site.volume.disk);
        require(self.obeys(Rule::KeepOwnWrites, is_kept))?;
        state.sites[id].volume.stored = Some(delta);
        Some(())
    }

    /// Continues after a failover or a restore, because the delta is on the volume.
    pub(super) fn apply(&self, state: &mut State, id: SiteId) -> Option<()> {
        let site = &mut state.sites[id];
        let (delta, disk) = (site.volume.stored?, site.volume.disk);
        let is_due = |block: &usize| delta.blocks[*block] && disk[*block] != delta.disk[*block];
        match BLOCKS.into_iter().find(is_due) {
            Some(block) => state.overwrite(id, block, delta.disk[block]),
            None => {
                state.history.has_wrong_point |= disk != delta.disk;
                site.volume.contents = Contents::Point(delta.point);
                (site.volume.stored, site.log.trackers) = (None, [None; 2]);
            }
        }
        Some(())
    }

    pub(super) fn keep(&self, state: &mut State, id: SiteId) -> Option<()> {
        require(!state.is_primary(id))?;
        let site = &mut state.sites[id];
        require(site.is_recorded() && self.obeys(Rule::KeepOnlyWhole, site.volume.is_whole()))?;
        site.volume.kept = Some(site.volume.disk);
        state.history.has_unkept_writes[id] = false;
        Some(())
    }

    /// A failover chooses the older point, or finds a comparison unfinished.
    pub(super) fn revert(&self, state: &mut State, id: SiteId) -> Option<()> {
        require(state.is_primary(id))?;
        let site = &mut state.sites[id];
        require(site.is_recorded() && site.volume.stored.is_none())?;
        let kept = site.volume.kept?;
        let tracker = match site.volume.contents {
            Contents::Own => return None,
            Contents::Point(point) => Some(Tracker::new(point)),
            Contents::Compared { .. } => None,
        };
        site.log.trackers = [tracker, None];
        for block in BLOCKS {
            if site.volume.disk[block] != kept[block] && self.keeps(Rule::TrackBeforeRevert) {
                site.log.mark(block);
            }
        }
        (site.volume.disk, site.volume.contents) = (kept, Contents::Own);
        Some(())
    }

    pub(super) fn begin_comparison(&self, state: &mut State, id: SiteId) -> Option<()> {
        let other = state.sites[peer(id)].volume;
        require(state.can_send(id) && other.stored.is_none())?;
        let is_kept = other.is_compared() || other.kept == Some(other.disk);
        require(self.obeys(Rule::KeepBeforeComparison, is_kept))?;
        spend(&mut state.budget.comparisons)?;
        let since = self.new_point(state, id);
        state.sites[id].log.trackers = [Some(Tracker::new(since)), None];
        state.sites[peer(id)].volume.contents = Contents::Compared { since, blocks: 0 };
        Some(())
    }

    /// Reads the live disk, without a snapshot.
    pub(super) fn compare(&self, state: &mut State, id: SiteId) -> Option<()> {
        let Contents::Compared { since, blocks } = state.sites[peer(id)].volume.contents else {
            return None;
        };
        require(state.can_send(id) && blocks < BLOCKS.len())?;
        state.sites[id].log.tracker(since)?;
        state.overwrite(peer(id), blocks, state.sites[id].volume.disk[blocks]);
        let blocks = blocks + 1;
        state.sites[peer(id)].volume.contents = Contents::Compared { since, blocks };
        if blocks == BLOCKS.len() && !self.keeps(Rule::TrackBeforeComparison) {
            state.sites[id].log.trackers = [Some(Tracker::new(since)), None];
        }
        Some(())
    }
}

impl State {
    pub(super) fn write(&mut self, id: SiteId, block: usize) -> Option<()> {
        let (site, history) = (&mut self.sites[id], &mut self.history);
        require(site.is_running)?;
        spend(&mut self.budget.writes)?;
        history.last_write += 1;
        site.volume.disk[block] = history.last_write;
        site.log.mark(block);
        history.note(site.volume.disk);
        history.has_unkept_writes[id] = true;
        Some(())
    }

    /// Whether this site is the primary of the term that both volumes record.
    fn can_send(&self, id: SiteId) -> bool {
        let (site, other) = (&self.sites[id], &self.sites[peer(id)]);
        let is_agreed =
            site.is_recorded() && other.is_recorded() && site.log.role.term == other.log.role.term;
        is_agreed
            && self.is_primary(id)
            && site.volume.contents == Contents::Own
            && site.volume.stored.is_none()
    }

    fn overwrite(&mut self, id: SiteId, block: usize, value: u8) {
        self.sites[id].volume.disk[block] = value;
        self.history.has_lost_write |= self.history.has_unkept_writes[id];
    }
}
