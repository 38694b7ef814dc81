//! Finds violations of placement rules, and conflicts between them.

mod conflicts;

use std::collections::BTreeMap;

pub use self::conflicts::{RuleConflict, check_conflicts};
use crate::ids::{Name, NodeId, VmId};
pub(crate) use crate::replicated::rules::affinity::{members, selects};
use crate::replicated::state::{ClusterState, RuleEffect};

/// Running VMs that do not satisfy a rule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    pub rule: Name,
    pub effect: RuleEffect,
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

/// A node or fault domain that only one VM of an anti-affinity rule may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Location<'s> {
    Node(NodeId),
    Domain(&'s str),
}

fn separated_by(state: &ClusterState, effect: RuleEffect, node: NodeId) -> Location<'_> {
    match state.scheduling.domain_of(node) {
        Some(domain) if effect == RuleEffect::DomainAntiAffinity => Location::Domain(domain),
        _ => Location::Node(node),
    }
}
