//! Checks whether one VM may run on a node, ranks the eligible nodes, and explains the choice.

#[cfg(test)]
mod tests;

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::iter::{once, once_with};

use serde::{Deserialize, Serialize};

use crate::ids::{MigrationId, Name, NodeId, VmId};
use crate::replicated::event::{Why, counted};
use crate::replicated::level::{HARDWARE_REVISIONS, SCHEDULER};
use crate::replicated::rejection::Rejection;
use crate::replicated::state::{ClusterState, Desired, Disk, Node, NodeRole, RuleEffect, Vm};
use crate::replicated::text::text;
use crate::scheduling::cpu::{CpuFeatures, CpuModel};
use crate::scheduling::fleet::{Fleet, Item, permille};
use crate::scheduling::qemu;
pub use crate::scheduling::requirements::{Check, compatible, on_networks, takes_machines};
use crate::scheduling::requirements::{
    passage, requirements, snapshots_can_follow, takes_machines_at,
};
use crate::scheduling::rules;
use crate::storage::migration::StorageMove;

// Names in earlier releases.
#[doc(hidden)]
pub use self::PlacementError as NoPlace;

/// Nodes that a decision's [`Why`] names, best first, and as many of the refused: enough for a person,
/// small enough for the log.
const WHY_NODES_MAX: usize = 6;
/// Over this fill, thousandths, a node is crowded.
const CROWDED_PERMILLE: u16 = 800;
/// Fills within one step of this, thousandths, are alike, so that smaller matters decide between them.
const FILL_STEP_PERMILLE: u16 = 50;

/// All that has to be so for a running machine to move, each thing only looked at when it is asked for.
pub fn preflight(
    state: &ClusterState,
    vm: &Vm,
    source: &Node,
    destination: &Node,
) -> impl Iterator<Item = Check> {
    let (id, to) = (vm.id, destination.id);
    let running = match vm.desired {
        // Its disks may go to other volumes there.
        _ if source.id == to && vm.disks_made() => Err(Rejection::SameNode { vm: id, node: to }),
        Desired::Running => Ok(()),
        Desired::Stopped => Err(Rejection::NotDesired { vm: id }),
    };
    let whole = match &vm.remainder {
        None => Ok(()),
        Some(left) => Err(Rejection::NodeUnfit {
            node: source.id,
            reason: text!(
                state.level,
                "it is still receiving the memory of {vm} from {source}; wait until post-copy has finished",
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
            ("destination", takes_machines_at(state.level, destination))
        }))
        .chain(passage(state.level, vm, source, destination))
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

/// The nodes that may ever run a machine with these disks. Others' machines forbid a node for a time; its own rules do so for good.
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
                .all(|terms| rules::selects(state, terms, node.id))
            && volumes
                .iter()
                .all(|volume| volume.is_some_and(|volume| volume.reaches(node.id)))
    })
}

