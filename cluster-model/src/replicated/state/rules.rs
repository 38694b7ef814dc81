//! Defines placement rules.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::qemu_config::is_default;
use super::{ClusterState, Vm, VmUuid};
use crate::ids::{Name, NodeId, VmId};

/// A node's labels, or the labels that a rule requires.
pub type Labels = BTreeMap<String, String>;

/// A placement rule. [`Rule::terms`] presents all variants alike.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "kind")]
pub enum Rule {
    /// The VMs run on one node.
    Affinity { vms: BTreeSet<VmId> },
    /// No two of the VMs run on one node.
    AntiAffinity { vms: BTreeSet<VmId> },
    /// The VM runs only on these nodes.
    PossibleOwners { vm: VmId, nodes: BTreeSet<NodeId> },
    /// The VM runs on these nodes if possible.
    PreferredOwners { vm: VmId, nodes: BTreeSet<NodeId> },
    /// Any other rule. Needs level 3.
    General(Box<GeneralRule>),
}

/// The constraint that a rule puts on its VMs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RuleEffect {
    /// The VMs run on one node.
    Affinity,
    /// No two of them run on one node.
    AntiAffinity,
    /// No two of them run in one fault domain.
    DomainAntiAffinity,
    /// The VMs run on the selected nodes.
    Nodes,
}

/// A rule that can be soft, select VMs by tag, and select nodes by label.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GeneralRule {
    pub effect: RuleEffect,
    /// A soft rule is a preference, and never keeps a VM from starting or moving.
    #[serde(default, skip_serializing_if = "is_default")]
    pub soft: bool,
    /// The rule applies to these VMs.
    #[serde(default, skip_serializing_if = "is_default")]
    pub vms: BTreeSet<VmId>,
    /// The rule also applies to every VM with one of these tags.
    #[serde(default, skip_serializing_if = "is_default")]
    pub tags: BTreeSet<Name>,
    /// [`RuleEffect::Nodes`] selects these nodes,
    #[serde(default, skip_serializing_if = "is_default")]
    pub nodes: BTreeSet<NodeId>,
    /// and, unless this is empty, every node with all of these labels.
    #[serde(default, skip_serializing_if = "is_default")]
    pub labels: Labels,
}

impl From<GeneralRule> for Rule {
    /// Uses a variant of the older levels if one is equivalent.
    fn from(rule: GeneralRule) -> Rule {
        let is_plain = rule.tags.is_empty() && rule.labels.is_empty();
        let only = rule.vms.first().copied().filter(|_| rule.vms.len() == 1);
        match (rule.effect, rule.soft, only) {
            _ if !is_plain => Rule::General(Box::new(rule)),
            (RuleEffect::Affinity, false, _) => Rule::Affinity { vms: rule.vms },
            (RuleEffect::AntiAffinity, false, _) => Rule::AntiAffinity { vms: rule.vms },
            (RuleEffect::Nodes, false, Some(vm)) => Rule::PossibleOwners {
                vm,
                nodes: rule.nodes,
            },
            (RuleEffect::Nodes, true, Some(vm)) => Rule::PreferredOwners {
                vm,
                nodes: rule.nodes,
            },
            _ => Rule::General(Box::new(rule)),
        }
    }
}

/// A borrowed view of any rule, with the fields of [`GeneralRule`].
#[derive(Clone, Copy, Debug)]
pub struct RuleTerms<'r> {
    pub effect: RuleEffect,
    /// Whether it is only a preference.
    pub soft: bool,
    vm: Option<VmId>,
    vms: &'r BTreeSet<VmId>,
    /// The tags that select VMs.
    pub tags: &'r BTreeSet<Name>,
    /// The nodes that it names.
    pub nodes: &'r BTreeSet<NodeId>,
    /// The labels that select nodes.
    pub labels: &'r Labels,
}

