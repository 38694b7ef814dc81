//! The steps that decide where the VM runs. Each returns `None` if it is not possible.

use super::state::{SiteId, State, Tracker, peer};
use super::{Replicas, Rule, require, spend};

impl Replicas {
    pub(super) fn start(&self, state: &mut State, id: SiteId) -> Option<()> {
        let is_primary = state.is_primary(id);
        let site = &mut state.sites[id];
        let has_role = is_primary && self.obeys(Rule::RecordBeforeStart, site.is_recorded());
        require(!site.asks && (has_role || site.is_ordinary()))?;
        require(self.obeys(Rule::RevertBeforeStart, !site.volume.reverts))?;
        site.is_running = true;
        state.history.used[id] = site.log.role.term;
        Some(())
    }

    /// Needs no answer from the peer, not even after a restore.
    pub(super) fn fail_over(&self, state: &mut State, id: SiteId) -> Option<()> {
        require(!state.is_primary(id) && state.sites[id].is_recorded())?;
        spend(&mut state.budget.failovers)?;
        let term = state.sites[id].log.role.term + 1;
        self.take_over(state, id, term);
        let site = &mut state.sites[id];
        site.log.role.consents &= !self.keeps(Rule::FailoverWithdrawsConsent);
        site.asks = false;
        state.history.has_allowed[id] = false;
        let other = &state.sites[peer(id)];
        state.history.may_overlap[peer(id)] |= !other.asks;
        // Both administrators may fail over, each believing that the other site is gone.
        state.history.may_overlap[id] |= other.log.role.term > term;
        Some(())
    }

    fn take_over(&self, state: &mut State, id: SiteId, term: u8) {
        let other = state.sites[peer(id)].log;
        let site = &mut state.sites[id];
        let base = site.log.base.take();
        let is_handover = other.role.term == term && other.handover == base;
        let tracked = base.filter(|_| is_handover);
        site.log.trackers = [tracked.map(Tracker::new), None];
        site.log.role.term = term;
        site.log
            .incoming
            .take_if(|_| self.keeps(Rule::TakeoverEndsPass));
        (site.log.handover, site.volume.reverts) = (None, true);
    }

    /// The peer has made a point of a pass, and the primary's tracker of that pass is empty.
    pub(super) fn switch(&self, state: &mut State, id: SiteId) -> Option<()> {
        let (site, other) = (state.sites[id], state.sites[peer(id)]);
        require(state.is_primary(id) && site.is_recorded() && !site.volume.reverts)?;
        require(other.is_recorded() && other.log.role.term == site.log.role.term)?;
        require(other.volume.point == other.volume.disk && other.log.incoming.is_none())?;
        let tracker = site.log.tracker(other.log.base?)?;
        let is_sent = tracker.changed == [false; 2];
        require(!site.is_running && self.obeys(Rule::SendAllBeforeSwitch, is_sent))?;
        spend(&mut state.budget.switches)?;
        state.history.has_lost_write |= other.volume.disk != site.volume.disk;
        let site = &mut state.sites[id];
        site.log.role.term += 1;
        site.log.role.consents = id == 1 || self.scenario.consents;
        (site.log.trackers, site.log.outgoing) = ([None; 2], None);
        (site.log.base, site.log.handover) = (other.log.base, other.log.base);
        site.volume.point = site.volume.disk;
        state.history.has_allowed[id] = site.log.role.consents;
        state.history.has_unkept_writes[id] = false;
        Some(())
    }

    pub(super) fn record(&self, state: &mut State, id: SiteId) -> Option<()> {
        let is_primary = state.is_primary(id);
        let site = &mut state.sites[id];
        require(is_primary || self.obeys(Rule::StopBeforeRecord, !site.is_running))?;
        site.volume.role = site.log.role;
        if std::mem::take(&mut site.log.must_keep) && self.keeps(Rule::KeepOwnWrites) {
            // A disk that still awaits its revert is kept too, but not as the point for a failover.
            if !std::mem::take(&mut site.volume.reverts) {
                site.volume.point = site.volume.disk;
            }
            site.volume.kept = Some(site.volume.disk);
            state.history.has_unkept_writes[id] = false;
        }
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
        match (is_primary, usize::from(term % 2) == id) {
            (false, true) if site.is_recorded() => {
                self.take_over(state, id, term);
                // Only a complete handover leaves a tracker, and the peer's right to take the VM back.
                let log = &mut state.sites[id].log;
                log.role.consents &= log.trackers[0].is_some();
            }
            (false, true) => {}
            (_, is_next_primary) => {
                site.log.role.term = term;
                site.log.must_keep |= is_primary && !is_next_primary;
                site.log.forget_passes();
            }
        }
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
        if self.keeps(Rule::RestoreReadsRecord) && site.log.role.term <= site.volume.role.term {
            // The volume's role took effect after the guest's writes had been kept.
            site.log.must_keep = false;
            site.log.role = site.volume.role;
        }
        // The restore of a pending revert is an assumption, but a failover that is lost needs none.
        site.volume.reverts &= usize::from(site.log.role.term % 2) == id || site.log.must_keep;
        let trackers = site.log.trackers;
        site.log.forget_passes();
        if !self.keeps(Rule::RestoreDropsTrackers) {
            site.log.trackers = trackers;
        }
        // A decision that had not reached the volume is lost with the log, and so is its withdrawal of consent.
        state.history.has_allowed[id] |= site.log.role.consents;
        state.history.may_overlap[id] = false;
        Some(())
    }
}

impl State {
    pub(super) fn stop(&mut self, id: SiteId) -> Option<()> {
        require(std::mem::take(&mut self.sites[id].is_running))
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
