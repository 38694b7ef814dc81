//! Builds a replicated state from a description.
//!
//! Each set of eligible nodes becomes a volume that only those nodes reach, so the planners need no special case.

use std::collections::{BTreeMap, BTreeSet};

use super::{Description, NodeDescription, NodeStatus, VmDescription};
use crate::feature_levels::LEVELS;
use crate::ids::{Incarnation, LogIndex, Name, NodeId, VmId, VolumeId};
use crate::replicated::command::Command;
use crate::replicated::limits;
use crate::replicated::rejection::Rejection;
use crate::replicated::settings::SettingsError;
use crate::replicated::state::{
    Boot, ClusterState, Desired, DiskSpec, FenceClass, GeneralRule, HardwareRevision, Liveness,
    MaintenanceState, Node, NodeFacts, NodeRole, Qemu, QemuConfig, QemuFacts, QemuVersion, Vm,
    VmSpec, Volume,
};
use crate::scheduling::fleet::{NodeLoad, Observed, permille};
use crate::scheduling::history::CpuEstimate;
use crate::scheduling::redundancy::Redundancy;

const NODES_MAX: usize = 1_000;
const VMS_MAX: usize = 100_000;
/// Far above any host, and low enough that sums do not overflow.
const MEMORY_MIB_MAX: u64 = 1 << 32;
const CPUS_MAX: u32 = 1 << 16;
/// IDs from here on are unused by the template.
const FIRST_ID: u64 = 10;

#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum DescriptionError {
    /// A name is used twice.
    #[error("there are two {kind}s named `{name}`")]
    Duplicate {
        /// `node`, `VM` or `rule`.
        kind: &'static str,
        name: Name,
    },
    /// A name refers to nothing.
    #[error("`{user}` names the unknown {kind} `{name}`")]
    Unknown {
        /// The VM, rule or volume that uses the name.
        user: Name,
        /// `node` or `VM`.
        kind: &'static str,
        name: Name,
    },
    /// A node or VM has an impossible value.
    #[error("`{name}`: {problem}")]
    Invalid {
        /// The node or VM.
        name: Name,
        problem: String,
    },
    #[error("a cluster has at most {NODES_MAX} nodes and {VMS_MAX} VMs")]
    TooLarge,
    /// A setting is invalid.
    #[error(transparent)]
    Settings(#[from] SettingsError),
    /// The template for its VMs could not be made.
    #[error(transparent)]
    Rejected(#[from] Rejection),
}

fn numbered<'n, Id>(
    kind: &'static str,
    names: impl Iterator<Item = &'n Name>,
    id: fn(u64) -> Id,
) -> Result<BTreeMap<&'n Name, Id>, DescriptionError> {
    let mut ids = BTreeMap::new();
    for (name, number) in names.zip(FIRST_ID..) {
        if ids.insert(name, id(number)).is_some() {
            return Err(DescriptionError::Duplicate {
                kind,
                name: name.clone(),
            });
        }
    }
    Ok(ids)
}

fn resolve<'n, Id: Copy + Ord>(
    ids: &BTreeMap<&Name, Id>,
    (user, kind): (&Name, &'static str),
    names: impl IntoIterator<Item = &'n Name>,
) -> Result<BTreeSet<Id>, DescriptionError> {
    let unknown = |name: &Name| DescriptionError::Unknown {
        user: user.clone(),
        kind,
        name: name.clone(),
    };
    names
        .into_iter()
        .map(|name| ids.get(name).copied().ok_or_else(|| unknown(name)))
        .collect()
}