/// What the guest of a machine that starts on `node` is told of its processor: [`Vm::cpu`] and [`Vm::qemu_cpu`].
pub fn told_of_cpu(state: &ClusterState, vm: &Vm, node: &Node) -> (CpuFeatures, Option<String>) {
    if let Some(saved) = vm.resumed().and_then(|known| known.memory.as_ref()) {
        return (saved.cpu.clone(), saved.qemu_cpu.clone());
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
    let told = match vm.spec.cpu_model {
        CpuModel::Host => own,
        CpuModel::Common => others.fold(own, |common, other| {
            common.common(&other.facts.cpu_features)
        }),
    };
    match state.level >= HARDWARE_REVISIONS {
        true => (told.without_nesting(), None),
        false => (told, None),
    }
}

/// Whether an affinity rule keeps a VM from migrating away from the others.
///
/// The members of a group migrate one after another, so from level 3 it does not. The caller must queue
/// the whole group, and the scheduler reunites a group that a failure has split.
fn binds_affinity(state: &ClusterState) -> bool {
    state.level < SCHEDULER
}

fn check_rule(rule: Option<&Name>, vm: &Vm, node: &Node) -> Result<(), Rejection> {
    rule.map_or(Ok(()), |rule| {
        Err(Rejection::RuleForbids {
            rule: rule.clone(),
            vm: vm.id,
            node: node.id,
        })
    })
}

/// `free` returns the node's free memory and vCPUs.
fn check_room(
    state: &ClusterState,
    vm: &Vm,
    node: &Node,
    free: impl FnOnce() -> (u64, u64),
) -> Result<(), Rejection> {
    // A VM is not counted twice on its own node, unless a storage move runs a second monitor there.
    if vm.ownership.owner == Some(node.id) && vm.disks_made() {
        return Ok(());
    }
    let (memory_mib, vcpus) = free();
    let needs = [
        ("memory (MiB)", state.footprint_mib(vm), memory_mib),
        ("virtual processors", u64::from(vm.spec.vcpus), vcpus),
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

/// Requirements, rules and capacity, according to the log alone.
fn constraints_now(
    state: &ClusterState,
    vm: &Vm,
    node: &Node,
    with_affinity: bool,
) -> impl Iterator<Item = Check> {
    let rule = move || {
        check_rule(
            rules::forbidding(state, vm, node.id, with_affinity),
            vm,
            node,
        )
    };
    let free = move || {
        let (memory_mib, vcpus) = state.committed(node.id);
        let settings = &state.settings;
        let offered_mib = node
            .facts
            .memory_mib
            .saturating_sub(settings.memory_reserve_mib);
        let offered_vcpus = u64::from(node.facts.cpus) * u64::from(settings.cpu_overcommit);
        (
            offered_mib.saturating_sub(memory_mib),
            offered_vcpus.saturating_sub(vcpus),
        )
    };
    requirements(state, vm, node, |_| false)
        .chain(once_with(move || ("rules", rule())))
        .chain(once_with(move || {
            ("room", check_room(state, vm, node, free))
        }))
}

/// Whether `vm` may run on `node`: duty, volumes, rules and room, counting what runs there now.
///
/// # Errors
/// The first constraint that forbids it.
pub fn may_run(state: &ClusterState, vm: &Vm, node: &Node) -> Result<(), Rejection> {
    takes_machines_at(state.level, node)?;
    constraints_now(state, vm, node, true).try_for_each(|(_, result)| result)
}

/// The same in a plan: counts what the plan has promised, and which volumes nodes report as unreachable.
///
/// # Errors
/// The first constraint that forbids it.
pub fn may_run_in(fleet: &Fleet<'_>, vm: &Vm, node: &Node) -> Result<(), Rejection> {
    constraints_in(fleet, vm, node, true)
}

/// [`may_run_in`] for a queued migration, whose affinity group was considered when it was queued.
pub(crate) fn may_arrive_in(fleet: &Fleet<'_>, vm: &Vm, node: &Node) -> Result<(), Rejection> {
    constraints_in(fleet, vm, node, binds_affinity(fleet.state))
}

fn constraints_in(
    fleet: &Fleet<'_>,
    vm: &Vm,
    node: &Node,
    with_affinity: bool,
) -> Result<(), Rejection> {
    takes_machines(node)?;
    requirements(fleet.state, vm, node, |volume| {
        fleet.volume_down(node.id, volume)
    })
    .try_for_each(|(_, result)| result)?;
    check_rule(
        fleet.forbidding_rule(vm.id, node.id, with_affinity),
        vm,
        node,
    )?;
    check_room(fleet.state, vm, node, || {
        (fleet.memory_free_mib(node), fleet.vcpus_free(node))
    })
}

/// The hard rule that keeps `vm` off `node`, if there is one.
///
/// An affinity rule forbids a node only while another of its VMs runs elsewhere and none runs there.
pub fn forbidding_rule<'s>(state: &'s ClusterState, vm: &Vm, node: NodeId) -> Option<&'s Name> {
    rules::forbidding(state, vm, node, true)
}

/// Orders the hosts that can take an item; smaller is better.
pub(crate) fn rank(fleet: &Fleet<'_>, item: &Item<'_>, host: usize) -> impl Ord + use<> {
    let score = Score::of(fleet, item, host);
    (
        item.wanted != Some(host),
        item.avoided == Some(host) || fleet.hosts[host].is_silent,
        score.failed_here,
        fleet.soft_violations(item, host),
        score,
    )
}

/// How good a node is for a machine; smaller is better. The order of the fields is the policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Score {
    /// It could not be started there since it last ran.
    pub failed_here: bool,
    /// A rule prefers other nodes.
    pub not_preferred: bool,
    /// Disks have to be copied to it.
    pub copies_disks: bool,
    /// Its memory or processors would be over 80 %.
    pub crowded: bool,
    /// The fuller of memory (with the machine) and processors, in steps of 5 %.
    pub fill_steps: u16,
    /// Migrations out of it and into it.
    pub migrations: u32,
    /// Memory with the machine, thousandths.
    pub memory_permille: u16,
    /// Machines.
    pub machines: u32,
    /// Two alike: the older node.
    pub node: NodeId,
}

