//! Tracks where the VMs of each placement rule are, so that a rule is checked without visiting its VMs.

use std::collections::{BTreeMap, BTreeSet};

use super::{Fleet, Host, VmDemand};
use crate::ids::{Name, NodeId, VmId};
use crate::replicated::state::{ClusterState, RuleEffect};
use crate::scheduling::rules::{members, selects};

#[derive(Clone, Debug)]
struct Tracked<'s> {
    name: &'s Name,
    effect: RuleEffect,
    soft: bool,
    /// The hosts that a node rule selects, in order.
    selected: Vec<usize>,
    /// The place (a host or a fault domain), the VM and its host.
    occupants: BTreeSet<(usize, VmId, usize)>,
}

impl Tracked<'_> {
    fn ties(&self) -> bool {
        self.effect == RuleEffect::Affinity && !self.soft
    }
}

#[derive(Clone, Debug)]
pub(super) struct Occupancy<'s> {
    rules: Vec<Tracked<'s>>,
    /// The positions in `rules` for each VM that has any, after an empty list.
    lists: Vec<Vec<usize>>,
    list_of: BTreeMap<VmId, usize>,
    domains: Vec<usize>,
}

impl<'s> Occupancy<'s> {
    pub(super) fn new(state: &'s ClusterState, hosts: &[Host<'_>]) -> Occupancy<'s> {
        let mut occupancy = Occupancy {
            rules: Vec::new(),
            lists: vec![Vec::new()],
            list_of: BTreeMap::new(),
            domains: hosts.iter().map(|host| host.domain).collect(),
        };
        for (position, (name, rule)) in state.rules.iter().enumerate() {
            let terms = rule.terms();
            let find = |node: &NodeId| hosts.binary_search_by_key(node, |host| host.node.id).ok();
            let selected = if terms.labels.is_empty() {
                terms.nodes.iter().filter_map(find).collect()
            } else {
                (0..hosts.len())
                    .filter(|at| selects(state, &terms, hosts[*at].node.id))
                    .collect()
            };
            occupancy.rules.push(Tracked {
                name,
                effect: terms.effect,
                soft: terms.soft,
                selected,
                occupants: BTreeSet::new(),
            });
            for vm in members(state, &terms) {
                let lists = &mut occupancy.lists;
                let list = *occupancy.list_of.entry(vm).or_insert_with(|| {
                    lists.push(Vec::new());
                    lists.len() - 1
                });
                lists[list].push(position);
            }
        }
        occupancy
    }

    pub(super) fn list_of(&self, vm: VmId) -> usize {
        self.list_of.get(&vm).copied().unwrap_or(0)
    }

    fn of(&self, list: usize) -> impl Iterator<Item = &Tracked<'s>> {
        self.lists[list].iter().map(|at| &self.rules[*at])
    }

    fn place(&self, effect: RuleEffect, host: usize) -> usize {
        match effect {
            RuleEffect::DomainAntiAffinity => self.domains[host],
            _ => host,
        }
    }

    pub(super) fn enter(
        &mut self,
        item: &VmDemand<'_>,
        host: usize,
        which: impl Fn(RuleEffect) -> bool,
    ) {
        for &at in &self.lists[item.rules] {
            let effect = self.rules[at].effect;
            if effect != RuleEffect::Nodes && which(effect) {
                let place = self.place(effect, host);
                self.rules[at].occupants.insert((place, item.id, host));
            }
        }
    }

    pub(super) fn leave(
        &mut self,
        item: &VmDemand<'_>,
        host: usize,
        which: impl Fn(RuleEffect) -> bool,
    ) {
        for &at in &self.lists[item.rules] {
            let effect = self.rules[at].effect;
            if which(effect) {
                let place = self.place(effect, host);
                self.rules[at].occupants.remove(&(place, item.id, host));
            }
        }
    }

    /// Whether all hard node rules of an item select a host.
    pub(super) fn selects(&self, item: &VmDemand<'_>, host: usize) -> bool {
        let mut rules = self
            .of(item.rules)
            .filter(|rule| rule.effect == RuleEffect::Nodes && !rule.soft);
        rules.all(|rule| rule.selected.binary_search(&host).is_ok())
    }
}

fn is_affinity(effect: RuleEffect) -> bool {
    effect == RuleEffect::Affinity
}

