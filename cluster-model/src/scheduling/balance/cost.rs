//! Defines the cost that the balancer minimizes, and what a move must gain at each level.
//!
//! A host's cost is the sum of its squared loads: memory, CPU demand and committed vCPUs, weighted by its capacity. The
//! sum over all hosts is least when their loads are equal. Load above 80 % costs much more, so overload is relieved first.
//!
//! CPU demand is the estimated mean of each VM. A VM without a history counts as its current demand, with no variance.
//!
//! The cost has no term for the pools of huge pages, so the balancer does not even them out.

use super::{Fill, HYSTERESIS_PERMILLE, overload};
use crate::ids::VmId;
use crate::replicated::settings::BalanceLevel;
use crate::scheduling::fleet::{Fleet, Observed, VmDemand};
use crate::scheduling::observed::PRESSURE_PERMILLE;

/// Full load. The fine unit keeps a small VM on a large host visible.
const FULL: i64 = 100_000;
const PERMILLE: i64 = FULL / 1_000;
pub(super) const OVERLOAD_PERMILLE: u16 = 800;
const OVERLOAD_WEIGHT: i64 = 8;
/// The weight of a host of average capacity.
const AVERAGE_WEIGHT: i64 = 256;
/// At level *low*, the expected overload that a move must remove, in millionths of a CPU: a fixed part, and a part for
/// each MiB to copy. A lower price adds moves that follow the errors of the estimates.
const OVERLOAD_PRICE: i64 = 60_000;
const OVERLOAD_PRICE_PER_MIB: i64 = 10;
/// Far above any VM, and low enough that no sum of variances overflows.
const DEVIATION_MILLI_MAX: u32 = 1 << 21;

const MEMORY: usize = 0;
const CPU: usize = 1;
const VARIANCE: usize = 3;
/// Memory in MiB, CPU demand in thousandths of a CPU, vCPUs, and the variance of the CPU demand.
pub(super) type Amounts = [i64; 4];
pub(super) const NOTHING: Amounts = [0; 4];
/// A value for each of memory, CPU and vCPUs.
type Resources = [i64; 3];

/// The conditions for a move at one level.
#[derive(Clone, Copy, Debug)]
pub(super) struct Stage {
    /// The source load above which a move is considered.
    pub(super) threshold_permille: u16,
    /// A move is also considered if the source's load exceeds the destination's by this much.
    gap_permille: u16,
    /// A move must gain as much as one that leaves the source this far above the destination. Prevents oscillation.
    hysteresis_permille: u16,
}

const STAGES: [Stage; 3] = [
    Stage {
        threshold_permille: OVERLOAD_PERMILLE,
        gap_permille: 400,
        hysteresis_permille: HYSTERESIS_PERMILLE,
    },
    Stage {
        threshold_permille: 700,
        gap_permille: 200,
        hysteresis_permille: 30,
    },
    Stage {
        threshold_permille: 600,
        gap_permille: 50,
        hysteresis_permille: 10,
    },
];

impl Stage {
    pub(super) fn of(level: BalanceLevel) -> Stage {
        STAGES[level as usize]
    }

    pub(super) fn up_to(level: BalanceLevel) -> &'static [Stage] {
        &STAGES[..=level as usize]
    }

    /// The expected overload that a move must remove to be worth copying this much memory.
    pub(super) fn overload_price(&self, copied_mib: u64) -> i64 {
        (OVERLOAD_PRICE + OVERLOAD_PRICE_PER_MIB * signed(copied_mib))
            * i64::from(self.hysteresis_permille)
            / i64::from(HYSTERESIS_PERMILLE)
    }
}

fn signed(amount: u64) -> i64 {
    // Far above any host, and low enough that no product overflows.
    amount.min(1 << 40) as i64
}

/// Returns by how much a VM's expected CPU demand exceeds its current one, and its variance.
fn outlook(observed: &Observed, vm: VmId) -> (i64, i64) {
    observed.vm_cpu_estimates.get(&vm).map_or((0, 0), |it| {
        let current = observed.vm_cpu_milli.get(&vm).copied().unwrap_or(0);
        (
            i64::from(it.mean_milli) - i64::from(current),
            i64::from(it.deviation_milli.min(DEVIATION_MILLI_MAX)).pow(2),
        )
    })
}

