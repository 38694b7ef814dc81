//! Defines the networks, VLANs and volumes that a team may use, and finds the tags that are teams.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{ClusterState, VlanSet};
use crate::ids::{Name, VolumeId};
use crate::replicated::trust::Role;

/// The resources that the callers who are limited to a tag may give its VMs. An empty list allows nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Team {
    pub networks: BTreeSet<Name>,
    /// The VLANs that a NIC may select on a network that has none of its own.
    pub vlans: VlanSet,
    /// May include removed volumes, whose IDs are never reused.
    pub volumes: BTreeSet<VolumeId>,
}

impl ClusterState {
    /// Returns the tags that have lists, or to which an operator or admin is limited.
    pub fn team_tags(&self) -> BTreeSet<&Name> {
        let sign_in = &self.sign_in;
        let groups = sign_in.directory.iter().flat_map(|it| &it.groups);
        let groups = groups.chain(sign_in.oidc.iter().flat_map(|it| &it.groups));
        let users = sign_in.users.values().map(|it| &it.user.grant);
        let grants = users
            .chain(groups.map(|it| &it.grant))
            .map(|it| (it.role, &it.tags));
        let tokens = self.trust.access_tokens.values();
        let of_operators = grants
            .chain(tokens.map(|it| (it.role, &it.tags)))
            .filter(|(role, _)| *role > Role::Viewer)
            .flat_map(|(_, tags)| tags);
        self.teams.keys().chain(of_operators).collect()
    }
}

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
