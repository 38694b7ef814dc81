//! The steps that decide where the VM runs. Each returns `None` if it is not possible.

use super::state::{Contents, SiteId, State, Tracker, peer};
use super::{Replicas, Rule, require, spend};

impl Replicas {
    pub(super) fn start(&self, state: &mut State, id: SiteId) -> Option<()> {
        require(state.is_primary(id))?;
        let site = &mut state.sites[id];
        require(!site.asks && self.obeys(Rule::RecordBeforeStart, site.is_recorded()))?;
        require(self.obeys(Rule::ApplyBeforeStart, site.volume.stored.is_none()))?;
        require(self.obeys(Rule::RevertAfterComparison, !site.volume.is_compared()))?;
        if let Contents::Point(point) = site.volume.contents {
            site.log.trackers = [Some(Tracker::new(point)), None];
        }
        (site.volume.contents, site.is_running) = (Contents::Own, true);
        state.history.used[id] = site.log.role.term;
        Some(())
    }

    /// The peer has reported a point, and the primary's tracker of that point is empty.
    pub(super) fn switch(&self, state: &mut State, id: SiteId) -> Option<()> {
        let (site, other) = (state.sites[id], state.sites[peer(id)]);
        require(state.is_primary(id) && site.is_recorded() && site.log.role.consents)?;
        require(other.is_recorded() && other.log.role.term == site.log.role.term)?;
        let Contents::Point(point) = other.volume.contents else {
            return None;
        };
        let is_sent = site.changed_since(point) == Some([false; 2]) && site.volume.is_whole();
        require(!site.is_running && self.obeys(Rule::SendAllBeforeSwitch, is_sent))?;
        spend(&mut state.budget.switches)?;
        state.history.has_lost_write |= other.volume.disk != site.volume.disk;
        state.sites[id].log.role.term += 1;
        Some(())
    }

    pub(super) fn record(&self, state: &mut State, id: SiteId) -> Option<()> {
        let is_primary = state.is_primary(id);
        let site = &mut state.sites[id];
        require(is_primary || self.obeys(Rule::StopBeforeRecord, !site.is_running))?;
        site.volume.role = site.log.role;
        state.history.may_overlap[id] &= is_primary;
        Some(())
    }

    pub(super) fn hear(&self, state: &mut State, id: SiteId) -> Option<()> {
        let other = state.sites[peer(id)];
        require(self.obeys(Rule::RecordBeforeAnswer, other.is_recorded()))?;
        state.history.used[peer(id)] = other.log.role.term;
        self.follow(state, id, other.log.role.term);
        Some(())
    }

    /// A compromised first site claims to have taken the VM back from the second.
    pub(super) fn hear_forgery(&self, state: &mut State, id: SiteId) -> Option<()> {
        require(id == 1 && state.is_primary(id))?;
        spend(&mut state.budget.forgeries)?;
        self.follow(state, id, state.sites[id].log.role.term + 1);
        Some(())
    }

    fn follow(&self, state: &mut State, id: SiteId, term: u8) {
        let (is_primary, history) = (state.is_primary(id), &mut state.history);
        let site = &mut state.sites[id];
        site.asks = false;
        if term <= site.log.role.term {
            return;
        }
        if is_primary && !self.obeys(Rule::StopNeedsConsent, site.log.role.consents) {
            history.may_overlap[id] = true;
            return;
        }
        history.has_forced_stop |= is_primary && !history.has_allowed[id];
        site.log.role.term = term;
    }

    pub(super) fn lose_power(&self, state: &mut State, id: SiteId) -> Option<()> {
        spend(&mut state.budget.power_losses)?;
        let site = &mut state.sites[id];
        (site.is_running, site.asks) = (false, self.keeps(Rule::AskAfterPowerLoss));
        state.history.may_overlap[id] = false;
        Some(())
    }

    pub(super) fn restore(&self, state: &mut State, id: SiteId) -> Option<()> {
        let site = &mut state.sites[id];
        site.log = site.backup.take()?;
        (site.is_running, site.asks) = (false, true);
        if self.keeps(Rule::RestoreReadsRecord) {
            site.log.role = site.volume.role;
        }
        if self.keeps(Rule::RestoreDropsTrackers) {
            site.log.trackers = [None; 2];
        }
        // A decision that had not reached the volume is lost with the log, and so is its withdrawal of consent.
        state.history.has_allowed[id] |= site.volume.role.consents;
        state.history.may_overlap[id] = false;
        Some(())
    }
}

impl State {
    pub(super) fn stop(&mut self, id: SiteId) -> Option<()> {
        require(std::mem::take(&mut self.sites[id].is_running))
    }

    /// Needs no answer from the peer, not even after a restore.
    pub(super) fn fail_over(&mut self, id: SiteId, withdraws_consent: bool) -> Option<()> {
        require(!self.is_primary(id) && self.sites[id].is_recorded())?;
        spend(&mut self.budget.failovers)?;
        let site = &mut self.sites[id];
        site.log.role.term += 1;
        site.log.role.consents &= !withdraws_consent;
        site.asks = false;
        self.history.has_allowed[id] = false;
        let other = &self.sites[peer(id)];
        self.history.may_overlap[peer(id)] |= !other.asks;
        // Both administrators may fail over, each believing that the other site is gone.
        self.history.may_overlap[id] |= other.log.role.term > self.sites[id].log.role.term;
        Some(())
    }

    pub(super) fn consent(&mut self, id: SiteId) -> Option<()> {
        require(!self.sites[id].log.role.consents)?;
        spend(&mut self.budget.consents)?;
        self.sites[id].log.role.consents = true;
        self.history.has_allowed[id] = true;
        Some(())
    }

    /// The bounded wait for the peer ends.
    pub(super) fn give_up(&mut self, id: SiteId) -> Option<()> {
        require(std::mem::take(&mut self.sites[id].asks))?;
        self.history.may_overlap[id] = true;
        Some(())
    }

    pub(super) fn back_up(&mut self, id: SiteId) -> Option<()> {
        require(self.sites[id].backup.is_none())?;
        spend(&mut self.budget.restores[id])?;
        self.sites[id].backup = Some(self.sites[id].log);
        Some(())
    }
}
