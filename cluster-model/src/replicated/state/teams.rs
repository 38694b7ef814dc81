//! Defines the networks, VLANs and volumes that a team may use, and finds the tags that are teams.

use std::collections::BTreeSet;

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
