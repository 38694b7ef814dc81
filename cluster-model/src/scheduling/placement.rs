//! Checks whether one VM may run on a node, ranks the eligible nodes, and explains the choice.

#[cfg(test)]
mod tests;

use std::cmp::Ordering;
use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::ids::{MigrationId, NodeId, VmId};
use crate::replicated::event::{Why, counted};
use crate::replicated::rejection::Rejection;
use crate::replicated::rules::placement::check_accepts;
use crate::replicated::rules::placement::{Room, binds_affinity, check_room, check_rule};
pub use crate::replicated::rules::placement::{applies, forbidding_rule, may_run, preflight};
pub use crate::replicated::rules::requirements::{Check, compatible, on_networks};
use crate::replicated::rules::requirements::{requirements, snapshots_can_follow};
use crate::replicated::state::{ClusterState, Node, StorageMove, Vm};
use crate::scheduling::fleet::{Fleet, VmDemand, permille};

/// A [`Why`] names at most this many eligible nodes and as many refused ones, to keep log entries small.
const WHY_NODES_MAX: usize = 6;
/// Over this fill, thousandths, a node is crowded.
const CROWDED_PERMILLE: u16 = 800;
/// Loads within one step count as equal, so that lesser criteria decide.
const FILL_STEP_PERMILLE: u16 = 50;

/// [`may_run`] in a plan: counts what the plan has promised, and which volumes nodes report as unreachable.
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
    check_accepts(fleet.state, vm, node)?;
    requirements(fleet.state, vm, node, |volume| {
        fleet.volume_down(node.id, volume)
    })
    .try_for_each(|(_, result)| result)?;
    check_rule(
        fleet.forbidding_rule(vm.id, node.id, with_affinity),
        vm,
        node,
    )?;
    check_room(fleet.state, vm, node, || Room {
        memory_mib: fleet.memory_free_mib(node),
        vcpus: fleet.vcpus_free(node),
        huge_pages: fleet.huge_pages_free(node),
    })
}

/// Orders the hosts that can take an item; smaller is better.
pub(crate) fn rank(fleet: &Fleet<'_>, item: &VmDemand<'_>, host: usize) -> impl Ord + use<> {
    let score = Score::of(fleet, item, host);
    let is_unfit = fleet.is_unfit(item, host);
    (
        item.wanted != Some(host) || is_unfit,
        fleet.hosts[host].is_silent,
        is_unfit,
        item.avoided == Some(host),
        score.failed_here,
        fleet.hosts[host].takes_osd_memory(item.memory_mib),
        lacks_cd(fleet, item, score.node),
        fleet.soft_violations(item, host),
        score,
    )
}

fn lacks_cd(fleet: &Fleet<'_>, item: &VmDemand<'_>, node: NodeId) -> bool {
    let names = item.vm.and_then(Vm::pc).map(|pc| &pc.cdroms);
    (names.into_iter().flatten())
        .filter_map(|name| fleet.state.images.get(name))
        .any(|image| fleet.volume_down(node, image.volume))
}

/// A node's rank for a VM; smaller is better. The field order is the policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Score {
    /// A start has failed on this node since the VM last ran.
    pub failed_here: bool,
    /// A rule prefers other nodes.
    pub not_preferred: bool,
    /// Disks have to be copied to it.
    pub copies_disks: bool,
    /// Memory or CPU load would exceed 80 %.
    pub crowded: bool,
    /// The higher of memory load (including the VM) and CPU load, in steps of 5 %.
    pub fill_steps: u16,
    /// Migrations out of it and into it.
    pub migrations: u32,
    /// Memory load, including the VM.
    pub memory_permille: u16,
    pub machines: u32,
    /// Ties go to the older node.
    pub node: NodeId,
}

impl Score {
    fn of(fleet: &Fleet<'_>, item: &VmDemand<'_>, at: usize) -> Score {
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
        if self.fill_steps > self.memory_permille / FILL_STEP_PERMILLE {
            let percent = self.fill_steps * FILL_STEP_PERMILLE / 10;
            words.push_str(&format!(", CPU at least {percent} %"));
        }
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

/// The node chosen for a VM, and all candidates.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Choice {
    pub node: NodeId,
    pub score: Score,
    /// All, best first, then the refused.
    pub considered: Vec<(NodeId, Result<Score, Rejection>)>,
}

/// No node can run the VM.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, thiserror::Error)]
#[error("no node can run {vm}: {}", refusals(.considered, ToString::to_string))]
pub struct PlacementError {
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
    /// Formats the error with names instead of IDs.
    pub fn in_words(&self, state: &ClusterState) -> String {
        format!(
            "no node can run {}: {}",
            state.vm_label(self.vm),
            self.reasons(state)
        )
    }

    /// Formats each node's refusal with names instead of IDs.
    pub fn reasons(&self, state: &ClusterState) -> String {
        refusals(&self.considered, |rejection| rejection.in_words(state))
    }

    /// Records the refusals as the inputs of a decision.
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
    /// Records the candidates as the inputs of a decision.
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
pub(crate) fn explain_choice(
    fleet: &Fleet<'_>,
    item: &VmDemand<'_>,
    node: NodeId,
    rule: &str,
) -> Why {
    let storage = item.storage();
    let best = |vm| best_node_along(fleet, vm, &BTreeSet::new(), storage.as_ref()).ok();
    let why = match item.vm.and_then(best) {
        Some(choice) => Choice { node, ..choice }.why(rule, fleet),
        None => Why::rule(rule).with("chosen", fleet.state.node_label(node)),
    };
    let cut_off: Vec<&str> = (0..fleet.hosts.len())
        .filter(|at| fleet.is_unfit(item, *at))
        .take(WHY_NODES_MAX)
        .map(|at| fleet.hosts[at].node.name.as_str())
        .collect();
    if cut_off.is_empty() {
        why
    } else {
        why.with("unhealthy for this VM", cut_off.join(", "))
    }
}

/// Finds the best node for a VM outside `exclude`.
///
/// For a running VM, skips the owner and requires a destination that can resume its state.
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

/// Like [`best_node_in`], with optional storage migration.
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
    let key = |score: &Score| {
        let at = fleet.position(score.node);
        (at.is_some_and(|at| fleet.is_unfit(&item, at)), *score)
    };
    considered.sort_by(|(_, one), (_, other)| match (one, other) {
        (Ok(one), Ok(other)) => key(one).cmp(&key(other)),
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
