//! Decides when the balancer runs on its own.

use std::collections::BTreeMap;

use super::cost::{Loads, Stage};
use crate::ids::{LogIndex, NodeId};
use crate::replicated::state::{ClusterState, Liveness, MigrationCause};
use crate::scheduling::fleet::{Count, Fleet, Observed};

/// A leader's memory of how long each reason to balance has lasted.
#[derive(Clone, Debug, Default)]
pub struct Trigger {
    first_look_ms: Option<u64>,
    /// The period of the wall clock in which the balancer last ran. Unlike a timer, it survives a change of leader.
    period: Option<u64>,
    /// For each node that accepts VMs: the entry by which it came up, and since when it waits for its first balancing.
    nodes: BTreeMap<NodeId, (LogIndex, Option<u64>)>,
    overloaded_since_ms: BTreeMap<NodeId, u64>,
}

impl Trigger {
    /// Whether to balance now: periodically, and once a new node or an overload has lasted for the hold time.
    ///
    /// A new leader takes all nodes for new, so it misses nothing that its predecessor was waiting for.
    pub fn is_due(&mut self, state: &ClusterState, observed: &Observed, steady_ms: u64) -> bool {
        let settings = &state.settings;
        if !settings.balance_auto {
            *self = Trigger::default();
            return false;
        }
        // The load of a test VM is temporary, and must not make other VMs migrate.
        if state.test_vms().next().is_some() {
            return false;
        }
        let fleet = Fleet::new(state, observed, Count::Active);
        let (loads, stage) = (Loads::of(&fleet), Stage::of(settings.balance_level));
        let (nodes, overloaded) = (
            std::mem::take(&mut self.nodes),
            std::mem::take(&mut self.overloaded_since_ms),
        );
        for (at, host) in fleet
            .hosts
            .iter()
            .enumerate()
            .filter(|(_, host)| host.accepts)
        {
            let (node, up_since) = (host.node.id, host.node.up_since);
            let known = nodes.get(&node).filter(|(since, _)| *since == up_since);
            self.nodes
                .insert(node, known.copied().unwrap_or((up_since, Some(steady_ms))));
            if loads.fill(at).worst() > stage.threshold_permille || loads.is_at_risk(&stage, at) {
                self.overloaded_since_ms
                    .insert(node, overloaded.get(&node).copied().unwrap_or(steady_ms));
            }
        }
        let has_lasted = |since_ms: u64, seconds: u32| {
            steady_ms.saturating_sub(since_ms) >= u64::from(seconds) * 1_000
        };
        let is_held = |since_ms: &u64| has_lasted(*since_ms, settings.balance_hold_s);
        let period = observed.at_ms / (u64::from(settings.balance_interval_s.max(1)) * 1_000);
        let first_look_ms = *self.first_look_ms.get_or_insert(steady_ms);
        let is_periodic = *self.period.get_or_insert(period) != period
            && has_lasted(
                first_look_ms,
                settings.balance_hold_s.min(settings.balance_interval_s),
            );
        let is_due = is_periodic
            || self.overloaded_since_ms.values().any(is_held)
            || self
                .nodes
                .values()
                .any(|(_, new)| new.as_ref().is_some_and(is_held));
        if !is_due || is_busy(state) {
            return false;
        }
        self.period = Some(period);
        self.overloaded_since_ms
            .values_mut()
            .filter(|since_ms| is_held(since_ms))
            .for_each(|since_ms| *since_ms = steady_ms);
        self.nodes
            .values_mut()
            .for_each(|(_, new)| *new = new.filter(|since_ms| !is_held(since_ms)));
        true
    }
}

/// Whether maintenance, a failover or the previous plan is still changing the loads.
fn is_busy(state: &ClusterState) -> bool {
    state.scheduling.disarmed.is_some()
        || state.failbacks.keys().any(|node| {
            state
                .node(*node)
                .is_ok_and(|node| node.liveness == Liveness::Up)
        })
        || state.drains.values().any(|drain| drain.ended_at_ms == 0)
        || state
            .scheduling
            .failovers
            .iter()
            .any(|report| !report.closed)
        || state
            .migrations
            .values()
            .any(|known| known.is_open() && known.cause != MigrationCause::Asked)
}
