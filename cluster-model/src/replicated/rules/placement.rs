//! Checks whether a VM may start on a node or migrate to it, and selects its CPU.

use std::collections::BTreeSet;
use std::iter::{once, once_with};

use super::requirements::{
    Check, check_state, migration_checks, requirements, snapshots_can_follow,
};
use super::{affinity, qemu};
use crate::feature_levels::{HARDWARE_REVISIONS, SCHEDULER};
use crate::ids::{Name, NodeId, VmId};
use crate::replicated::cpu::{CpuFeatures, CpuModel};
use crate::replicated::rejection::Rejection;
use crate::replicated::rules::guest_cpu::{self, GuestCpu};
use crate::replicated::state::{
    ClusterState, Desired, Disk, HugePages, Node, NodeRole, RuleEffect, StorageMove, Vm,
};
use crate::text::text;

/// Returns the preconditions of a live migration. Expensive checks are evaluated lazily.
pub fn preflight(
    state: &ClusterState,
    vm: &Vm,
    source: &Node,
    destination: &Node,
) -> impl Iterator<Item = Check> {
    let (id, to) = (vm.id, destination.id);
    let running = match vm.desired {
        // A migration within one node is valid only if disks move.
        _ if source.id == to && vm.disks_made() => Err(Rejection::SameNode { vm: id, node: to }),
        Desired::Running => Ok(()),
        Desired::Stopped => Err(Rejection::NotDesired { vm: id }),
    };
    let whole = match &vm.remainder {
        None => Ok(()),
        Some(left) => Err(Rejection::NodeUnfit {
            node: source.id,
            reason: text!(
                StillReceivingMemory,
                vm = vm.name,
                source = state.node_label(left.with)
            ),
        }),
    };
    let snapshots = match vm.saving() {
        Some(_) => Err(Rejection::Saving { vm: id }),
        None => snapshots_can_follow(state, vm),
    };
    once(("running", running))
        .chain(once(("memory", whole)))
        .chain(once(("snapshots", snapshots)))
        .chain(once_with(move || {
            (
                "destination",
                check_accepts(state, vm, destination).and(state.check_kvm(destination)),
            )
        }))
        .chain(migration_checks(vm, source, destination))
        .chain(constraints_now(
            state,
            vm,
            destination,
            binds_affinity(state),
        ))
}

/// Whether a check of [`preflight`] applies to a move. One in place starts no second monitor, and needs no room for it.
pub fn applies(check: &str, storage: Option<&StorageMove>) -> bool {
    check != "room" || !storage.is_some_and(|storage| storage.in_place)
}

/// Returns the nodes that could ever run a VM with these disks. Rules that depend on other VMs exclude a node only
/// temporarily, and are ignored.
pub(crate) fn possible_owners<'s>(
    state: &'s ClusterState,
    vm: VmId,
    disks: &[Disk],
) -> impl Iterator<Item = &'s Node> + use<'s> {
    let tags = state
        .vms
        .get(&vm)
        .map_or(const { &BTreeSet::new() }, |vm| &vm.spec.tags);
    let owners: Vec<_> = (state.rules.values().map(|rule| rule.terms()))
        .filter(|terms| terms.effect == RuleEffect::Nodes && !terms.soft && terms.covers(vm, tags))
        .collect();
    let volumes = disks.iter().map(|disk| state.volumes.get(&disk.volume));
    let volumes: Vec<_> = volumes.collect();
    state.nodes.values().filter(move |node| {
        node.role != NodeRole::Witness
            && owners
                .iter()
                .all(|terms| affinity::selects(state, terms, node.id))
            && volumes
                .iter()
                .all(|volume| volume.is_some_and(|volume| volume.reaches(node.id)))
    })
}

/// Chooses [`Vm::cpu`] and [`Vm::qemu_cpu`] for a VM that starts on `node`.
pub(crate) fn guest_cpu_features(
    state: &ClusterState,
    vm: &Vm,
    node: &Node,
) -> (CpuFeatures, Option<String>) {
    if let Some(saved) = vm.resumed().and_then(|known| known.memory.as_ref()) {
        return (saved.cpu.clone(), saved.qemu_cpu.clone());
    }
    if let Some(exact) = exact_cpu(state, vm, node) {
        return (CpuFeatures::default(), Some(exact.model.to_owned()));
    }
    let own = node.facts.cpu_features.clone();
    let others = possible_owners(state, vm.id, &vm.disks);
    let others = others.filter(|other| other.facts.cpu_vendor == node.facts.cpu_vendor);
    if vm.pc().is_some() {
        let by_kvm = node.facts.qemu.as_ref().is_some_and(|facts| facts.qemu.kvm);
        return match qemu::cpu_of(vm, node, others) {
            None if by_kvm => (own, None),
            model => (CpuFeatures::default(), model),
        };
    }
    let features = match vm.spec.cpu_model {
        CpuModel::Host => own,
        CpuModel::Common => others.fold(own, |common, other| {
            common.common(&other.facts.cpu_features)
        }),
    };
    if state.level >= HARDWARE_REVISIONS {
        (features.without_nesting(), None)
    } else {
        (features, None)
    }
}

/// The CPU of a VM that boots on `node`, if it is chosen feature by feature.
pub(crate) fn exact_cpu<'s>(
    state: &'s ClusterState,
    vm: &'s Vm,
    node: &'s Node,
) -> Option<GuestCpu<'s>> {
    guest_cpu::at_start(
        &state.settings,
        vm,
        node,
        possible_owners(state, vm.id, &vm.disks),
    )
}

/// Whether an affinity rule keeps a VM from migrating away from the others.
///
/// The members of a group migrate one after another, so from level 3 it does not. The caller must queue
/// the whole group, and the scheduler reunites a group that a failure has split.
pub(crate) fn binds_affinity(state: &ClusterState) -> bool {
    state.level < SCHEDULER
}

