//! Takes over the files of a stopped VM, as a start does.

use std::time::Duration;

use cluster_model::replica::ReplicaStep;
use cluster_model::{ClusterState, Outcome, Token, Vm, VmId};

use super::{ReplicaError, report};
use crate::member::Member;

fn under(state: &ClusterState, vm: VmId, token: Token) -> Result<&Vm, ReplicaError> {
    let vm = state.vms.get(&vm).filter(|it| it.ownership.token == token);
    vm.ok_or(ReplicaError::Superseded)
}

/// Takes a new token, and returns it when no earlier writer can change the VM's files any more.
pub(super) async fn claim(member: &Member, id: VmId) -> Result<Token, ReplicaError> {
    let (state, broker) = (member.state(), &member.host.broker);
    let vm = state.vms.get(&id).ok_or(ReplicaError::Superseded)?;
    let step = ReplicaStep::Claim {
        expects: vm.ownership.token,
        above: broker.look_at_disks(&state, vm).await?,
    };
    let Outcome::Token(token) = report(member, id, step).await? else {
        return Err(ReplicaError::Superseded);
    };
    let state = member.state();
    let vm = under(&state, id, token)?;
    // A file that an earlier attempt has created gets the token from the claim.
    broker.create_disks(&state, vm, token).await?;
    broker.stamp_disks(&state, vm, Token::NONE).await?;
    broker.filled_files.wait_for(&vm.disks).await;
    under(&member.state(), id, token)?;
    broker.claim(&state, vm, token).await?;
    if vm.ownership.settle {
        tokio::time::sleep(Duration::from_millis(state.settle_to_start(vm, 0).ms)).await;
        broker.verify_and_commit(&state, vm, token).await?;
    }
    let until = state.applied;
    report(member, id, ReplicaStep::Ready { token, until }).await?;
    Ok(token)
}

/// Creates the files of the newest point, which must exist before anything overwrites its blocks.
pub(super) async fn create_snapshot_files(
    member: &Member,
    id: VmId,
    token: Token,
) -> Result<(), ReplicaError> {
    let state = member.state();
    let vm = under(&state, id, token)?;
    if !vm.snapshots_made() {
        member.host.broker.create_disks(&state, vm, token).await?;
        let until = state.applied;
        report(member, id, ReplicaStep::Ready { token, until }).await?;
    }
    Ok(())
}
