//! Delays starts that have a place: for the start order, and to limit how many VMs boot on a node at once.
//!
//! A failover does not wait for slots here, because each batch would then wait for its own settle time. The node claims
//! all disks at once, and queues only the monitors.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use crate::feature_levels::{SCHEDULER, START_QUEUES};
use crate::ids::{Name, NodeId};
use crate::replicated::state::{
    BootTimes, ClusterState, DEFAULT_PRIORITY, OwnershipCause, Readiness, Teams, Vm,
};
use crate::scheduling::fleet::Observed;

/// A start gives up its slot after this long, so that one that waits for storage or a fence does not block the others.
const SLOT_MS_MAX: u64 = 10_000;

pub(super) struct Pacing<'s> {
    /// For the VMs of each set of teams, the first in the start order that is not ready yet.
    first: BTreeMap<BTreeSet<&'s Name>, &'s Vm>,
    teams: Teams<'s>,
    /// The tags of the VMs that hold a slot.
    active: Vec<&'s BTreeSet<Name>>,
    starting: BTreeMap<NodeId, u32>,
    starts_max: u32,
    has_start_queues: bool,
    observed: &'s Observed,
}

impl<'s> Pacing<'s> {
    /// `planned` are the waiting VMs that have a place. The others hold nothing up.
    pub(super) fn new(
        state: &'s ClusterState,
        observed: &'s Observed,
        planned: impl Iterator<Item = &'s Vm>,
    ) -> Pacing<'s> {
        let boots = state.scheduling.boots.iter();
        let boots: Vec<(&Vm, &BootTimes)> = boots
            .filter_map(|(vm, times)| Some((state.vms.get(vm)?, times)))
            .collect();
        let (mut starting, mut active) = (BTreeMap::new(), Vec::new());
        for &(vm, times) in &boots {
            if let Some(node) = vm.ownership.owner
                && times.running_at_ms.is_none()
                && observed.elapsed_ms(times.placed_at_ms) < SLOT_MS_MAX
            {
                *starting.entry(node).or_default() += 1;
                active.push(&vm.spec.tags);
            }
        }
        // A monitor that is still starting keeps its slot, however long it takes.
        for (node, load) in &observed.nodes {
            let count = starting.entry(*node).or_default();
            *count = load.processes.starting.max(*count);
        }
        let unready = boots
            .iter()
            .filter(|(vm, times)| !is_ready(vm, times, observed))
            .map(|(vm, _)| *vm);
        // A volume that cannot be listed must not delay the VMs on other volumes for ever.
        let is_late = |vm: &Vm| {
            let timeout_ms = u64::from(vm.spec.scheduling.ready_timeout_s) * 1_000;
            (vm.stale.as_ref()).is_some_and(|it| observed.elapsed_ms(it.at_ms) >= timeout_ms)
        };
        let ordered = unready
            .chain(planned.filter(|vm| !is_late(vm)))
            .filter(|vm| order(vm) > 0);
        let teams = Teams::new(state);
        let mut first: BTreeMap<_, &Vm> = BTreeMap::new();
        for vm in ordered {
            let known = first.entry(teams.of(&vm.spec.tags)).or_insert(vm);
            if (order(vm), vm.id) < (order(known), known.id) {
                *known = vm;
            }
        }
        Pacing {
            first,
            teams,
            active,
            observed,
            starting,
            has_start_queues: state.level >= START_QUEUES,
            starts_max: if state.level >= SCHEDULER {
                state.settings.starts_max
            } else {
                0
            },
        }
    }

    /// Orders the waiting VMs for the slots. Teams choose their own priorities up to the default, so there they take turns.
    pub(super) fn queue(&self, waiting: &[&'s Vm]) -> Vec<&'s Vm> {
        let waiting = waiting.iter().map(|&vm| (&vm.spec.tags, vm));
        let mut queue = self.teams.take_turns(self.active.iter().copied(), waiting);
        queue.sort_by_key(|vm| Reverse(vm.spec.priority.max(DEFAULT_PRIORITY)));
        queue
    }

    /// A VM that has to be ready before this one starts. Every team that can change that VM can also change this one.
    pub(super) fn predecessor(&self, vm: &Vm) -> Option<&'s Vm> {
        let own = self.teams.of(&vm.spec.tags);
        let earlier = self
            .first
            .iter()
            .filter(|(teams, first)| order(first) < order(vm) && teams.is_subset(&own));
        earlier.map(|(_, first)| *first).next()
    }

    pub(super) fn take_slot(&mut self, vm: &Vm, node: NodeId) -> bool {
        let starting = self.starting.entry(node).or_default();
        let is_failing =
            (self.observed.nodes.get(&node)).is_some_and(|it| !it.processes.unstarted.is_empty());
        let slots = if is_failing { 1 } else { self.starts_max };
        let is_failover = matches!(
            vm.ownership.cause,
            OwnershipCause::NodeLost | OwnershipCause::NodeRebooted
        );
        // No slot becomes free until the node's queue is empty, so an important VM joins that queue.
        let overtakes = *starting > slots && vm.spec.priority > DEFAULT_PRIORITY;
        let is_queued_by_node = (is_failover || overtakes) && self.has_start_queues && !is_failing;
        let is_free = is_queued_by_node || slots == 0 || *starting < slots;
        *starting += u32::from(is_free);
        is_free
    }
}

fn order(vm: &Vm) -> u16 {
    vm.spec.scheduling.start_order
}

fn is_ready(vm: &Vm, times: &BootTimes, observed: &Observed) -> bool {
    let policy = vm.spec.scheduling;
    let has_passed =
        |since_ms, seconds: u32| observed.elapsed_ms(since_ms) >= u64::from(seconds) * 1_000;
    let answers = policy.ready == Readiness::Running || observed.agents.contains(&vm.id);
    // The time in a node's start queue does not count, or a large failover would lose its start order.
    if let Some(since_ms) = times.running_at_ms {
        return has_passed(since_ms, policy.ready_timeout_s)
            || (answers && has_passed(since_ms, policy.ready_delay_s));
    }
    let load = vm.ownership.owner.and_then(|it| observed.nodes.get(&it));
    let may_be_queued = load.is_some_and(|it| it.processes.starting > 0 && !it.has_fault());
    !may_be_queued && has_passed(times.placed_at_ms, policy.ready_timeout_s)
}