pub(crate) fn check_rule(rule: Option<&Name>, vm: &Vm, node: &Node) -> Result<(), Rejection> {
    rule.map_or(Ok(()), |rule| {
        Err(Rejection::RuleForbids {
            rule: rule.clone(),
            vm: vm.id,
            node: node.id,
        })
    })
}

/// An amount of each resource that a node has for VMs.
pub(crate) struct Room {
    pub(crate) memory_mib: u64,
    pub(crate) vcpus: u64,
    pub(crate) huge_pages: HugePages,
}

impl Room {
    fn needed_by(state: &ClusterState, vm: &Vm) -> Room {
        Room {
            memory_mib: state.footprint_mib(vm),
            vcpus: vm.spec.vcpus.into(),
            huge_pages: vm.spec.huge_pages(),
        }
    }

    /// According to the log alone.
    fn free_on(state: &ClusterState, node: &Node) -> Room {
        let (memory_mib, vcpus) = state.committed(node.id);
        let offered_vcpus = u64::from(node.facts.cpus) * u64::from(state.settings.cpu_overcommit);
        let mut huge_pages = node.facts.huge_pages();
        if huge_pages.total_mib() != 0 {
            huge_pages = huge_pages - state.huge_pages_committed(node.id);
        }
        Room {
            memory_mib: state.memory_limit_mib(node).saturating_sub(memory_mib),
            vcpus: offered_vcpus.saturating_sub(vcpus),
            huge_pages,
        }
    }

    /// Checks that this free room holds `needed`. Even with overcommit, the memory may not exceed `memory_max_mib`.
    fn check(&self, needed: &Room, node: &Node, memory_max_mib: u64) -> Result<(), Rejection> {
        let memory_mib = self.memory_mib.min(memory_max_mib);
        let (pages, pool) = (needed.huge_pages, self.huge_pages);
        let needs = [
            (text!(MemoryMib), needed.memory_mib, memory_mib),
            (text!(VirtualProcessors), needed.vcpus, self.vcpus),
            (text!(SmallHugePagesMib), pages.small_mib, pool.small_mib),
            (text!(LargeHugePagesMib), pages.large_mib, pool.large_mib),
        ];
        let short = needs.into_iter().find(|(_, needs, free)| needs > free);
        short.map_or(Ok(()), |(what, needs, free)| {
            Err(Rejection::NoRoom {
                node: node.id,
                what: what.into(),
                needs,
                free,
            })
        })
    }
}

/// `free` returns the node's free resources.
pub(crate) fn check_room(
    state: &ClusterState,
    vm: &Vm,
    node: &Node,
    free: impl FnOnce() -> Room,
) -> Result<(), Rejection> {
    // A VM is not counted twice on its own node, unless a storage move runs a second monitor there.
    if vm.ownership.owner == Some(node.id) && vm.disks_made() {
        return Ok(());
    }
    let needed = Room::needed_by(state, vm);
    free().check(&needed, node, state.memory_physical_mib(node))
}

/// Checks that a VM's node has the room for it to grow from `before` to `after`.
pub(crate) fn check_growth(
    state: &ClusterState,
    before: &Vm,
    after: &Vm,
    node: &Node,
) -> Result<(), Rejection> {
    let (old, new) = (
        Room::needed_by(state, before),
        Room::needed_by(state, after),
    );
    let needed = Room {
        memory_mib: new.memory_mib.saturating_sub(old.memory_mib),
        vcpus: new.vcpus.saturating_sub(old.vcpus),
        huge_pages: new.huge_pages - old.huge_pages,
    };
    let memory_max_mib = (state.memory_physical_mib(node)).saturating_sub(old.memory_mib);
    Room::free_on(state, node).check(&needed, node, memory_max_mib)
}

/// Requirements, rules and capacity, according to the log alone.
fn constraints_now(
    state: &ClusterState,
    vm: &Vm,
    node: &Node,
    with_affinity: bool,
) -> impl Iterator<Item = Check> {
    let rule = move || {
        check_rule(
            affinity::forbidding(state, vm, node.id, with_affinity),
            vm,
            node,
        )
    };
    let free = move || Room::free_on(state, node);
    requirements(state, vm, node, |_| false)
        .chain(once_with(move || ("rules", rule())))
        .chain(once_with(move || {
            ("room", check_room(state, vm, node, free))
        }))
}

/// Checks that a node's state allows it to take this VM. A cordon exempts the node's own VMs, and those that can run
/// nowhere else, so that it neither blocks a storage move nor turns a reboot into an outage.
pub(crate) fn check_accepts(state: &ClusterState, vm: &Vm, node: &Node) -> Result<(), Rejection> {
    let is_exempt = || match vm.ownership.owner {
        Some(owner) => owner == node.id,
        None => possible_owners(state, vm.id, &vm.disks).all(|it| it.id == node.id),
    };
    check_state(node, node.cordoned && !is_exempt())
}

/// Checks whether `vm` may run on `node` now: node state, requirements, rules and capacity.
///
/// # Errors
/// The first constraint that forbids it.
pub fn may_run(state: &ClusterState, vm: &Vm, node: &Node) -> Result<(), Rejection> {
    check_accepts(state, vm, node)?;
    constraints_now(state, vm, node, true).try_for_each(|(_, result)| result)
}

/// The hard rule that keeps `vm` off `node`, if there is one.
///
/// An affinity rule forbids a node only while another of its VMs runs elsewhere and none runs there.
pub fn forbidding_rule<'s>(state: &'s ClusterState, vm: &Vm, node: NodeId) -> Option<&'s Name> {
    affinity::forbidding(state, vm, node, true)
}
