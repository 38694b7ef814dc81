//! Evaluates placement rules against the replicated state.

mod conflicts;

use std::collections::{BTreeMap, BTreeSet};

pub use self::conflicts::{RuleConflict, check_conflicts};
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
    terms.named_vms().chain(tagged).collect()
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
    state.rules.iter().find_map(|(name, rule)| {
        let terms = rule.terms();
        (!terms.soft && terms.covers(vm.id, &vm.spec.tags) && forbids(&terms)).then_some(name)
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

/// Running VMs that do not satisfy a rule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The rule.
    pub rule: Name,
    /// What the rule asks.
    pub effect: RuleEffect,
    /// Whether the rule is soft.
    pub soft: bool,
    /// The VMs with their nodes: one that is on the wrong node, those that share a place, or a split group.
    pub vms: Vec<(VmId, NodeId)>,
}

impl Violation {
    /// Describes it, such as `db1 on n1, db2 on n1`.
    pub fn describe(&self, state: &ClusterState) -> String {
        /// Keeps alerts and tables readable.
        const NAMED_MAX: usize = 6;
        let place = |(vm, node): &(VmId, NodeId)| {
            format!("{} on {}", state.vm_label(*vm), state.node_label(*node))
        };
        let mut places: Vec<String> = self.vms.iter().take(NAMED_MAX).map(place).collect();
        if self.vms.len() > NAMED_MAX {
            places.push(format!("{} more", self.vms.len() - NAMED_MAX));
        }
        places.join(", ")
    }
}

/// All violations, with migrating VMs counted at their destinations.
pub fn violations(state: &ClusterState) -> Vec<Violation> {
    let open = state.migrations.values().filter(|known| known.is_open());
    let coming: BTreeMap<VmId, NodeId> = open.map(|known| (known.vm, known.to)).collect();
    let place = |vm: VmId| {
        let owner = state.vms.get(&vm)?.ownership.owner;
        Some((vm, coming.get(&vm).copied().or(owner)?))
    };
    let mut found = Vec::new();
    for (name, rule) in &state.rules {
        let terms = rule.terms();
        let placed: Vec<(VmId, NodeId)> = members(state, &terms)
            .into_iter()
            .filter_map(place)
            .collect();
        let groups: Vec<Vec<(VmId, NodeId)>> = match terms.effect {
            RuleEffect::Nodes => (placed.into_iter())
                .filter(|(_, node)| !selects(state, &terms, *node))
                .map(|misplaced| vec![misplaced])
                .collect(),
            RuleEffect::Affinity => {
                let is_split = placed.windows(2).any(|pair| pair[0].1 != pair[1].1);
                is_split.then_some(placed).into_iter().collect()
            }
            RuleEffect::AntiAffinity | RuleEffect::DomainAntiAffinity => {
                let mut sharing: BTreeMap<_, Vec<_>> = BTreeMap::new();
                for (vm, node) in placed {
                    sharing
                        .entry(separated_by(state, terms.effect, node))
                        .or_default()
                        .push((vm, node));
                }
                sharing.into_values().filter(|vms| vms.len() > 1).collect()
            }
        };
        found.extend(groups.into_iter().map(|vms| Violation {
            rule: name.clone(),
            effect: terms.effect,
            soft: terms.soft,
            vms,
        }));
    }
    found
}

/// What an anti-affinity rule lets only one of its VMs use.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Place<'s> {
    Node(NodeId),
    Domain(&'s str),
}

fn separated_by(state: &ClusterState, effect: RuleEffect, node: NodeId) -> Place<'_> {
    match state.scheduling.domain_of(node) {
        Some(domain) if effect == RuleEffect::DomainAntiAffinity => Place::Domain(domain),
        _ => Place::Node(node),
    }
}