impl Description {
    /// The state and the observations that the description stands for.
    pub fn to_cluster(&self) -> Result<(ClusterState, Observed), DescriptionError> {
        if self.nodes.len() > NODES_MAX || self.vms.len() > VMS_MAX {
            return Err(DescriptionError::TooLarge);
        }
        self.settings.validate()?;
        let node_ids = numbered("node", self.nodes.iter().map(|node| &node.name), NodeId)?;
        let vm_ids = numbered("VM", self.vms.iter().map(|vm| &vm.name), VmId)?;
        numbered("rule", self.rules.iter().map(|rule| &rule.name), VmId)?;
        let (mut state, template) = Template::make()?;
        let mut observed = Observed::default();
        state.settings = self.settings.clone();
        for described in &self.nodes {
            let id = node_ids[&described.name];
            state.nodes.insert(id, template.node(id, described)?);
            state.voters.extend(described.voter.then_some(id));
            state
                .scheduling
                .labels
                .extend((!described.labels.is_empty()).then(|| (id, described.labels.clone())));
        }
        let mut volumes: BTreeMap<(Option<BTreeSet<NodeId>>, bool), VolumeId> = BTreeMap::new();
        let mut demand: BTreeMap<NodeId, u64> = BTreeMap::new();
        for described in &self.vms {
            let (id, user) = (vm_ids[&described.name], (&described.name, "node"));
            let eligible = described
                .eligible_nodes
                .as_ref()
                .map(|names| resolve(&node_ids, user, names))
                .transpose()?;
            let next = VolumeId(FIRST_ID + volumes.len() as u64);
            let volume = *volumes
                .entry((eligible, described.unfenced))
                .or_insert(next);
            let owner = resolve(&node_ids, user, &described.node)?.pop_first();
            if owner.is_some_and(|node| state.nodes[&node].role == NodeRole::Witness) {
                return Err(DescriptionError::Invalid {
                    name: described.name.clone(),
                    problem: "its node is a witness".into(),
                });
            }
            // A VM of a lost node waits for another.
            let owner = owner.filter(|node| state.nodes[node].liveness == Liveness::Up);
            state
                .vms
                .insert(id, template.vm(id, described, owner, volume)?);
            observed.vm_cpu_milli.insert(id, described.cpu_milli);
            let (mean, deviation) = (described.cpu_expected_milli, described.cpu_deviation_milli);
            if mean.or(deviation).is_some() {
                let estimate = CpuEstimate {
                    mean_milli: mean.unwrap_or(described.cpu_milli),
                    deviation_milli: deviation.unwrap_or(0),
                };
                observed.vm_cpu_estimates.insert(id, estimate);
            }
            observed
                .vm_memory_mib
                .extend(described.used_mib.map(|mib| (id, mib)));
            if let Some(owner) = owner {
                *demand.entry(owner).or_default() += u64::from(described.cpu_milli);
            }
        }
        for ((nodes, unfenced), id) in volumes {
            let fence = if unfenced {
                FenceClass::None
            } else {
                FenceClass::GidToken
            };
            // An empty set would mean all nodes.
            let nodes = nodes
                .map(|nodes| &nodes | &BTreeSet::from([NodeId(0)]))
                .unwrap_or_default();
            state.volumes.insert(
                id,
                Volume {
                    id,
                    fence,
                    nodes,
                    ..template.volume.clone()
                },
            );
        }
        for (node, milli) in demand {
            let cpu_permille = permille(milli, u64::from(state.nodes[&node].facts.cpus) * 1_000);
            observed.nodes.insert(
                node,
                NodeLoad {
                    cpu_permille,
                    ..NodeLoad::default()
                },
            );
        }
        for described in self.nodes.iter().filter(|it| it.osd_reserve_mib > 0) {
            let load = observed.nodes.entry(node_ids[&described.name]).or_default();
            load.osd_reserve_mib = described.osd_reserve_mib;
        }
        for described in &self.storage {
            let (mut members, mut spare) = (Vec::new(), described.spare);
            for names in &described.members {
                let nodes = resolve(&node_ids, (&described.volume, "node"), names)?;
                if (nodes.iter()).any(|it| state.nodes[it].liveness == Liveness::Lost) {
                    spare = spare.saturating_sub(1);
                } else {
                    members.push(nodes);
                }
            }
            observed.described_storage.push(Redundancy {
                volume: described.volume.to_string(),
                members,
                spare,
                reason: "too few of the nodes that serve it would remain".into(),
            });
        }
        for rule in &self.rules {
            let general = GeneralRule {
                effect: rule.effect,
                soft: rule.soft,
                vms: resolve(&vm_ids, (&rule.name, "VM"), &rule.vms)?,
                tags: rule.tags.clone(),
                nodes: resolve(&node_ids, (&rule.name, "node"), &rule.nodes)?,
                labels: rule.labels.clone(),
            };
            state.rules.insert(rule.name.clone(), general.into());
        }
        state.applied = LogIndex(FIRST_ID + (VMS_MAX + NODES_MAX) as u64);
        // The described memory already includes the overhead.
        state.overhead_since = Some(state.applied);
        Ok((state, observed))
    }
}

/// Records as `apply` makes them, of which the described ones are copies.
struct Template {
    node: Node,
    volume: Volume,
    vm: Vm,
}