impl Score {
    fn of(fleet: &Fleet<'_>, item: &Item<'_>, at: usize) -> Score {
        let host = &fleet.hosts[at];
        let (used, node) = (host.used, host.node.id);
        let memory_permille = permille(used.memory_mib + item.memory_mib, host.memory_mib);
        let fill = memory_permille.max(host.cpu_permille());
        Score {
            failed_here: item.vm.is_some_and(|vm| vm.failed_on.contains(&node)),
            not_preferred: fleet.soft_violations(item, at) > 0,
            copies_disks: fleet.copies_disks(item, at),
            crowded: fill > CROWDED_PERMILLE,
            fill_steps: fill / FILL_STEP_PERMILLE,
            migrations: used.moves_in + used.moves_out,
            memory_permille,
            machines: used.machines,
            node,
        }
    }

    fn words(&self) -> String {
        let mut words = format!(
            "memory {}.{} % after placement, {}",
            self.memory_permille / 10,
            self.memory_permille % 10,
            counted(self.machines as usize, "VM")
        );
        for (is, word) in [
            (self.failed_here, "an earlier start failed here"),
            (self.not_preferred, "not preferred"),
            (self.copies_disks, "requires copying its disks"),
            (self.crowded, "crowded"),
            (self.migrations > 0, "busy migrating"),
        ] {
            if is {
                words.push_str(", ");
                words.push_str(word);
            }
        }
        words
    }
}

/// The node chosen for a machine, and every one that was looked at.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Choice {
    /// Which.
    pub node: NodeId,
    /// Its score.
    pub score: Score,
    /// All, best first, then the refused.
    pub considered: Vec<(NodeId, Result<Score, Rejection>)>,
}

/// No node can run the VM.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, thiserror::Error)]
#[error("no node can run {vm}: {}", refusals(.considered, ToString::to_string))]
pub struct PlacementError {
    /// Which machine.
    pub vm: VmId,
    /// Each node's refusal.
    pub considered: Vec<(NodeId, Rejection)>,
}

fn refusals(considered: &[(NodeId, Rejection)], words: impl Fn(&Rejection) -> String) -> String {
    if considered.is_empty() {
        return "there is no other node; add one: clusterctl node add".into();
    }
    let mut texts: Vec<String> = considered
        .iter()
        .take(WHY_NODES_MAX)
        .map(|(_, rejection)| words(rejection))
        .collect();
    if considered.len() > WHY_NODES_MAX {
        texts.push(format!(
            "and {} more",
            counted(considered.len() - WHY_NODES_MAX, "node")
        ));
    }
    texts.join("; ")
}

impl PlacementError {
    /// The same as `Display`, with people's names.
    pub fn in_words(&self, state: &ClusterState) -> String {
        format!(
            "no node can run {}: {}",
            state.vm_label(self.vm),
            self.reasons(state)
        )
    }

    /// Each node's refusal, with people's names.
    pub fn reasons(&self, state: &ClusterState) -> String {
        refusals(&self.considered, |rejection| rejection.in_words(state))
    }

    /// Whether room alone is missing on some node: it may come back.
    pub fn for_want_of_room(&self) -> bool {
        self.considered
            .iter()
            .any(|(_, rejection)| matches!(rejection, Rejection::NoRoom { .. }))
    }

