//! Tells the tags that make a VM a team's from those that only select it for schedules and rules.

use crate::ids::Name;
use crate::replicated::state::ClusterState;
use crate::replicated::trust::Role;

impl ClusterState {
    /// Whether the tag has lists or a quota, or lets somebody change its VMs.
    pub fn is_team_tag(&self, tag: &Name) -> bool {
        let sign_in = &self.sign_in;
        let directory = sign_in.directory.iter().flat_map(|it| &it.groups);
        let groups = directory.chain(sign_in.oidc.iter().flat_map(|it| &it.groups));
        let users = sign_in.users.values().map(|it| &it.user.grant);
        let grants = users.chain(groups.map(|it| &it.grant));
        let tokens = self.trust.access_tokens.values();
        let mut scopes =
            (grants.map(|it| (it.role, &it.tags))).chain(tokens.map(|it| (it.role, &it.tags)));
        self.teams.contains_key(tag)
            || self.quotas.contains_key(tag)
            || scopes.any(|(role, tags)| role > Role::Viewer && tags.contains(tag))
    }
}