impl Template {
    fn make() -> Result<(ClusterState, Template), Rejection> {
        let name =
            |text: &str| Name::new(text).unwrap_or_else(|_| unreachable!("`{text}` is a name"));
        let mut state = ClusterState::default();
        let qemu = QemuFacts {
            qemu: Qemu {
                version: QemuVersion(10, 0),
                kvm: true,
            },
            machine_types: vec!["pc-q35-10.0".into()],
            cpus: Vec::new(),
            firmwares: vec![QemuConfig::default().firmware],
            tpm: false,
            vsock: false,
            hardware: Default::default(),
        };
        let pc = QemuConfig {
            hardware_revision: HardwareRevision::V2,
            ..QemuConfig::default()
        };
        let spec = VmSpec::new(1, 128, Boot::Disk(Box::new(pc)));
        let disk = DiskSpec::new(name("requirements"), "disk.raw".into(), 1 << 20);
        for command in [
            Command::InitCluster {
                id: "offline".into(),
                name: name("offline"),
                broker_uid: 1,
                node_name: name("template"),
                address: "offline:1".into(),
                level: LEVELS.newest,
            },
            Command::RegisterNode {
                node: crate::FIRST_NODE,
                incarnation: Incarnation(1),
                replaces: Incarnation(0),
                address: "offline:1".into(),
                facts: NodeFacts {
                    stream_versions: (1, 1),
                    kvm: true,
                    levels: LEVELS,
                    qemu: Some(Box::new(qemu)),
                    ..NodeFacts::default()
                },
            },
            Command::AddVolume {
                name: disk.volume.clone(),
                url: "nfs://offline/requirements".into(),
                uuid: "offline".into(),
                fence: FenceClass::GidToken,
                settle_ms: 0,
                size_bytes: 1 << 60,
                nodes: BTreeSet::new(),
                tls_ca: None,
            },
            Command::CreateVm {
                name: name("template"),
                spec,
                disks: vec![disk],
                desired: Desired::Stopped,
            },
        ] {
            state.suppose(&command)?;
        }
        let vm = std::mem::take(&mut state.vms).records().next().cloned();
        state.voters.clear();
        state.events.clear();
        match (state.nodes.pop_first(), state.volumes.pop_first(), vm) {
            (Some((_, node)), Some((_, volume)), Some(vm)) => {
                Ok((state, Template { node, volume, vm }))
            }
            _ => Err(Rejection::NotInitialised),
        }
    }

    fn node(&self, id: NodeId, described: &NodeDescription) -> Result<Node, DescriptionError> {
        let invalid = |problem: String| DescriptionError::Invalid {
            name: described.name.clone(),
            problem,
        };
        limits::check_labels(&described.labels).map_err(|error| invalid(error.to_string()))?;
        if described.memory_mib > MEMORY_MIB_MAX || described.cpus > CPUS_MAX {
            return Err(invalid(format!(
                "a node has at most {CPUS_MAX} CPUs and {MEMORY_MIB_MAX} MiB"
            )));
        }
        let mut node = Node {
            id,
            name: described.name.clone(),
            ..self.node.clone()
        };
        (node.facts.cpus, node.facts.memory_mib) = (described.cpus, described.memory_mib);
        if let Some(qemu) = &mut node.facts.qemu {
            qemu.hardware.huge_pages = described.huge_pages;
        }
        node.facts.cpu_vendor.clone_from(&described.cpu_vendor);
        match described.status {
            NodeStatus::Up => {}
            NodeStatus::Cordoned => node.duty = MaintenanceState::Drained,
            NodeStatus::Witness => node.role = NodeRole::Witness,
            NodeStatus::Lost => node.liveness = Liveness::Lost,
        }
        Ok(node)
    }

    fn vm(
        &self,
        id: VmId,
        described: &VmDescription,
        owner: Option<NodeId>,
        volume: VolumeId,
    ) -> Result<Vm, DescriptionError> {
        let mut vm = Vm {
            id,
            name: described.name.clone(),
            desired: Desired::Running,
            ..self.vm.clone()
        };
        (vm.spec.vcpus, vm.spec.memory_mib) = (described.vcpus, described.memory_mib);
        let mut pages = described.huge_pages.by_size().into_iter();
        if let Some((page_mib, memory_mib)) = pages.find(|(_, memory_mib)| *memory_mib != 0)
            && let Boot::Disk(pc) = &mut vm.spec.boot
        {
            (pc.compute.huge_page_mib, vm.spec.memory_mib) = (Some(page_mib), memory_mib);
        }
        vm.spec.priority = described.priority.unwrap_or(vm.spec.priority);
        if vm.spec.priority > 1_000 {
            return Err(DescriptionError::Invalid {
                name: described.name.clone(),
                problem: "a priority is 0 to 1000".into(),
            });
        }
        vm.spec.failover = described.failover.unwrap_or(true);
        vm.spec.tags.clone_from(&described.tags);
        vm.spec.scheduling = described.scheduling;
        for disk in &mut vm.disks {
            (disk.volume, disk.path, disk.made) = (volume, format!("{}.raw", id.0), true);
        }
        (vm.ownership.owner, vm.ownership.activated) = (owner, owner.is_some());
        let checked = limits::check_spec(&vm.spec, vm.disks.iter().map(|disk| disk.size_bytes));
        checked.map_err(|error| DescriptionError::Invalid {
            name: described.name.clone(),
            problem: error.to_string(),
        })?;
        Ok(vm)
    }
}
