//! Decides what a caller that is limited to tags may give a VM, and who may read a VM's secrets.
//!
//! `apply` enforces the quotas of a VM's tags, but does not know the caller. These rules keep a caller from avoiding a
//! quota through its choice of tags, and from affecting the VMs of other teams.

mod fields;
mod requests;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use crate::access::CallerIdentity;
use crate::ids::Name;
use crate::replicated::state::{ClusterState, DEFAULT_PRIORITY, Quota, VmSpec};
use crate::replicated::trust::Role;

/// The reason that a caller that is limited to tags may not make a request.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TeamRefusal {
    #[error("it cannot add the tag {tag}; omit that tag, or ask an admin to add it")]
    ForeignTag { tag: Name },
    #[error("its VMs must count against a quota; give the VM the tag {tag}")]
    AvoidsQuota { tag: Name },
    #[error(
        "it may use priorities up to {max}, not {priority}; choose a lower one, or ask an admin to allow it: clusterctl quota set TAG --max-priority {priority}"
    )]
    Priority { priority: u16, max: u16 },
    #[error("it may use CPU weights up to {max}, not {weight}; ask an admin to raise the weight")]
    CpuWeight { weight: u32, max: u32 },
    #[error("it cannot set {option}, which can affect other teams; ask an admin to set it")]
    Reserved { option: &'static str },
    #[error("it cannot raise or remove the limits of {device}; ask an admin to change them")]
    Limit { device: String },
    #[error(
        "it cannot use the network or bridge {network}; choose a network from `clusterctl team list`, or ask an admin to allow one"
    )]
    Network { network: String },
    #[error(
        "it cannot use VLAN {vlan}; choose one from `clusterctl team list` (for a clone, set it on the source first), or ask an admin to allow it"
    )]
    Vlan { vlan: u16 },
    #[error(
        "its NICs on {network} need a VLAN; choose one from `clusterctl team list` (for a clone, set it on the source first)"
    )]
    Untagged { network: String },
    #[error(
        "it cannot use the volume {volume}; choose one from `clusterctl team list`, or ask an admin to allow it"
    )]
    Volume { volume: Name },
    #[error("it cannot use the MAC address {mac}, which is taken; omit it to get a generated one")]
    Mac { mac: String },
    #[error(
        "it cannot cancel or limit a migration that the cluster has planned; wait for it, or ask an admin"
    )]
    PlannedMigration,
    #[error("it cannot confirm that a lost host no longer writes to the disks; ask an admin")]
    LostHost,
}

impl ClusterState {
    /// Checks the specification with which the caller creates a VM, or changes one from `before`. Whatever the VM
    /// already has may stay.
    pub fn check_team_rules(
        &self,
        who: &CallerIdentity,
        before: Option<&VmSpec>,
        spec: &VmSpec,
    ) -> Result<(), TeamRefusal> {
        let Some(scope) = who.narrowed_to() else {
            return Ok(());
        };
        let is_new = |tag: &&Name| before.is_none_or(|it| !it.tags.contains(*tag));
        if let Some(tag) = spec.tags.difference(scope).find(is_new) {
            return Err(TeamRefusal::ForeignTag { tag: tag.clone() });
        }
        if let Some(tag) = self.avoided_quota(scope, before.map(|it| &it.tags), &spec.tags) {
            return Err(TeamRefusal::AvoidsQuota { tag: tag.clone() });
        }
        let (priority, max) = (spec.priority, self.priority_allowed(scope, &spec.tags));
        if priority > max && before.is_none_or(|it| priority > it.priority) {
            return Err(TeamRefusal::Priority { priority, max });
        }
        fields::check(before, spec, self.restricts(who))
    }

    /// Whether the caller is bound by lists, and denied the options that affect other teams. Only an upgraded
    /// cluster below level 6 has teams that are not.
    pub fn restricts(&self, who: &CallerIdentity) -> bool {
        // Choosing a tag without lists must not avoid the lists of another.
        who.narrowed_to().is_some_and(|scope| {
            self.settings.restrict_teams || scope.iter().any(|tag| self.teams.contains_key(tag))
        })
    }

    /// Returns a tag of `scope` whose quota a VM would escape by getting these tags.
    pub fn avoided_quota<'s>(
        &self,
        scope: &'s BTreeSet<Name>,
        before: Option<&BTreeSet<Name>>,
        tags: &BTreeSet<Name>,
    ) -> Option<&'s Name> {
        let limits: [fn(&Quota) -> Option<u64>; 3] =
            [|it| it.vcpus, |it| it.memory_mib, |it| it.storage_bytes];
        limits.into_iter().find_map(|limit| {
            let is_limited = |tag: &&Name| self.quotas.get(*tag).and_then(limit).is_some();
            let counts = |it: &BTreeSet<Name>| it.intersection(scope).any(|tag| is_limited(&tag));
            (scope.iter().find(is_limited)).filter(|_| !counts(tags) && before.is_none_or(counts))
        })
    }

    /// Returns the highest priority that a caller that is limited to `scope` may give a VM with these tags.
    pub fn priority_allowed(&self, scope: &BTreeSet<Name>, tags: &BTreeSet<Name>) -> u16 {
        let limit = |tag: &Name| self.quotas.get(tag)?.priority_max;
        let granted = tags.intersection(scope).filter_map(limit).min();
        // Choosing a tag without a limit must not avoid the lower limit of another.
        granted.unwrap_or_else(|| {
            let limits = scope.iter().filter_map(limit);
            limits.fold(DEFAULT_PRIORITY, u16::min)
        })
    }

    /// Whether replies to the caller omit the parts of a VM that can hold secrets. Nodes have the whole state anyway.
    pub fn hides_user_data_from(&self, who: &CallerIdentity) -> bool {
        matches!(who, CallerIdentity::Bearer(bearer) if bearer.role == Role::Viewer)
    }
}