    /// As the inputs of a decision.
    pub fn why(&self, rule: &str, fleet: &Fleet<'_>) -> Why {
        let mut why = Why::rule(rule);
        for (node, rejection) in self.considered.iter().take(WHY_NODES_MAX) {
            why = why.with(
                &fleet.state.node_label(*node),
                rejection.in_words(fleet.state),
            );
        }
        why
    }
}

impl Choice {
    /// As the inputs of a decision.
    pub fn why(&self, rule: &str, fleet: &Fleet<'_>) -> Why {
        let mut why = Why::rule(rule).with("chosen", fleet.state.node_label(self.node));
        let (mut fit, mut unfit) = (0, 0);
        for (node, verdict) in &self.considered {
            let (count, words) = match verdict {
                Ok(score) => (&mut fit, score.words()),
                Err(rejection) => (&mut unfit, rejection.in_words(fleet.state)),
            };
            *count += 1;
            if *count <= WHY_NODES_MAX {
                why = why.with(&fleet.state.node_label(*node), words);
            }
        }
        why
    }
}

/// Explains a planner's choice of `node` by comparing it with the others.
pub(crate) fn explain_choice(fleet: &Fleet<'_>, item: &Item<'_>, node: NodeId, rule: &str) -> Why {
    let storage = item.storage();
    let best = |vm| best_node_along(fleet, vm, &BTreeSet::new(), storage.as_ref()).ok();
    match item.vm.and_then(best) {
        Some(choice) => Choice { node, ..choice }.why(rule, fleet),
        None => Why::rule(rule).with("chosen", fleet.state.node_label(node)),
    }
}

/// The best node for a machine in a plan, other than those of `exclude`.
///
/// A machine that has an owner is to move: its owner is left out, and the destination must be able to take
/// up its running state.
///
/// # Errors
/// Every node's refusal.
pub fn best_node_in(
    fleet: &Fleet<'_>,
    vm: &Vm,
    exclude: &BTreeSet<NodeId>,
) -> Result<Choice, PlacementError> {
    best_node_along(fleet, vm, exclude, None)
}

/// The same, where disks may go along.
///
/// # Errors
/// Every node's refusal.
pub fn best_node_along(
    fleet: &Fleet<'_>,
    vm: &Vm,
    exclude: &BTreeSet<NodeId>,
    storage: Option<&StorageMove>,
) -> Result<Choice, PlacementError> {
    let state = fleet.state;
    let source = vm.ownership.owner.and_then(|owner| state.nodes.get(&owner));
    let item = fleet.live_item(vm, storage.is_some());
    let mut considered: Vec<(NodeId, Result<Score, Rejection>)> = (fleet.hosts.iter().enumerate())
        .map(|(at, host)| (at, host.node))
        .filter(|(_, node)| !exclude.contains(&node.id) && vm.ownership.owner != Some(node.id))
        .map(|(at, node)| {
            let along = state.along(vm, node, storage, MigrationId(0));
            let verdict = may_run_in(fleet, &along, node).and_then(|()| {
                source.map_or(Ok(()), |source| {
                    compatible(vm, source, node)?;
                    snapshots_can_follow(state, &along)?;
                    on_networks(state, &[node.id])
                })
            });
            (node.id, verdict.map(|()| Score::of(fleet, &item, at)))
        })
        .collect();
    considered.sort_by(|(_, one), (_, other)| match (one, other) {
        (Ok(one), Ok(other)) => one.cmp(other),
        (Ok(_), Err(_)) => Ordering::Less,
        (Err(_), Ok(_)) => Ordering::Greater,
        (Err(_), Err(_)) => Ordering::Equal,
    });
    match considered.first() {
        Some((node, Ok(score))) => Ok(Choice {
            node: *node,
            score: *score,
            considered,
        }),
        _ => Err(PlacementError {
            vm: vm.id,
            considered: considered
                .into_iter()
                .filter_map(|(node, verdict)| verdict.err().map(|rejection| (node, rejection)))
                .collect(),
        }),
    }
}
