//! A cluster as a JSON document, for running the planners offline. docs/how-to/placement.md#plan-file describes the format.
//!
//! An isolated node is described as lost, so an offline plan restarts the VMs that it still runs.

mod import;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

pub use self::import::DescriptionError;
use crate::ids::{Name, NodeId};
use crate::replicated::settings::Settings;
use crate::replicated::state::{
    ClusterState, Desired, HugePages, Labels, Liveness, Node, NodeRole, RuleEffect,
    SchedulingPolicy, Vm,
};
use crate::scheduling::fleet::{Count, Fleet, Observed};
use crate::scheduling::observed::is_zero;
use crate::scheduling::redundancy;

/// The planners' input.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Description {
    #[serde(default)]
    pub settings: Settings,
    pub nodes: Vec<NodeDescription>,
    /// The VMs that should run.
    #[serde(default)]
    pub vms: Vec<VmDescription>,
    #[serde(default)]
    pub rules: Vec<RuleDescription>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub storage: Vec<StorageDescription>,
}

/// One condition for a volume that the nodes serve.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StorageDescription {
    pub volume: Name,
    /// The nodes of each monitor or copy, which fails with any of them.
    pub members: Vec<BTreeSet<Name>>,
    /// The number of members that may fail.
    #[serde(default)]
    pub spare: usize,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum NodeStatus {
    /// Accepts VMs.
    #[default]
    Up,
    /// Up, but accepts no VMs.
    Cordoned,
    /// Only votes.
    Witness,
    Lost,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NodeDescription {
    pub name: Name,
    /// The logical CPUs that it offers.
    pub cpus: u32,
    /// The memory that it offers.
    pub memory_mib: u64,
    /// Its pools of huge pages, in addition to that.
    #[serde(default, skip_serializing_if = "is_none")]
    pub huge_pages: HugePages,
    /// The part of `memory_mib` that Ceph's OSDs need.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub osd_reserve_mib: u64,
    #[serde(default)]
    pub status: NodeStatus,
    /// Whether it has a vote. If no node has one, the quorum is ignored.
    #[serde(default)]
    pub voter: bool,
    /// VMs migrate only between nodes of one vendor.
    #[serde(default)]
    pub cpu_vendor: String,
    #[serde(default)]
    pub labels: Labels,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct VmDescription {
    pub name: Name,
    /// `None` while the VM waits for a node.
    #[serde(default)]
    pub node: Option<Name>,
    pub vcpus: u32,
    /// The host memory that it counts, including overhead.
    pub memory_mib: u64,
    /// Its memory if that is in huge pages. `memory_mib` is then only the overhead, which planning derives again.
    #[serde(default, skip_serializing_if = "is_none")]
    pub huge_pages: HugePages,
    /// The host memory that it uses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub used_mib: Option<u32>,
    /// CPU demand, in thousandths of a CPU.
    #[serde(default)]
    pub cpu_milli: u32,
    /// The expected CPU demand, which the balancer uses instead.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cpu_expected_milli: Option<u32>,
    /// The standard deviation of its CPU demand.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cpu_deviation_milli: Option<u32>,
    /// Defaults to 500.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub priority: Option<u16>,
    /// Whether it restarts when its node is lost; true if omitted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failover: Option<bool>,
    /// Whether its storage cannot fence a lost node.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unfenced: bool,
    /// The nodes that have its storage, networks and hardware; all if omitted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub eligible_nodes: Option<BTreeSet<Name>>,
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub tags: BTreeSet<Name>,
    #[serde(default)]
    pub scheduling: SchedulingPolicy,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RuleDescription {
    pub name: Name,
    pub effect: RuleEffect,
    /// Whether it is only a preference.
    #[serde(default)]
    pub soft: bool,
    /// The VMs that it names.
    #[serde(default)]
    pub vms: BTreeSet<Name>,
    /// The tags that select further VMs.
    #[serde(default)]
    pub tags: BTreeSet<Name>,
    /// The nodes that it names.
    #[serde(default)]
    pub nodes: BTreeSet<Name>,
    /// The labels that select further nodes.
    #[serde(default)]
    pub labels: Labels,
}

impl Description {
    /// Describes a cluster. A migrating VM is on its source.
    pub fn of(state: &ClusterState, observed: &Observed) -> Description {
        let fleet = Fleet::new(state, observed, Count::Active);
        let node_name = |node: &NodeId| Some(state.nodes.get(node)?.name.clone());
        let runs = |vm: &&Vm| vm.desired == Desired::Running && !vm.is_held();
        let names: BTreeMap<_, _> = state
            .vms
            .records()
            .filter(runs)
            .map(|vm| (vm.id, &vm.name))
            .collect();
        let can_host = |at: &usize| {
            let node = fleet.hosts[*at].node;
            node.role != NodeRole::Witness && node.liveness != Liveness::Joining
        };
        let hosts: Vec<usize> = (0..fleet.hosts.len()).filter(can_host).collect();
        let vm = |vm: &Vm| {
            let item = fleet.item(vm);
            let eligible: Vec<&usize> = hosts
                .iter()
                .filter(|at| fleet.supports(&item, **at))
                .collect();
            let estimate = observed.vm_cpu_estimates.get(&vm.id);
            VmDescription {
                name: vm.name.clone(),
                node: vm.ownership.owner.as_ref().and_then(node_name),
                vcpus: vm.spec.vcpus,
                memory_mib: item.memory_mib,
                huge_pages: item.huge_pages,
                used_mib: observed.vm_memory_mib.get(&vm.id).copied(),
                cpu_milli: item.cpu_milli,
                cpu_expected_milli: estimate.map(|it| it.mean_milli),
                cpu_deviation_milli: estimate.map(|it| it.deviation_milli),
                priority: Some(vm.spec.priority),
                failover: Some(vm.spec.failover),
                unfenced: !state.fence_allows_failover(vm),
                eligible_nodes: (eligible.len() < hosts.len()).then(|| {
                    eligible
                        .iter()
                        .map(|at| fleet.hosts[**at].node.name.clone())
                        .collect()
                }),
                tags: vm.spec.tags.clone(),
                scheduling: vm.spec.scheduling,
            }
        };
        let rules = state.rules.iter().map(|(name, rule)| {
            let terms = rule.terms();
            RuleDescription {
                name: name.clone(),
                effect: terms.effect,
                soft: terms.soft,
                vms: terms
                    .named_vms()
                    .filter_map(|vm| names.get(&vm).copied().cloned())
                    .collect(),
                tags: terms.tags.clone(),
                nodes: terms.nodes.iter().filter_map(node_name).collect(),
                labels: terms.labels.clone(),
            }
        });
        let storage = redundancy::of_cluster(state, observed).into_iter();
        let storage = storage.filter_map(|it| {
            Some(StorageDescription {
                volume: Name::new(it.volume.as_str()).ok()?,
                members: (it.members.iter())
                    .map(|nodes| nodes.iter().filter_map(node_name).collect())
                    .collect(),
                spare: it.spare,
            })
        });
        Description {
            settings: state.settings.clone(),
            nodes: state
                .nodes
                .values()
                .map(|node| describe_node(state, observed, node))
                .collect(),
            vms: state.vms.records().filter(runs).map(vm).collect(),
            rules: rules.collect(),
            storage: storage.collect(),
        }
    }
}

fn is_none(huge_pages: &HugePages) -> bool {
    huge_pages.total_mib() == 0
}

fn describe_node(state: &ClusterState, observed: &Observed, node: &Node) -> NodeDescription {
    NodeDescription {
        name: node.name.clone(),
        cpus: node.facts.cpus,
        memory_mib: node.facts.memory_mib,
        huge_pages: node.facts.huge_pages(),
        osd_reserve_mib: (observed.nodes.get(&node.id)).map_or(0, |it| it.osd_reserve_mib),
        status: match node.liveness {
            Liveness::Up if node.role == NodeRole::Witness => NodeStatus::Witness,
            Liveness::Up if state.accepts_vms(node) => NodeStatus::Up,
            Liveness::Up => NodeStatus::Cordoned,
            Liveness::Joining | Liveness::Lost | Liveness::Quarantined => NodeStatus::Lost,
        },
        voter: state.voters.contains(&node.id),
        cpu_vendor: node.facts.cpu_vendor.clone(),
        labels: state.scheduling.labels_of(node.id).clone(),
    }
}