/// Whether one host's memory is overloaded, and clearly fuller than another's.
fn is_strained(memory_permille: u16, other_permille: u16) -> bool {
    memory_permille > OVERLOAD_PERMILLE.max(other_permille.saturating_add(HYSTERESIS_PERMILLE))
}

/// Returns the load that a unit adds to a host.
pub(super) fn demand(fleet: &Fleet<'_>, unit: &[VmDemand<'_>]) -> Amounts {
    unit.iter()
        .fold(NOTHING, |[memory, cpu, vcpus, sum], item| {
            let (rise, variance) = outlook(fleet.observed, item.id);
            let measured = fleet
                .observed
                .vm_memory_mib
                .get(&item.id)
                .copied()
                .unwrap_or(0);
            [
                memory + signed(item.memory_mib.max(measured.into())),
                cpu + i64::from(item.cpu_milli) + rise,
                vcpus + signed(item.vcpus),
                sum + variance,
            ]
        })
}

/// The loads of all hosts.
pub(super) struct Loads {
    used: Vec<Amounts>,
    capacity: Vec<Resources>,
    weights: Vec<Resources>,
    average: Resources,
}

impl Loads {
    pub(super) fn of(fleet: &Fleet<'_>) -> Loads {
        let (mut used, mut capacity) = (Vec::new(), Vec::new());
        for host in &fleet.hosts {
            let cpu_milli = i64::from(host.node.facts.cpus) * 1_000;
            let is_pressed = host
                .load
                .is_some_and(|load| load.memory_pressure_permille >= PRESSURE_PERMILLE);
            let other_milli = host.load.map_or(0, |load| {
                i64::from(load.other_cpu_permille) * cpu_milli / 1_000
            });
            // A VM counts as its measured memory where that exceeds the estimate.
            let excess = host.owned.iter().filter_map(|vm| {
                let measured = fleet.observed.vm_memory_mib.get(&vm.id)?;
                u64::from(*measured).checked_sub(fleet.state.footprint_mib(vm))
            });
            let memory_mib = host.used.memory_mib
                + excess.sum::<u64>()
                + u64::from(is_pressed) * host.memory_mib / 5;
            let outlooks = host.owned.iter().map(|vm| outlook(fleet.observed, vm.id));
            let (rise, variance) = outlooks.fold((0, 0), |sum, it| (sum.0 + it.0, sum.1 + it.1));
            used.push([
                signed(memory_mib),
                (host.cpu_milli + rise).max(0) + other_milli,
                signed(host.used.vcpus),
                variance,
            ]);
            capacity.push(
                [signed(host.memory_mib), cpu_milli, signed(host.vcpus)]
                    .map(|amount| amount.clamp(1, 1 << 40)),
            );
        }
        let accepting: Vec<&Resources> = capacity
            .iter()
            .zip(&fleet.hosts)
            .filter(|(_, host)| host.accepts)
            .map(|(it, _)| it)
            .collect();
        let average: Resources = std::array::from_fn(|dimension| {
            (accepting.iter().map(|it| it[dimension]).sum::<i64>()
                / signed(accepting.len() as u64).max(1))
            .max(1)
        });
        let weigh = |it: &Resources| {
            std::array::from_fn(|dimension| {
                (it[dimension] * AVERAGE_WEIGHT / average[dimension]).clamp(1, 1 << 14)
            })
        };
        Loads {
            weights: capacity.iter().map(weigh).collect(),
            used,
            capacity,
            average,
        }
    }

    fn load(&self, host: usize, dimension: usize, change: i64) -> i64 {
        ((self.used[host][dimension] + change) * FULL / self.capacity[host][dimension])
            .clamp(0, 16 * FULL)
    }

    pub(super) fn fill(&self, host: usize) -> Fill {
        self.fill_with(host, &NOTHING)
    }

