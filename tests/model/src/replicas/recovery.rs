//! The steps of a site whose log has lost the replica's record. Each returns `None` if it is not possible.
//!
//! ```text
//!  restore from before the replica, or scan ─► read the definition ─┬► it names the replica: replicated again
//!                                                                   └► it is older: an ordinary VM, perhaps held
//! ```

use super::state::{Record, SiteId, State, peer};
use super::{Replicas, Rule, require, spend};

impl Replicas {
    pub(super) fn read_definition(&self, state: &mut State, id: SiteId) -> Option<()> {
        let site = &mut state.sites[id];
        let is_scan = site.log.record == Record::Scanned;
        require(is_scan || site.log.record == Record::Restored)?;
        let defines_role = self.scenario.defines_role;
        if defines_role && self.keeps(Rule::RecoveryFindsReplica) {
            site.log.record = Record::Replicated;
            return Some(());
        }
        // The first site gets its first point when its term changes.
        let may_be_replica = is_scan || site.volume.role.term > 0;
        let is_held = !defines_role && may_be_replica && self.keeps(Rule::HoldUnknownRole);
        (site.log.record, site.asks) = (Record::Ordinary { is_held }, !is_scan);
        Some(())
    }

    /// The peer answers the question that follows a restore.
    pub(super) fn hear_of_primary(&self, state: &mut State, id: SiteId) -> Option<()> {
        let is_named = state.is_primary(peer(id)) && self.keeps(Rule::PeerNamesPrimary);
        require(state.sites[peer(id)].is_recorded())?;
        let site = &mut state.sites[id];
        let Record::Ordinary { is_held } = &mut site.log.record else {
            return None;
        };
        *is_held |= is_named;
        require(std::mem::take(&mut site.asks))
    }

    /// An administrator follows the advice of the hold, and takes responsibility for a second copy.
    pub(super) fn accept(&self, state: &mut State, id: SiteId) -> Option<()> {
        let is_replica = !state.is_primary(id);
        let site = &mut state.sites[id];
        require(site.log.record == Record::Ordinary { is_held: true })?;
        site.log.record = Record::Ordinary { is_held: false };
        site.volume.reverts |= is_replica && self.keeps(Rule::FormerReplicaReverts);
        state.history.has_accepted_copy = true;
        Some(())
    }
}

impl State {
    /// The second site's backup from before the replica lacks the VM, so only a scan finds it.
    pub(super) fn lose_record(&mut self, id: SiteId, record: Record) -> Option<()> {
        require(id == 0 || record == Record::Scanned)?;
        spend(&mut self.budget.lost_records[id])?;
        let site = &mut self.sites[id];
        (site.is_running, site.asks) = (false, true);
        // The role has no effect unless the record returns.
        (site.log.record, site.log.role) = (record, site.volume.role);
        site.log.must_keep = false;
        site.log.forget_passes();
        site.volume.reverts &= usize::from(site.log.role.term % 2) == id;
        self.history.has_allowed[id] |= site.log.role.consents;
        self.history.may_overlap[id] = false;
        Some(())
    }
}