impl<'s> Fleet<'s> {
    /// Counts a placement's violations of a rule: one per conflicting VM for anti-affinity, and otherwise at most one.
    fn breaches(&self, rule: &Tracked<'_>, vm: VmId, host: usize) -> usize {
        let place = self.rules.place(rule.effect, host);
        let here = rule
            .occupants
            .range((place, VmId(0), 0)..(place + 1, VmId(0), 0));
        let mut here = here.filter(|(_, other, _)| *other != vm);
        match rule.effect {
            RuleEffect::Nodes => usize::from(rule.selected.binary_search(&host).is_err()),
            RuleEffect::AntiAffinity | RuleEffect::DomainAntiAffinity => here.count(),
            RuleEffect::Affinity => {
                // A migrating VM attracts others only to its destination.
                let attracts = |(_, other, at): &(usize, VmId, usize)| {
                    *other != vm && self.coming.get(other).is_none_or(|to| to == at)
                };
                usize::from(!here.any(attracts) && rule.occupants.iter().any(attracts))
            }
        }
    }

    /// Whether a hard rule keeps an item off a host.
    pub(crate) fn is_excluded(&self, item: &VmDemand<'_>, host: usize) -> bool {
        let mut rules = self.rules.of(item.rules);
        rules.any(|rule| !rule.soft && self.breaches(rule, item.id, host) > 0)
    }

    pub(crate) fn forbidding_rule(
        &self,
        vm: VmId,
        node: NodeId,
        with_affinity: bool,
    ) -> Option<&'s Name> {
        let host = self.position(node)?;
        let rules = self.rules.of(self.rules.list_of(vm));
        let mut rules = rules.filter(|rule| !rule.soft && (with_affinity || !rule.ties()));
        rules
            .find(|rule| self.breaches(rule, vm, host) > 0)
            .map(|rule| rule.name)
    }

    pub(crate) fn soft_violations(&self, item: &VmDemand<'_>, host: usize) -> usize {
        let rules = self.rules.of(item.rules).filter(|rule| rule.soft);
        rules.map(|rule| self.breaches(rule, item.id, host)).sum()
    }

    /// The positions of an item's hard rules whose verdict depends on other VMs.
    pub(crate) fn relations(
        &self,
        item: &VmDemand<'_>,
    ) -> impl Iterator<Item = usize> + use<'_, 's> {
        let positions = self.rules.lists[item.rules].iter().copied();
        positions.filter(|at| {
            let rule = &self.rules.rules[*at];
            !rule.soft && rule.effect != RuleEffect::Nodes
        })
    }

    /// Whether a hard rule keeps two items apart.
    pub(crate) fn repels(&self, one: &VmDemand<'_>, other: &VmDemand<'_>) -> bool {
        let mut separating = self
            .relations(one)
            .filter(|at| !self.rules.rules[*at].ties());
        separating.any(|at| self.relations(other).any(|shared| shared == at))
    }

    /// Stops items that are about to migrate from attracting their affinity groups. They still occupy their hosts.
    pub(crate) fn detach(&mut self, items: &[VmDemand<'_>]) {
        for item in items {
            if let Some(source) = item.source {
                self.rules.leave(item, source, is_affinity);
            }
        }
    }

    /// Reverses [`Fleet::detach`].
    pub(crate) fn attach(&mut self, items: &[VmDemand<'_>]) {
        for item in items {
            if let Some(source) = item.source {
                self.rules.enter(item, source, is_affinity);
            }
        }
    }

    /// Splits items into the units that hard affinity rules tie together, in the order of their first members.
    pub(crate) fn units<'v>(&self, items: &[VmDemand<'v>]) -> Vec<Vec<VmDemand<'v>>> {
        let mut units: Vec<Vec<VmDemand<'v>>> = Vec::with_capacity(items.len());
        let mut unit_of_rule: BTreeMap<usize, usize> = BTreeMap::new();
        for item in items {
            let ties = || {
                self.relations(item)
                    .filter(|at| self.rules.rules[*at].ties())
            };
            let tied: BTreeSet<usize> = ties()
                .filter_map(|rule| unit_of_rule.get(&rule).copied())
                .collect();
            let Some(&first) = tied.first() else {
                unit_of_rule.extend(ties().map(|rule| (rule, units.len())));
                units.push(vec![*item]);
                continue;
            };
            for &other in tied.iter().skip(1) {
                let merged = std::mem::take(&mut units[other]);
                units[first].extend(merged);
                unit_of_rule
                    .values_mut()
                    .filter(|unit| **unit == other)
                    .for_each(|unit| *unit = first);
            }
            units[first].push(*item);
            unit_of_rule.extend(ties().map(|rule| (rule, first)));
        }
        units.retain(|unit| !unit.is_empty());
        units
    }
}
