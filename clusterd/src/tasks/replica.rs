//! Sends, receives and records the replicas that this node works on; [`cluster_model::replica`] makes the decisions.

mod blocks;
mod checksums;
mod claim;
mod contacts;
mod differences;
mod error;
mod pass;
mod receiver;
pub(crate) mod role_file;
mod verifier;
mod worker;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cluster_model::VmId;
use cluster_model::replica::{ReplicaCommand, ReplicaStep, sender};
use tokio_util::task::AbortOnDropHandle;

use self::error::ReplicaError;
pub(crate) use self::receiver::Receiver;
use crate::member::{Member, NodeHandle};

/// Time alone makes a pass due.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Entries that arrive within this time are handled together.
const BATCH_TIME: Duration = Duration::from_millis(10);

/// Runs for the daemon's lifetime.
pub(crate) async fn run(node: NodeHandle) {
    let member = loop {
        match node.member() {
            Some(member) => break member,
            None => tokio::time::sleep(POLL_INTERVAL).await,
        }
    };
    tokio::join!(contacts::run(member.clone()), start_workers(member));
}

async fn start_workers(member: Arc<Member>) {
    let (mut states, slots) = (member.log.raft.state(), Arc::new(pass::Slots::default()));
    let mut workers: BTreeMap<VmId, AbortOnDropHandle<()>> = BTreeMap::new();
    loop {
        let (state, now_ms) = (
            states.borrow_and_update().clone(),
            member.host.clock.wall_ms(),
        );
        let is_mine = |vm: &_| state.replica_node(vm) == Some(member.me.node);
        workers
            .retain(|vm, worker| !worker.is_finished() && state.vms.get(vm).is_some_and(is_mine));
        for (vm, _) in state.replicated().filter(|(vm, _)| is_mine(vm)) {
            if !workers.contains_key(&vm.id) && sender::duty(&state, vm, now_ms).is_some() {
                let work = worker::run(member.clone(), vm.id, slots.clone());
                workers.insert(vm.id, AbortOnDropHandle::new(host_util::spawn(work)));
            }
        }
        let has_replicas = state.replicated().next().is_some();
        drop(state);
        tokio::time::sleep(BATCH_TIME).await;
        tokio::select! {
            changed = states.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(POLL_INTERVAL), if has_replicas => {}
        }
    }
}

/// Proposes this node's report on a VM's replica.
async fn report(
    member: &Member,
    vm: VmId,
    step: ReplicaStep,
) -> Result<cluster_model::Outcome, ReplicaError> {
    let node = member.me.node;
    let proposed = member
        .log
        .propose_own(ReplicaCommand::Step { vm, node, step }.into());
    match proposed.await {
        Ok((_, outcome)) => Ok(outcome),
        Err(crate::base::log::CommandError::Rejected(why)) => {
            Err(ReplicaError::Waits(why.in_words(&member.state())))
        }
        Err(error) => Err(error.into()),
    }
}
