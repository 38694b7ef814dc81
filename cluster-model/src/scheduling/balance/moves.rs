//! Searches for the balancer's moves.

mod relief;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::cost::{Amounts, Loads, NOTHING, OVERLOAD_PERMILLE, Stage, demand};
use super::{Fill, MOVES_OF_NODE_MAX, Move, UnmovedVm};
use crate::ids::{NodeId, VmId};
use crate::replicated::event::Why;
use crate::replicated::state::{ClusterState, Vm};
use crate::scheduling::fleet::{Count, Fleet, Observed, VmDemand};
use crate::scheduling::moves::{self, Mobility};
use crate::scheduling::placement::best_node_in;
use crate::scheduling::reserve::Reserve;
use crate::scheduling::rules;
use crate::scheduling::search::{self, Budget};

/// The least loaded destinations that are compared for a unit.
const DESTINATIONS_MAX: usize = 24;
/// Once this many pairs of unit and destination have been compared for a move, less loaded sources are skipped.
const PAIRS_MAX: usize = 4_000;
/// The VMs whose staying a plan explains.
const LEFT_ALONE_MAX: usize = 64;

/// The gain of a move, its source, the number of its candidate there, and its destination.
type Proposal = (Reverse<i64>, usize, usize, usize);

/// An affinity group that the balancer may move.
struct Candidate<'s> {
    unit: Vec<VmDemand<'s>>,
    amounts: Amounts,
    copied_mib: u64,
}

pub(super) struct Balancer<'s> {
    /// The cluster once all migrations are done.
    future: Fleet<'s>,
    /// The cluster with each migrating VM on both hosts. The log accepts a migration only if it fits here too.
    present: Fleet<'s>,
    loads: Loads,
    /// Built on first use, because most plans have no move.
    reserve: Option<Reserve<'s>>,
    mobility: Mobility,
    candidates: BTreeMap<usize, Vec<Candidate<'s>>>,
    /// Moves that were tried and refused, by the unit's first VM and the destination.
    refused: BTreeSet<(VmId, usize)>,
    /// VMs with a move that was refused for the sake of failure tolerance.
    protecting: BTreeSet<VmId>,
    moves: Vec<Move>,
    moves_max: usize,
    now_ms: u64,
    pub(super) budget: Budget,
}