impl<'r> RuleTerms<'r> {
    /// The VMs that the rule names, without those that its tags select.
    pub fn named_vms(&self) -> impl Iterator<Item = VmId> + use<'r> {
        self.vm.into_iter().chain(self.vms.iter().copied())
    }

    /// Whether the rule applies to a VM with these tags.
    pub(crate) fn covers(&self, vm: VmId, tags: &BTreeSet<Name>) -> bool {
        self.vm == Some(vm) || self.vms.contains(&vm) || !self.tags.is_disjoint(tags)
    }

    /// Whether the rule selects a node with these labels.
    pub(crate) fn selects(&self, node: NodeId, labels: &Labels) -> bool {
        let has = |(key, value): (&String, &String)| labels.get(key) == Some(value);
        self.nodes.contains(&node) || !self.labels.is_empty() && self.labels.iter().all(has)
    }
}

impl Rule {
    /// The rule's terms.
    pub fn terms(&self) -> RuleTerms<'_> {
        let empty = |effect| RuleTerms {
            effect,
            soft: false,
            vm: None,
            vms: const { &BTreeSet::new() },
            tags: const { &BTreeSet::new() },
            nodes: const { &BTreeSet::new() },
            labels: const { &BTreeMap::new() },
        };
        match self {
            Rule::Affinity { vms } => RuleTerms {
                vms,
                ..empty(RuleEffect::Affinity)
            },
            Rule::AntiAffinity { vms } => RuleTerms {
                vms,
                ..empty(RuleEffect::AntiAffinity)
            },
            Rule::PossibleOwners { vm, nodes } | Rule::PreferredOwners { vm, nodes } => RuleTerms {
                soft: matches!(self, Rule::PreferredOwners { .. }),
                vm: Some(*vm),
                nodes,
                ..empty(RuleEffect::Nodes)
            },
            Rule::General(rule) => RuleTerms {
                effect: rule.effect,
                soft: rule.soft,
                vm: None,
                vms: &rule.vms,
                tags: &rule.tags,
                nodes: &rule.nodes,
                labels: &rule.labels,
            },
        }
    }

    /// Names the VM `new` in place of `old`.
    pub(crate) fn replace(&mut self, old: VmId, new: VmId) {
        let vms = match self {
            Rule::Affinity { vms } | Rule::AntiAffinity { vms } => vms,
            Rule::General(rule) => &mut rule.vms,
            Rule::PossibleOwners { vm, .. } | Rule::PreferredOwners { vm, .. } => {
                if *vm == old {
                    *vm = new;
                }
                return;
            }
        };
        if vms.remove(&old) {
            vms.insert(new);
        }
    }

    /// Removes a deleted VM, and returns whether the rule can still have an effect. Only levels below 6 do this.
    pub(crate) fn forget(&mut self, deleted: VmId) -> bool {
        match self {
            Rule::Affinity { vms } | Rule::AntiAffinity { vms } => {
                vms.remove(&deleted);
                vms.len() > 1
            }
            Rule::PossibleOwners { vm, .. } | Rule::PreferredOwners { vm, .. } => *vm != deleted,
            Rule::General(rule) => {
                rule.vms.remove(&deleted);
                let needed = if rule.effect == RuleEffect::Nodes {
                    1
                } else {
                    2
                };
                !rule.tags.is_empty() || rule.vms.len() >= needed
            }
        }
    }
}

/// A VM that rules still name, by its former ID, because it may return from the trash, a backup or another cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AbsentMember {
    /// The UUID that identifies it in every cluster.
    pub uuid: VmUuid,
    pub name: Name,
}

impl ClusterState {
    /// The ID by which rules name a VM. One that is about to return still has its former ID there.
    pub(crate) fn member_id(&self, vm: &Vm) -> VmId {
        if self.vms.contains_key(&vm.id) {
            return vm.id;
        }
        self.former_member_id(vm).unwrap_or(vm.id)
    }

    pub(crate) fn former_member_id(&self, vm: &Vm) -> Option<VmId> {
        let (mut absent, uuid) = (self.scheduling.absent_members.iter(), self.global_uuid(vm));
        let (id, _) = absent.find(|(_, it)| it.uuid == uuid)?;
        Some(*id)
    }

    /// The name of a rule's VM, which may be absent.
    pub fn member_name(&self, vm: VmId) -> String {
        match self.scheduling.absent_members.get(&vm) {
            Some(absent) => absent.name.to_string(),
            None => self.vm_label(vm),
        }
    }
}
