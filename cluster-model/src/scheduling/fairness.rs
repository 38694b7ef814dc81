//! Shares queues and the slots of nodes between teams. In a cluster without teams, it changes no decision.

use std::collections::{BTreeMap, BTreeSet};

use crate::ids::{Name, NodeId};
use crate::replicated::state::ClusterState;

/// The tags that are teams.
pub(crate) struct Teams<'s>(BTreeSet<&'s Name>);

impl<'s> Teams<'s> {
    pub(crate) fn new(state: &'s ClusterState) -> Teams<'s> {
        Teams(state.team_tags())
    }

    /// Returns the teams that can change a VM with these tags.
    pub(crate) fn of(&self, tags: &BTreeSet<Name>) -> BTreeSet<&'s Name> {
        tags.iter()
            .filter_map(|tag| self.0.get(tag).copied())
            .collect()
    }

    /// Reorders a queue so that teams take turns, counting the turns that are `active`. Each team's items keep their
    /// order, and the VMs of no team count as one more team.
    pub(crate) fn take_turns<T>(
        &self,
        active: impl Iterator<Item = &'s BTreeSet<Name>>,
        queue: impl Iterator<Item = (&'s BTreeSet<Name>, T)>,
    ) -> Vec<T> {
        let mut turns: BTreeMap<BTreeSet<&Name>, usize> = BTreeMap::new();
        let mut next_turn = |tags: &BTreeSet<Name>| {
            let turn = turns.entry(self.of(tags)).or_default();
            *turn += 1;
            *turn
        };
        for tags in active {
            next_turn(tags);
        }
        let mut queue: Vec<(usize, T)> =
            queue.map(|(tags, item)| (next_turn(tags), item)).collect();
        queue.sort_by_key(|(turn, _)| *turn);
        queue.into_iter().map(|(_, item)| item).collect()
    }
}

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
