//! Shares the slots of nodes between teams. In a cluster without teams, it changes no decision.

use std::collections::{BTreeMap, BTreeSet};

use crate::ids::{Name, NodeId};
use crate::replicated::state::{ClusterState, Teams};

/// Counts the slots of each node that each team holds. A team can make its work last as long as it likes, so it
/// never gets all of them.
pub(crate) struct TeamSlots<'s> {
    teams: Teams<'s>,
    held: BTreeMap<(NodeId, BTreeSet<&'s Name>), usize>,
}

impl<'s> TeamSlots<'s> {
    pub(crate) fn new(state: &'s ClusterState) -> TeamSlots<'s> {
        TeamSlots {
            teams: Teams::new(state),
            held: BTreeMap::new(),
        }
    }

    /// Whether work with these tags may take another of a node's `slots`.
    pub(crate) fn has_room(&self, node: NodeId, tags: &BTreeSet<Name>, slots: usize) -> bool {
        let teams = self.teams.of(tags);
        teams.is_empty()
            || self
                .held
                .get(&(node, teams))
                .is_none_or(|held| held + 1 < slots)
    }

    pub(crate) fn take(&mut self, node: NodeId, tags: &BTreeSet<Name>) {
        *self.held.entry((node, self.teams.of(tags))).or_default() += 1;
    }
}
