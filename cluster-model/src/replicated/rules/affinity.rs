//! Evaluates the hard affinity, anti-affinity and owners rules.

use std::collections::{BTreeMap, BTreeSet};

use crate::ids::{Name, NodeId, VmId};
use crate::replicated::state::{ClusterState, Key, RuleEffect, RuleTerms, Vm};

/// The VMs that a rule applies to.
pub(crate) fn members(state: &ClusterState, terms: &RuleTerms<'_>) -> BTreeSet<VmId> {
    let tagged = terms.tags.iter().flat_map(|tag| {
        let candidates = state.vms.with(Key::tag(tag));
        candidates
            .filter(|vm| vm.spec.tags.contains(tag))
            .map(|vm| vm.id)
    });
    let absent = &state.scheduling.absent_members;
    let named = terms.named_vms().filter(|vm| !absent.contains_key(vm));
    named.chain(tagged).collect()
}

/// Whether a rule selects a node, by name or by label.
pub(crate) fn selects(state: &ClusterState, terms: &RuleTerms<'_>, node: NodeId) -> bool {
    terms.selects(node, state.scheduling.labels_of(node))
}

/// The first hard rule that keeps a VM off a node. A migrating VM occupies both of its nodes.
pub(super) fn forbidding<'s>(
    state: &'s ClusterState,
    vm: &Vm,
    node: NodeId,
    with_affinity: bool,
) -> Option<&'s Name> {
    let others = |terms: &RuleTerms<'_>| {
        let active = state.migrations.values().filter(|known| known.is_active());
        let coming: BTreeMap<VmId, NodeId> = active.map(|known| (known.vm, known.to)).collect();
        let others = members(state, terms)
            .into_iter()
            .filter(|other| *other != vm.id);
        others.map(move |other| {
            let owner = state
                .vms
                .get(&other)
                .and_then(|other| other.ownership.owner);
            (owner, coming.get(&other).copied())
        })
    };
    let occupied = |terms: &RuleTerms<'_>| {
        others(terms).flat_map(|(owner, coming)| owner.into_iter().chain(coming))
    };
    let forbids = |terms: &RuleTerms<'_>| match terms.effect {
        RuleEffect::Nodes => !selects(state, terms, node),
        RuleEffect::AntiAffinity => occupied(terms).any(|other| other == node),
        RuleEffect::DomainAntiAffinity => {
            occupied(terms).any(|other| state.scheduling.share_domain(other, node))
        }
        RuleEffect::Affinity => {
            let places: Vec<NodeId> = others(terms)
                .filter_map(|(owner, coming)| coming.or(owner))
                .collect();
            with_affinity && !places.is_empty() && !places.contains(&node)
        }
    };
    let member = state.member_id(vm);
    state.rules.iter().find_map(|(name, rule)| {
        let terms = rule.terms();
        (!terms.soft && terms.covers(member, &vm.spec.tags) && forbids(&terms)).then_some(name)
    })
}

impl ClusterState {
    /// Whether a hard affinity rule applies to a VM.
    pub fn is_in_affinity_group(&self, vm: &Vm) -> bool {
        let mut rules = self.rules.values().map(|rule| rule.terms());
        rules.any(|terms| {
            terms.effect == RuleEffect::Affinity
                && !terms.soft
                && terms.covers(vm.id, &vm.spec.tags)
        })
    }
}
