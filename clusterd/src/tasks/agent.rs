//! The node agent, which continuously reconciles this host with the replicated state.
//!
//! ```text
//!  applied state ─┐                      ┌─► flow of vm-1 (start, thaw, claim, permit, …)
//!  monitors      ─┼─► decide ─► acts ────┼─► flow of vm-2
//!  lease, tick   ─┘   (pure)             └─► …
//!        ▲                                     │ ends when the state and monitors show its effects
//!        └─────────────────────────────────────┘
//! ```
//! One task owns the [`Memory`] and starts flows. A flow is bounded, works on one VM and returns an [`Ended`].
//! `cluster_model::node::flow` chooses its steps, both here and in the simulation, and `executor.rs` performs them. After a
//! failed flow, the agent logs the error, pauses and decides again. Safety does not depend on this module: the memory
//! is empty after a restart, and `decide` expects that.

mod detour;
mod devices;
mod disk_owner;
mod executor;
mod fill;
mod handover;
mod imports;
mod limits;
mod missing_files;
pub mod permit;
mod readiness_timer;
mod report;
mod space;
mod step_error;
pub mod summary;
mod test_guest;
mod view;

pub use summary::put_together;
pub(crate) use summary::used_transport;

use std::sync::Arc;
use std::time::Duration;

use cluster_model::ClusterState;
use cluster_model::node::agent::{Ended, Memory, Work};
use cluster_model::node::flow::Flow;
use cluster_model::safeguards::Safeguards;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use crate::base::identity::Identity;
use crate::base::log::Log;
use crate::member;
use crate::resources::host::Host;
use crate::resources::host::monitors::Table;
use crate::resources::host::san::San;
use crate::resources::net::Dialer;
use crate::resources::node_lease::Lease;

/// The longest interval between passes.
const TICK: Duration = Duration::from_millis(500);
/// The capacity of the queue of finished flows.
const ENDED_MAX: usize = 1_024;

/// The resources that the agent uses. Clones share them.
#[derive(Clone, Debug)]
pub struct AgentContext {
    pub me: Identity,
    pub log: Log,
    pub host: Host,
    pub lease: Lease,
    pub dialer: Dialer,
    pub measured: member::Measurements,
}

/// Runs the agent until its task is dropped.
pub(crate) async fn run(context: AgentContext, san: San) {
    let (ended_tx, mut ended) = mpsc::channel(ENDED_MAX);
    let mut agent = Agent {
        context: context.clone(),
        san,
        memory: Memory::default(),
        limits: limits::Limits::default(),
        tasks: JoinSet::new(),
        ended: ended_tx,
    };
    let moves = space::watch_moves(context.clone());
    agent.tasks.spawn(moves);
    let mut state = context.log.raft.state();
    let mut table = context.host.monitors.table();
    let mut lease = context.lease.watch();
    let mut session = context.lease.watch_session();
    let mut tick = tokio::time::interval(TICK);
    tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        // Read the table first, so that the state is at least as new as every monitor's status.
        let monitors = table.borrow_and_update().clone();
        let now = state.borrow_and_update().clone();
        session.mark_unchanged();
        lease.mark_unchanged();
        agent.look(&now, &monitors);
        // Their writers would have to copy them.
        drop((now, monitors));
        tokio::select! {
            changed = state.changed() => if changed.is_err() {
                // Without the log, no decision is safe.
                tracing::error!("the Raft log has stopped; stopping the node agent");
                return std::future::pending().await;
            },
            _ = table.changed() => {}
            _ = lease.changed() => {}
            _ = session.changed() => {}
            Some(flow) = ended.recv() => agent.memory.take_in(flow),
            Some(_) = agent.tasks.join_next() => {}
            _ = tick.tick() => {}
        }
        // Collect all finished flows before the next pass.
        while let Ok(flow) = ended.try_recv() {
            agent.memory.take_in(flow);
        }
    }
}

struct Agent {
    context: AgentContext,
    san: San,
    memory: Memory,
    limits: limits::Limits,
    tasks: JoinSet<()>,
    ended: mpsc::Sender<Ended>,
}

impl Agent {
    fn look(&mut self, state: &Arc<ClusterState>, monitors: &Table) {
        let sight = view::sight(&self.context, state, monitors);
        for work in self.memory.look_at_changes(state, sight) {
            self.begin(work, state);
        }
        let me = self.context.me.node;
        self.limits.look(me, state, monitors, &mut self.tasks);
    }

    fn begin(&mut self, work: Work, state: &Arc<ClusterState>) {
        let flow = Flow::new(self.context.me.node, work, state.clone(), Safeguards::ALL);
        let (context, ended) = (self.context.clone(), self.ended.clone());
        let san = self.san.clone();
        self.tasks.spawn(async move {
            // The agent is gone only when the daemon stops.
            let _ = ended.send(executor::run(context, san, flow).await).await;
        });
    }
}
