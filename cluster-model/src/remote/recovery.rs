//! Decides what a cluster tells a recovered peer about their VMs, and what that peer records of it.

use super::{Received, RemoteCommand};
use crate::feature_levels::SAFE_DEFAULTS;
use crate::ids::Token;
use crate::replicated::command::Command;
use crate::replicated::state::{ClaimBasis, ClusterState, Desired, PeerPrimary, Vm};

/// The claims in one entry, which has room for 63 KiB.
const CLAIMS_MAX: usize = 250;

/// Answers the recovered `cluster`.
pub(super) fn received(state: &ClusterState, cluster: &str) -> Received {
    let peer = state.remotes.peer(cluster);
    let receipts = peer.into_iter().flat_map(|(_, it)| it.receipts.iter());
    let receipts = receipts.filter(|it| !it.returned);
    let arrival = |vm: &Vm| state.remotes.origins.get(&vm.id).map(|it| it.token);
    let present = state.received_from(cluster).filter_map(|vm| {
        let has_arrived = state.remotes.import_of(vm.id).is_none();
        has_arrived.then_some((vm.uuid(), arrival(vm)?))
    });
    let primaries = state.replicated().filter_map(|(vm, replica)| {
        let basis = ClaimBasis::Term {
            replica: replica.id,
            term: replica.role.term,
        };
        let vm = vm.uuid();
        (replica.target.cluster == cluster && replica.is_primary())
            .then_some(PeerPrimary { vm, basis })
    });
    // Only a replica arrives without a token. It may be replicated to a third cluster by now.
    let copies = state.received_from(cluster).filter_map(|vm| {
        let is_separate = (vm.replica.as_ref()).is_none_or(|it| it.target.cluster != cluster);
        let runs = arrival(vm) == Some(Token::NONE) && vm.desired == Desired::Running;
        let (vm, basis) = (vm.uuid(), ClaimBasis::RunningCopy);
        (is_separate && runs).then_some(PeerPrimary { vm, basis })
    });
    Received {
        vms: receipts
            .filter_map(|it| it.arrived)
            .chain(present)
            .collect(),
        last_token: state.token_last,
        primaries: Some(primaries.chain(copies).collect()),
    }
}

/// Returns the next command that records that answer. The question is repeated until the last one releases the VMs.
pub(super) fn confirmation(
    state: &ClusterState,
    cluster: String,
    epoch: u64,
    mut received: Received,
) -> Command {
    let copies = received.vms.extract_if(.., |(_, it)| *it == Token::NONE);
    let basis = ClaimBasis::Copy;
    let copies: Vec<PeerPrimary> = copies.map(|(vm, _)| PeerPrimary { vm, basis }).collect();
    let mut claims = received.primaries.take().unwrap_or(copies);
    claims.retain(|claim| state.claimed_vm(&cluster, *claim).is_some());
    if state.level < SAFE_DEFAULTS {
        // The log cannot hold a VM for this reason yet. One that knows its replica follows the other cluster's term.
        let mut claimed = claims.iter().filter_map(|it| state.vm_known_as(it.vm));
        let would_start = |vm: &&Vm| {
            vm.desired == Desired::Running
                && vm.replica.is_none()
                && state.remotes.import_of(vm.id).is_none()
        };
        if let Some(vm) = claimed.find(would_start) {
            return Command::SetDesired {
                vm: vm.id,
                desired: Desired::Stopped,
                forced: false,
                on: None,
            };
        }
    } else if !claims.is_empty() {
        claims.truncate(CLAIMS_MAX);
        (received.vms, received.primaries) = (Vec::new(), Some(claims));
    }
    let confirm = RemoteCommand::Confirm {
        cluster,
        epoch,
        received,
    };
    confirm.into()
}
