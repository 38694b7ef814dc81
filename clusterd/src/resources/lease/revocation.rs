//! Stops VMs that a former owner may still run on a storage lease, if no next owner claims their disks.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use cluster_model::ownership::storage_lease::{is_turn_to_revoke, must_claim_to_revoke};
use cluster_model::{Command, NodeId, SchedulingCommand, Token, VmId};
use futures::future::try_join_all;
use tokio::time::sleep;

use super::storage::Calls;
use crate::base::log::{CommandError, Log};
use crate::raft::ReadError;
use crate::resources::host::broker::{Broker, BrokerError};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const RETRY_PAUSE: Duration = Duration::from_secs(2);

#[derive(Debug, thiserror::Error)]
enum RevokeError {
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Broker(#[from] BrokerError),
    #[error(transparent)]
    Command(#[from] CommandError),
}

/// Runs until the task is dropped.
pub(crate) async fn run(me: NodeId, log: Log, broker: Broker) {
    let mut seen: BTreeMap<(VmId, Token), Instant> = BTreeMap::new();
    let mut calls = Calls::new();
    loop {
        sleep(POLL_INTERVAL).await;
        let (state, mut known) = (log.state(), std::mem::take(&mut seen));
        for (id, former) in &state.scheduling.former_owners {
            let key = (*id, former.token);
            let since = *seen
                .entry(key)
                .or_insert(known.remove(&key).unwrap_or_else(Instant::now));
            let waited_ms = since.elapsed().as_millis() as u64;
            if (state.vms.get(id)).is_some_and(|vm| is_turn_to_revoke(&state, vm, me, waited_ms)) {
                let (log, broker, vm) = (log.clone(), broker.clone(), *id);
                calls.start(vm, async move {
                    if let Err(error) = revoke(me, &log, &broker, vm).await {
                        tracing::info!(%vm, %error, "cannot revoke a former owner's storage lease yet");
                        sleep(RETRY_PAUSE).await;
                    }
                });
            }
        }
    }
}

async fn revoke(me: NodeId, log: &Log, broker: &Broker, id: VmId) -> Result<(), RevokeError> {
    // The load can take long, so it precedes the checks.
    let known = log.state();
    if let Some(vm) = known.vms.get(&id) {
        let disks = Vec::from_iter(&vm.disks);
        broker.load_maps(&known, id, disks).await;
    }
    // This replica may lag, and a claim would disturb a next owner.
    log.raft.read_index().await?;
    let state = log.state();
    let Some((vm, former)) =
        (state.vms.get(&id)).and_then(|vm| Some((vm, state.former_owner(vm)?)))
    else {
        return Ok(());
    };
    let made = Vec::from_iter(vm.disks.iter().filter(|disk| disk.made));
    let lookups = Vec::from_iter(made.iter().map(|disk| broker.token_of(&state, id, disk)));
    let tokens = try_join_all(lookups).await?;
    let mut disks = Vec::new();
    for (disk, found) in made.iter().copied().zip(tokens) {
        if found.is_some_and(|found| must_claim_to_revoke(&state, disk, former.token, found)) {
            disks.push(disk);
        }
    }
    // Nothing runs under the token of a VM without an owner, so this claim may be repeated.
    broker
        .claim_files(&state, id, disks, vm.ownership.token)
        .await?;
    sleep(Duration::from_millis(state.settle_to_start(vm, 0).ms)).await;
    let revoked = SchedulingCommand::LeaseRevoked {
        vm: id,
        node: me,
        token: former.token,
    };
    log.propose_own(Command::Scheduling(revoked)).await?;
    Ok(())
}