    pub(super) fn fill_with(&self, host: usize, added: &Amounts) -> Fill {
        let permille = |dimension| {
            u16::try_from(self.load(host, dimension, added[dimension]) / PERMILLE)
                .unwrap_or(u16::MAX)
        };
        Fill {
            memory: permille(MEMORY),
            cpu: permille(CPU),
        }
    }

    /// A host's cost with `sign` times the amounts added.
    pub(super) fn cost(&self, host: usize, amounts: &Amounts, sign: i64) -> i64 {
        let cost = |dimension: usize| {
            let load = self.load(host, dimension, sign * amounts[dimension]);
            let overload = if dimension <= CPU {
                (load - i64::from(OVERLOAD_PERMILLE) * PERMILLE).max(0)
            } else {
                0
            };
            self.weights[host][dimension] * (load * load + OVERLOAD_WEIGHT * overload * overload)
        };
        (0..3).map(cost).sum()
    }

    /// A host's expected CPU overload with `sign` times the amounts added, in millionths of a CPU.
    pub(super) fn overload(&self, host: usize, amounts: &Amounts, sign: i64) -> i64 {
        let used = |dimension: usize| self.used[host][dimension] + sign * amounts[dimension];
        overload::expected(used(CPU), used(VARIANCE), self.capacity[host][CPU])
    }

    /// Whether the demand of a host's VMs is known to vary. Otherwise its load says all there is to know.
    pub(super) fn varies(&self, host: usize) -> bool {
        self.used[host][VARIANCE] > 0
    }

    /// Whether a host's expected overload could pay for a move.
    pub(super) fn is_at_risk(&self, stage: &Stage, host: usize) -> bool {
        self.varies(host) && self.overload(host, &NOTHING, 0) > stage.overload_price(0)
    }

    /// Whether a move would overload its destination's memory enough to justify the opposite move.
    pub(super) fn strains_memory(&self, amounts: &Amounts, from: usize, to: usize) -> bool {
        is_strained(self.fill_with(to, amounts).memory, self.fill(from).memory)
    }

    /// Whether a move would add enough expected overload to justify the opposite move. Overloaded memory takes
    /// precedence. Together with [`Loads::strains_memory`], this keeps the two goals from undoing each other's moves.
    pub(super) fn adds_overload(
        &self,
        amounts: &Amounts,
        (from, to): (usize, usize),
        price: i64,
    ) -> bool {
        let change =
            |host, sign| self.overload(host, amounts, sign) - self.overload(host, amounts, 0);
        (self.varies(from) || self.varies(to))
            && !is_strained(self.fill(from).memory, self.fill_with(to, amounts).memory)
            && change(from, -1) + change(to, 1) > price
    }

    /// The gain that a move must exceed. It grows with what the move shifts, and with the memory that it copies.
    pub(super) fn price(&self, stage: &Stage, amounts: &Amounts, copied_mib: u64) -> i64 {
        let memory = (amounts[MEMORY] + signed(copied_mib)) / 2 * FULL / self.average[MEMORY];
        let shifted = memory
            .max(amounts[CPU] * FULL / self.average[CPU])
            .min(16 * FULL);
        2 * AVERAGE_WEIGHT * shifted * i64::from(stage.hysteresis_permille) * PERMILLE
    }

    /// Whether the stage calls for moving these amounts between two hosts.
    pub(super) fn is_called_for(
        &self,
        stage: &Stage,
        amounts: &Amounts,
        (from, source): (usize, Fill),
        destination: Fill,
    ) -> bool {
        let pairs = [
            (MEMORY, source.memory, destination.memory),
            (CPU, source.cpu, destination.cpu),
        ];
        pairs.into_iter().any(|(dimension, here, there)| {
            let matters = amounts[dimension] * 1_000 >= self.capacity[from][dimension];
            matters
                && here > there
                && (here > stage.threshold_permille || here - there > stage.gap_permille)
        })
    }

    pub(super) fn shift(&mut self, amounts: &Amounts, from: usize, to: usize) {
        for (dimension, amount) in amounts.iter().enumerate() {
            self.used[from][dimension] -= amount;
            self.used[to][dimension] += amount;
        }
    }
}
