//! The steps that change a disk. Each returns `None` if it is not possible.

use super::state::{BLOCKS, Incoming, Outgoing, Part, PassId, SiteId, State, Tracker, peer};
use super::{Replicas, Rule, require, spend};

impl Replicas {
    pub(super) fn capture(&self, state: &mut State, id: SiteId) -> Option<()> {
        require(state.can_send(id) && state.sites[id].log.outgoing.is_none())?;
        spend(&mut state.budget.passes)?;
        let pass = self.new_pass(state, id);
        let site = &mut state.sites[id];
        site.log.trackers = [Some(Tracker::new(pass)), site.log.trackers[0]];
        site.log.outgoing = Some(Outgoing {
            pass,
            instant: site.volume.disk,
            has_snapshot: true,
        });
        Some(())
    }

    fn new_pass(&self, state: &mut State, id: SiteId) -> PassId {
        let last = if self.keeps(Rule::RandomPassIds) {
            &mut state.last_id
        } else {
            &mut state.sites[id].log.passes
        };
        *last += 1;
        *last
    }

    /// The peer records the pass. It asks for the changes since its base, or for a comparison.
    pub(super) fn begin(&self, state: &mut State, id: SiteId) -> Option<()> {
        let (sender, receiver) = (state.sites[id], state.sites[peer(id)]);
        let outgoing = sender.log.outgoing.filter(|_| state.can_send(id))?;
        require(receiver.is_recorded() && receiver.log.role.term == sender.log.role.term)?;
        require(receiver.log.base != Some(outgoing.pass))?;
        require(receiver.log.incoming.map(|it| it.pass) != Some(outgoing.pass))?;
        let base = receiver.log.base;
        let tracked = base.filter(|base| sender.log.tracker(*base).is_some());
        let any = sender.log.trackers[0].map(|it| it.since);
        let since = tracked.or(any.filter(|_| !self.keeps(Rule::CheckBase)));
        let log = &mut state.sites[peer(id)].log;
        log.base = since;
        log.incoming = Some(Incoming {
            pass: outgoing.pass,
            instant: outgoing.instant,
            since,
            position: 0,
            is_exact: true,
        });
        Some(())
    }

    pub(super) fn receive(&self, state: &mut State, id: SiteId, slot: usize) -> Option<()> {
        let part = state.link[slot].filter(|it| it.to == id)?;
        let mut incoming = state.sites[id].log.incoming?;
        let is_expected = (part.pass, part.since) == (incoming.pass, incoming.since);
        require(self.obeys(Rule::CheckPass, is_expected))?;
        require(self.obeys(Rule::CheckPosition, part.block <= incoming.position))?;
        if let Some(value) = part.value {
            state.sites[id].volume.disk[part.block] = value;
            state.history.has_lost_write |= state.history.has_unkept_writes[id];
        }
        incoming.is_exact &= part.is_exact || !self.keeps(Rule::PointNeedsSnapshot);
        incoming.position = incoming.position.max(part.block + 1);
        let site = &mut state.sites[id];
        site.log.incoming = Some(incoming).filter(|it| it.position < BLOCKS.len());
        if site.log.incoming.is_none() {
            site.log.base = Some(incoming.pass);
            if incoming.is_exact {
                // Damage that has not been found yet spoils a point, which is then marked.
                let is_suspect = state.history.is_damaged && !state.history.has_mismatch;
                if !is_suspect {
                    site.volume.point = site.volume.disk;
                    state.history.has_wrong_point |= site.volume.disk != incoming.instant;
                }
            }
        }
        Some(())
    }

    /// The first step of a start.
    pub(super) fn revert(&self, state: &mut State, id: SiteId) -> Option<()> {
        let site = &mut state.sites[id];
        require(site.is_ordinary() || self.obeys(Rule::RecordBeforeStart, site.is_recorded()))?;
        require(std::mem::take(&mut site.volume.reverts))?;
        site.volume.disk = site.volume.point;
        state.history.has_lost_write |= state.history.has_unkept_writes[id];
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

    pub(super) fn release(&mut self, id: SiteId) -> Option<()> {
        self.sites[id].log.outgoing.as_mut()?.has_snapshot = false;
        Some(())
    }

    /// Reads the snapshot, or the live disk once that is gone.
    pub(super) fn send(&mut self, id: SiteId) -> Option<()> {
        let site = self.sites[id];
        let (outgoing, incoming) = (site.log.outgoing?, self.sites[peer(id)].log.incoming?);
        require(self.can_send(id) && outgoing.pass == incoming.pass)?;
        // A block may also be sent ahead of the receiver's position, which a restart has reset.
        let is_sent = |it: Part| it.pass == outgoing.pass && it.block == incoming.position;
        let block = incoming.position + usize::from(self.link[0].is_some_and(is_sent));
        let source = if outgoing.has_snapshot {
            outgoing.instant
        } else {
            site.volume.disk
        };
        let value = *source.get(block)?;
        let is_due = match incoming.since {
            Some(since) => site.log.tracker(since)?.changed[block],
            None => value != self.sites[peer(id)].volume.disk[block],
        };
        let part = Part {
            to: peer(id),
            pass: outgoing.pass,
            since: incoming.since,
            block,
            value: is_due.then_some(value),
            is_exact: outgoing.has_snapshot,
        };
        self.link = [Some(part), self.link[0]];
        Some(())
    }

    pub(super) fn acknowledge(&mut self, id: SiteId) -> Option<()> {
        let base = self.sites[peer(id)].log.base;
        let log = &mut self.sites[id].log;
        require(base == Some(log.outgoing.take()?.pass))?;
        log.trackers[1] = None;
        Some(())
    }

    pub(super) fn can_send(&self, id: SiteId) -> bool {
        let site = &self.sites[id];
        self.is_primary(id) && site.is_recorded() && !site.volume.reverts
    }
}
