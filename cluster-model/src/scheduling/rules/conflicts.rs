//! Finds hard rules that no placement can satisfy together.
//!
//! A shortage of nodes is not a contradiction, because nodes can be added. It appears as a violation instead.

use std::collections::{BTreeMap, BTreeSet};

use super::{members, selects, separated_by};
use crate::ids::{Name, NodeId, VmId};
use crate::replicated::state::{ClusterState, Rule, RuleEffect, RuleTerms};

/// A rule that contradicts others.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("rule `{rule}` cannot be satisfied{}: {problem}; change a rule, or make one soft", together_with(.others))]
pub struct RuleConflict {
    /// The new rule.
    pub rule: Name,
    /// The rules that it contradicts.
    pub others: BTreeSet<Name>,
    /// The impossible requirement.
    pub problem: String,
}

fn together_with(others: &BTreeSet<Name>) -> String {
    let names: Vec<String> = others.iter().map(|name| format!("`{name}`")).collect();
    if names.is_empty() {
        String::new()
    } else {
        format!(" together with {}", names.join(", "))
    }
}

struct HardRule<'r> {
    name: &'r Name,
    terms: RuleTerms<'r>,
    vms: BTreeSet<VmId>,
}

/// VMs that affinity rules tie together, and the nodes that their node rules leave them.
#[derive(Default)]
struct Group<'r> {
    vms: BTreeSet<VmId>,
    /// `None`: any node.
    nodes: Option<BTreeSet<NodeId>>,
    ties: BTreeSet<&'r Name>,
    limits: BTreeSet<&'r Name>,
}

/// Checks a rule that is about to be added or replaced. Contradictions among other rules do not count.
///
/// # Errors
/// The first contradiction that involves the rule.
pub fn check_conflicts(state: &ClusterState, name: &Name, rule: &Rule) -> Result<(), RuleConflict> {
    let kept = state.rules.iter().filter(|(other, _)| *other != name);
    let hard: Vec<HardRule<'_>> = (kept.chain([(name, rule)]))
        .map(|(name, rule)| (name, rule.terms()))
        .filter(|(_, terms)| !terms.soft)
        .map(|(name, terms)| HardRule {
            name,
            terms,
            vms: members(state, &terms),
        })
        .collect();
    let report = |mut involved: BTreeSet<&Name>, problem: String| {
        if involved.remove(name) {
            Err(RuleConflict {
                rule: name.clone(),
                others: involved.into_iter().cloned().collect(),
                problem,
            })
        } else {
            Ok(())
        }
    };
    let names = |vms: &mut dyn Iterator<Item = &VmId>| {
        vms.take(4)
            .map(|vm| state.vm_label(*vm))
            .collect::<Vec<_>>()
            .join(" and ")
    };
    let (groups, group_of) = groups(state, &hard);
    for group in &groups {
        if group.nodes.as_ref().is_some_and(BTreeSet::is_empty) {
            let problem = format!(
                "no node would be allowed for {}",
                names(&mut group.vms.iter())
            );
            report(&group.ties | &group.limits, problem)?;
        }
    }
    let separates = |rule: &&HardRule<'_>| {
        !matches!(rule.terms.effect, RuleEffect::Affinity | RuleEffect::Nodes)
    };
    for rule in hard.iter().filter(separates) {
        let mut seen: BTreeMap<usize, VmId> = BTreeMap::new();
        let mut confined: BTreeMap<BTreeSet<_>, Vec<(VmId, &Group<'_>)>> = BTreeMap::new();
        for vm in &rule.vms {
            let group = &groups[group_of[vm]];
            if let Some(other) = seen.insert(group_of[vm], *vm) {
                let pair = names(&mut [other, *vm].iter());
                let involved = group.ties.iter().copied().chain([rule.name]);
                report(
                    involved.collect(),
                    format!("{pair} would have to run both together and apart"),
                )?;
            }
            if let Some(nodes) = &group.nodes {
                let places = nodes
                    .iter()
                    .map(|node| separated_by(state, rule.terms.effect, *node));
                confined
                    .entry(places.collect())
                    .or_default()
                    .push((*vm, group));
            }
        }
        for places in confined.keys() {
            let inside = confined.iter().filter(|(other, _)| other.is_subset(places));
            let inside: Vec<_> = inside.flat_map(|(_, vms)| vms).collect();
            if inside.len() > places.len() {
                let causes = inside
                    .iter()
                    .flat_map(|(_, group)| &group.ties | &group.limits);
                let vms = names(&mut inside.iter().map(|(vm, _)| vm));
                let problem = format!("too few nodes would be allowed to keep {vms} apart");
                report(causes.chain([rule.name]).collect(), problem)?;
            }
        }
    }
    Ok(())
}

/// The groups of all VMs that hard rules apply to, and each VM's position among them.
fn groups<'r>(
    state: &ClusterState,
    hard: &[HardRule<'r>],
) -> (Vec<Group<'r>>, BTreeMap<VmId, usize>) {
    let mut rules_of: BTreeMap<VmId, Vec<&HardRule<'r>>> = BTreeMap::new();
    for rule in hard {
        for vm in &rule.vms {
            rules_of.entry(*vm).or_default().push(rule);
        }
    }
    let (mut groups, mut group_of) = (Vec::new(), BTreeMap::new());
    for &first in rules_of.keys() {
        let (mut group, mut pending) = (Group::default(), vec![first]);
        while let Some(vm) = pending.pop() {
            if group_of.contains_key(&vm) {
                continue;
            }
            group_of.insert(vm, groups.len());
            group.vms.insert(vm);
            for rule in &rules_of[&vm] {
                if rule.terms.effect == RuleEffect::Affinity && group.ties.insert(rule.name) {
                    pending.extend(&rule.vms);
                } else if rule.terms.effect == RuleEffect::Nodes && group.limits.insert(rule.name) {
                    let nodes = group
                        .nodes
                        .get_or_insert_with(|| state.nodes.keys().copied().collect());
                    nodes.retain(|node| selects(state, &rule.terms, *node));
                }
            }
        }
        if !group.vms.is_empty() {
            groups.push(group);
        }
    }
    (groups, group_of)
}
