//! Plans migrations that satisfy soft rules and balance the load, and explains why other VMs stay.
//!
//! The balancer repeatedly takes the move that lowers the expected CPU [overload](overload) the most, and then the move
//! that lowers the [cost](cost) of uneven loads the most. It never adds the violation of a rule, and never gives up a
//! failure that the cluster tolerated. The levels are stages of one plan, so a higher level makes all moves of a lower
//! one and then continues.

mod cost;
mod moves;
mod overload;
#[cfg(test)]
mod tests;
mod trigger;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use self::cost::Stage;
use self::moves::Balancer;
pub use self::trigger::Trigger;
use crate::ids::{NodeId, VmId};
use crate::replicated::command::Command;
use crate::replicated::event::Why;
use crate::replicated::state::{ClusterState, MigrationCause, MigrationOptions};
use crate::scheduling::fleet::Observed;

/// The moves in one plan. The next plan sees their effect.
pub const MOVES_MAX: usize = 256;
/// The moves off one node in one plan.
pub const MOVES_OF_NODE_MAX: usize = 16;
/// At level *low*, a move must leave its source this much busier than its destination, in thousandths.
pub const HYSTERESIS_PERMILLE: u16 = 50;

/// A node's utilization, in thousandths.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fill {
    /// Allocated memory.
    pub memory: u16,
    /// The expected processor load.
    pub cpu: u16,
}

impl Fill {
    /// The fuller of the two.
    pub fn worst(self) -> u16 {
        self.memory.max(self.cpu)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Move {
    pub vm: VmId,
    pub from: NodeId,
    pub to: NodeId,
    /// The load reduction on the busier node.
    pub gain_permille: u16,
    /// The memory to copy.
    pub cost_mib: u64,
    pub why: Why,
}

impl Move {
    /// The command that queues it.
    pub fn command(&self) -> Command {
        Command::QueueMigration {
            vm: self.vm,
            to: self.to,
            options: MigrationOptions::default(),
            cause: MigrationCause::Balance,
            why: self.why.clone(),
        }
    }
}

/// A VM that stays on an overloaded node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnmovedVm {
    pub vm: VmId,
    pub node: NodeId,
    pub reason: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BalancePlan {
    /// The current load of each node that accepts VMs.
    pub nodes: BTreeMap<NodeId, Fill>,
    /// The load above which a node is overloaded.
    pub threshold_permille: u16,
    /// The migrations, in planning order.
    pub moves: Vec<Move>,
    /// The VMs that stay on overloaded nodes.
    pub left_alone: Vec<UnmovedVm>,
    /// The same nodes after the moves.
    #[serde(default)]
    pub after: BTreeMap<NodeId, Fill>,
}

/// The plan at this moment; `now_ms` is the wall clock.
pub fn plan(state: &ClusterState, observed: &Observed, now_ms: u64) -> BalancePlan {
    plan_at_most(state, observed, now_ms, MOVES_MAX)
}

/// [`plan`] with a lower limit on the number of moves.
pub fn plan_at_most(
    state: &ClusterState,
    observed: &Observed,
    now_ms: u64,
    moves_max: usize,
) -> BalancePlan {
    let mut balancer = Balancer::new(state, observed, now_ms, moves_max.min(MOVES_MAX));
    let nodes = balancer.fills();
    balancer.run();
    let threshold_permille = Stage::of(state.settings.balance_level).threshold_permille;
    BalancePlan {
        nodes,
        threshold_permille,
        left_alone: balancer.left_alone(threshold_permille),
        after: balancer.fills(),
        moves: balancer.into_moves(),
    }
}
