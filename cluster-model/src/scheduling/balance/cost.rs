//! Defines the cost that the balancer minimizes, and what a move must gain at each level.
//!
//! A host's cost is the sum of its squared loads: memory, CPU demand and committed vCPUs, weighted by its capacity. The
//! sum over all hosts is least when their loads are equal. Load above 80 % costs much more, so overload is relieved first.

use super::{Fill, HYSTERESIS_PERMILLE};
use crate::replicated::settings::BalanceLevel;
use crate::scheduling::fleet::{Fleet, VmDemand};

/// Full load. The fine unit keeps a small VM on a large host visible.
const FULL: i64 = 100_000;
const PERMILLE: i64 = FULL / 1_000;
pub(super) const OVERLOAD_PERMILLE: u16 = 800;
const OVERLOAD_WEIGHT: i64 = 8;
/// The weight of a host of average capacity.
const AVERAGE_WEIGHT: i64 = 256;
/// A host whose tasks wait for memory this often counts a fifth of its memory as additional load.
const PRESSURE_PERMILLE: u16 = 100;

const MEMORY: usize = 0;
const CPU: usize = 1;
/// Memory in MiB, CPU demand in thousandths of a CPU, and vCPUs.
pub(super) type Amounts = [i64; 3];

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
}

fn signed(amount: u64) -> i64 {
    // Far above any host, and low enough that no product overflows.
    amount.min(1 << 40) as i64
}

/// Returns the load that a unit adds to a host.
pub(super) fn demand(fleet: &Fleet<'_>, unit: &[VmDemand<'_>]) -> Amounts {
    unit.iter().fold([0; 3], |[memory, cpu, vcpus], item| {
        let measured = fleet
            .observed
            .vm_memory_mib
            .get(&item.id)
            .copied()
            .unwrap_or(0);
        [
            memory + signed(item.memory_mib.max(measured.into())),
            cpu + i64::from(item.cpu_milli),
            vcpus + signed(item.vcpus),
        ]
    })
}

/// The loads of all hosts.
pub(super) struct Loads {
    used: Vec<Amounts>,
    capacity: Vec<Amounts>,
    weights: Vec<Amounts>,
    average: Amounts,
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
            used.push([
                signed(memory_mib),
                host.cpu_milli.max(0) + other_milli,
                signed(host.used.vcpus),
            ]);
            capacity.push(
                [signed(host.memory_mib), cpu_milli, signed(host.vcpus)]
                    .map(|amount| amount.clamp(1, 1 << 40)),
            );
        }
        let accepting: Vec<&Amounts> = capacity
            .iter()
            .zip(&fleet.hosts)
            .filter(|(_, host)| host.accepts)
            .map(|(it, _)| it)
            .collect();
        let average: Amounts = std::array::from_fn(|dimension| {
            (accepting.iter().map(|it| it[dimension]).sum::<i64>()
                / signed(accepting.len() as u64).max(1))
            .max(1)
        });
        let weigh = |it: &Amounts| {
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
        self.fill_with(host, &[0; 3])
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