impl<'s> Balancer<'s> {
    pub(super) fn new(
        state: &'s ClusterState,
        observed: &'s Observed,
        now_ms: u64,
        moves_max: usize,
    ) -> Balancer<'s> {
        let present = Fleet::new(state, observed, Count::Open);
        let mut future = present.clone();
        future.finish_moves();
        future.reserve_osd_memory();
        future
            .hosts
            .iter_mut()
            .for_each(|host| host.accepts &= !host.is_silent);
        Balancer {
            loads: Loads::of(&future),
            future,
            present,
            reserve: None,
            mobility: Mobility::new(state, observed),
            candidates: BTreeMap::new(),
            refused: BTreeSet::new(),
            protecting: BTreeSet::new(),
            moves: Vec::new(),
            moves_max,
            now_ms,
            budget: Budget::of_searches(4),
        }
    }

    /// Plans the moves.
    pub(super) fn run(&mut self) {
        const RELIEF: &str = "balance: its node is more likely to run out of CPU than the destination, and the benefit outweighs the cost of the migration";
        const LEVELING: &str = "balance: its node is busier than the destination, and the benefit outweighs the cost of the migration";
        self.satisfy_soft_rules();
        for stage in Stage::up_to(self.future.state.settings.balance_level) {
            self.improve(RELIEF, |it, exhausted| it.reliefs(stage, exhausted));
            self.improve(LEVELING, |it, exhausted| it.options(stage, exhausted));
        }
    }

    fn hosts(&self) -> Vec<usize> {
        (0..self.future.hosts.len())
            .filter(|at| self.future.hosts[*at].accepts)
            .collect()
    }

    pub(super) fn fills(&self) -> BTreeMap<NodeId, Fill> {
        self.hosts()
            .into_iter()
            .map(|at| (self.future.node_id(at), self.loads.fill(at)))
            .collect()
    }

    pub(super) fn into_moves(self) -> Vec<Move> {
        self.moves
    }

    fn is_done(&self) -> bool {
        self.moves.len() >= self.moves_max
            || self.budget.is_spent()
            || self.reserve.as_ref().is_some_and(Reserve::is_exhausted)
    }

    fn cooldown(&self, vm: &Vm) -> Option<String> {
        let cooldown_s = self.future.state.settings.balance_cooldown_s;
        let rested_s = self.now_ms.saturating_sub(vm.moved_at_ms) / 1_000;
        (vm.moved_at_ms > 0 && rested_s < cooldown_s.into())
            .then(|| format!("it was moved {rested_s} s ago, and the cooldown is {cooldown_s} s"))
    }

    fn load_candidates(&mut self, host: usize) {
        if self.candidates.contains_key(&host) {
            return;
        }
        let mut units = moves::units_on(&self.future, host);
        units.retain(|unit| {
            let mut vms = unit.iter().filter_map(|item| item.vm);
            self.mobility.may_move(&self.present, unit) && vms.all(|vm| self.cooldown(vm).is_none())
        });
        let candidates = units.into_iter().map(|unit| Candidate {
            amounts: demand(&self.future, &unit),
            copied_mib: unit
                .iter()
                .filter_map(|item| item.vm)
                .map(|vm| self.future.observed.used_mib(vm))
                .sum(),
            unit,
        });
        let candidates = candidates.collect();
        self.candidates.insert(host, candidates);
    }

    /// Moves units to hosts where they violate fewer soft rules, unless that would overload the host.
    fn satisfy_soft_rules(&mut self) {
        let violations = rules::violations(self.future.state);
        for violation in violations.iter().filter(|violation| violation.soft) {
            for (vm, node) in &violation.vms {
                let Some(from) = self
                    .future
                    .position(*node)
                    .filter(|at| self.future.hosts[*at].accepts && !self.is_done())
                else {
                    continue;
                };
                self.load_candidates(from);
                let has_vm =
                    |candidate: &Candidate<'_>| candidate.unit.iter().any(|item| item.id == *vm);
                let Some(number) = self.candidates[&from].iter().position(has_vm) else {
                    continue;
                };
                let Candidate { unit, amounts, .. } = &self.candidates[&from][number];
                self.future.detach(unit);
                let mut hosts = search::ranked_hosts(&self.future, unit);
                self.future.attach(unit);
                self.budget.spend(self.future.hosts.len());
                hosts.retain(|to| {
                    self.soft_violations(unit, *to) < self.soft_violations(unit, from)
                        && self.loads.fill_with(*to, amounts).worst()
                            <= OVERLOAD_PERMILLE.max(self.loads.fill(*to).worst())
                });
                let rule = format!(
                    "balance: the move satisfies the soft rule `{}`",
                    violation.rule
                );
                hosts
                    .into_iter()
                    .any(|to| self.try_move(from, number, to, &rule));
            }
        }
    }

    fn soft_violations(&self, unit: &[VmDemand<'_>], host: usize) -> usize {
        unit.iter()
            .map(|item| self.future.soft_violations(item, host))
            .sum()
    }

    /// Makes the best move again and again, until `search` finds none that is worth its price.
    fn improve(
        &mut self,
        rule: &str,
        search: impl Fn(&mut Self, &mut BTreeSet<usize>) -> Vec<Proposal>,
    ) {
        // Hosts without a move are not examined again until no other host has one either.
        let (mut exhausted, mut is_stale) = (BTreeSet::new(), false);
        while !self.is_done() {
            let options = search(self, &mut exhausted);
            if options.is_empty() && !is_stale {
                return;
            }
            if options.is_empty() {
                (exhausted, is_stale) = (BTreeSet::new(), false);
            }
            for (_, from, number, to) in options {
                if self.is_done() || self.try_move(from, number, to, rule) {
                    is_stale = true;
                    break;
                }
            }
        }
    }

    fn has_moved_enough(&self, host: usize) -> bool {
        let node = self.future.node_id(host);
        let moves = self.moves.iter().filter(|planned| planned.from == node);
        moves.count() >= MOVES_OF_NODE_MAX
    }

    /// A quick check of a destination for a unit's first VM.
    fn may_receive(&self, first: &VmDemand<'_>, to: usize) -> bool {
        self.present.hosts[to].has_room(first.memory_mib, first.vcpus)
            && self.future.allows(first, to)
            && !self.refused.contains(&(first.id, to))
    }

    /// The worthwhile moves off the busiest hosts, best first.
    fn options(&mut self, stage: &Stage, exhausted: &mut BTreeSet<usize>) -> Vec<Proposal> {
        let mut hosts: Vec<(usize, Fill, i64)> = (self.hosts().into_iter())
            .map(|at| (at, self.loads.fill(at), self.loads.cost(at, &NOTHING, 0)))
            .collect();
        hosts
            .sort_by_key(|(_, fill, _)| u32::from(fill.memory).pow(2) + u32::from(fill.cpu).pow(2));
        let least = hosts.iter().fold(
            Fill {
                memory: u16::MAX,
                cpu: u16::MAX,
            },
            |least, (_, fill, _)| Fill {
                memory: least.memory.min(fill.memory),
                cpu: least.cpu.min(fill.cpu),
            },
        );
        self.budget.spend(hosts.len());
        let (mut options, mut pairs) = (Vec::new(), 0);
        for &(from, source, source_cost) in hosts.iter().rev() {
            if pairs >= PAIRS_MAX && !options.is_empty() || self.budget.is_spent() {
                break;
            }
            if exhausted.contains(&from)
                || !self.loads.is_called_for(
                    stage,
                    &[i64::from(i32::MAX); 4],
                    (from, source),
                    least,
                )
                || self.has_moved_enough(from)
            {
                continue;
            }
            self.load_candidates(from);
            let before = (options.len(), pairs);
            for (number, candidate) in self.candidates[&from].iter().enumerate() {
                let (first, amounts) = (&candidate.unit[0], &candidate.amounts);
                let relief = source_cost - self.loads.cost(from, amounts, -1);
                let price = self.loads.price(stage, amounts, candidate.copied_mib);
                let tolerated = stage.overload_price(candidate.copied_mib);
                let destinations = hosts.iter().filter(|(to, fill, _)| {
                    self.loads
                        .is_called_for(stage, amounts, (from, source), *fill)
                        && self.may_receive(first, *to)
                });
                for &(to, _, cost) in destinations.take(DESTINATIONS_MAX) {
                    pairs += 1;
                    let gain = relief - (self.loads.cost(to, amounts, 1) - cost) - price;
                    // A gain in the other dimensions does not justify passing an overload on.
                    let after = || self.loads.fill_with(to, amounts).worst();
                    if gain > 0
                        && (after() < source.worst() || after() <= OVERLOAD_PERMILLE)
                        && !self.loads.adds_overload(amounts, (from, to), tolerated)
                    {
                        options.push((Reverse(gain), from, number, to));
                    }
                }
            }
            self.budget
                .spend(pairs - before.1 + self.candidates[&from].len());
            // A small cluster is examined in full for each move.
            if options.len() == before.0 && hosts.len() > DESTINATIONS_MAX {
                exhausted.insert(from);
            }
        }
        options.sort_unstable();
        options
    }

    /// Makes a move unless a requirement, a rule, an uplink or the failure tolerance forbids it.
    fn try_move(&mut self, from: usize, number: usize, to: usize, rule: &str) -> bool {
        let Candidate { unit, amounts, .. } = &self.candidates[&from][number];
        let (unit, amounts) = (unit.clone(), *amounts);
        self.refused.insert((unit[0].id, to));
        let adds_violations = self.soft_violations(&unit, to) > self.soft_violations(&unit, from);
        if adds_violations
            || self.present.disconnects(&unit, to)
            || !fits(&mut self.present, &unit, to)
            || !fits(&mut self.future, &unit, to)
        {
            return false;
        }
        let future = &mut self.future;
        let reserve = self
            .reserve
            .get_or_insert_with(|| Reserve::new(future, &[]));
        unit.iter().for_each(|item| future.relocate(item, from, to));
        if reserve.admit(future, &unit, to).is_err() {
            unit.iter().for_each(|item| future.relocate(item, to, from));
            self.protecting.extend(unit.iter().map(|item| item.id));
            return false;
        }
        let busier = |loads: &Loads| loads.fill(from).worst().max(loads.fill(to).worst());
        let (source_before, busier_before) = (self.loads.fill(from), busier(&self.loads));
        let overload = |loads: &Loads| {
            (loads.overload(from, &NOTHING, 0) + loads.overload(to, &NOTHING, 0)) / 1_000
        };
        let overload_before =
            Some(overload(&self.loads)).filter(|it| *it > 0 && self.loads.varies(from));
        self.loads.shift(&amounts, from, to);
        let percent =
            |fill: Fill| format!("memory {} %, CPU {} %", fill.memory / 10, fill.cpu / 10);
        let (source, destination) = (self.future.node_id(from), self.future.node_id(to));
        for vm in unit.iter().filter_map(|item| item.vm) {
            let cost_mib = self.future.observed.used_mib(vm);
            self.present.promise_move(vm, source, destination);
            let mut why = Why::rule(rule)
                .with("chosen", self.future.state.node_label(destination))
                .with("source before", percent(source_before))
                .with("source after", percent(self.loads.fill(from)))
                .with("destination after", percent(self.loads.fill(to)))
                .with("memory to copy, MiB", cost_mib);
            if let Some(before) = overload_before {
                let change = format!("from {before} to {}", overload(&self.loads));
                why = why.with("expected overload, thousandths of a CPU", change);
            }
            self.moves.push(Move {
                vm: vm.id,
                from: source,
                to: destination,
                gain_permille: busier_before.saturating_sub(busier(&self.loads)),
                cost_mib,
                why,
            });
        }
        self.candidates.entry(from).or_default().remove(number);
        true
    }

    /// Explains why the VMs of the hosts that remain above the threshold stay.
    pub(super) fn left_alone(&self, threshold_permille: u16) -> Vec<UnmovedVm> {
        let mut hosts = self.hosts();
        hosts.retain(|at| self.loads.fill(*at).worst() > threshold_permille);
        hosts.sort_by_key(|at| Reverse(self.loads.fill(*at).worst()));
        let vms = hosts
            .iter()
            .flat_map(|at| self.future.hosts[*at].owned.iter().map(|vm| (*at, *vm)));
        let vms = vms
            .filter(|(_, vm)| !self.present.is_moving(vm.id))
            .take(LEFT_ALONE_MAX);
        vms.map(|(at, vm)| UnmovedVm {
            vm: vm.id,
            node: self.future.node_id(at),
            reason: self.reason_to_stay(vm),
        })
        .collect()
    }

    fn reason_to_stay(&self, vm: &'s Vm) -> String {
        if let Some(reason) = self
            .mobility
            .obstacle(&self.present, vm)
            .map(String::from)
            .or(self.cooldown(vm))
        {
            return reason;
        }
        if self.protecting.contains(&vm.id) {
            return "moving it would leave too little capacity for failover".into();
        }
        let unit = moves::unit_of(&self.present, vm);
        match best_node_in(&self.present, vm, &BTreeSet::new()) {
            _ if self.is_done() => "the plan has reached its limit; the next one continues".into(),
            _ if unit.len() > 1 => {
                "no migration of its whole affinity group would lower the load enough".into()
            }
            Err(error) => error.in_words(self.present.state),
            Ok(_) => "no migration would lower the load enough to be worth its cost".into(),
        }
    }
}

fn fits(fleet: &mut Fleet<'_>, unit: &[VmDemand<'_>], to: usize) -> bool {
    fleet.detach(unit);
    let fits = fleet.add_all_if(unit, to, Fleet::fits);
    if fits {
        fleet.remove_all(unit, to);
    }
    fleet.attach(unit);
    fits
}
