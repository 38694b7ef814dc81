//! A disk's lease belongs to its VM's owner, under the owner's token. The expected owner is derived from the commands,
//! independently of `apply`.

use std::collections::BTreeMap;

use cluster_model::{
    ClusterState, Command, Liveness, NodeId, OwnershipCause, Reply, SchedulingCommand, VmId,
};

use crate::invariants::GroundTruth;
use crate::world::World;

/// Updates the expected owners for a committed entry, and compares every lease with them.
pub fn check(world: &mut World, before: &ClusterState, command: &Command, reply: Option<&Reply>) {
    // A repeated request gets its original reply and has no effect.
    let now = world.truth.log.len() as u64;
    if matches!(reply, Some(Reply::Done { index, .. }) if index.0 == now) {
        enter(world, before, command);
    }
    let truth = &world.truth;
    let wrong = truth.state.leases().find(|lease| {
        let owner = truth.holders.get(&lease.vm).copied().flatten();
        let token = truth.state.vms.get(&lease.vm).map(|vm| vm.ownership.token);
        owner != lease.holder || token != Some(lease.token)
    });
    if let Some(lease) = wrong {
        let book = world.truth.holders.get(&lease.vm);
        world.violate(
            "leases follow the owner",
            format!("{lease:?}, and by the book {book:?}"),
        );
    }
}

fn enter(world: &mut World, before: &ClusterState, command: &Command) {
    let now = world.truth.log.len() as u64;
    let GroundTruth {
        holders: book,
        state,
        ..
    } = &mut world.truth;
    let was_lost = |node| (before.nodes.get(node)).is_some_and(|it| it.liveness == Liveness::Lost);
    match command {
        Command::StartVm { vm, node, .. } => {
            book.insert(*vm, Some(*node));
        }
        Command::Cutover { migration, .. } => {
            if let Some(known) = before.migrations.get(migration) {
                book.insert(known.vm, Some(known.to));
            }
        }
        Command::Release { vm, .. } => {
            book.insert(*vm, None);
        }
        Command::NodeLost { node, .. } if !was_lost(node) => take(book, *node, |_| true),
        Command::Scheduling(SchedulingCommand::NodeIsolated { node, keep, .. })
            if !was_lost(node) =>
        {
            take(book, *node, |vm| !keep.contains(vm));
        }
        // The command has no effect if the node has returned since.
        Command::Scheduling(SchedulingCommand::UpdateIsolation {
            node,
            since,
            release,
            ..
        }) if before
            .nodes
            .get(node)
            .is_some_and(|known| known.up_since < *since) =>
        {
            take(book, *node, |vm| release.contains(vm));
        }
        Command::Recover { .. } => book.values_mut().for_each(|holder| *holder = None),
        // A rebooted host loses its VMs. A repeated registration keeps them.
        Command::RegisterNode { node, .. } => {
            let rebooted: Vec<VmId> = held_by(book, *node)
                .filter(|vm| {
                    let record = state.vms.get(vm).map(|vm| &vm.ownership);
                    record.is_some_and(|record| {
                        record.cause == OwnershipCause::NodeRebooted && record.since.0 == now
                    })
                })
                .collect();
            for vm in rebooted {
                book.insert(vm, None);
            }
        }
        _ => {}
    }
}

fn take(book: &mut BTreeMap<VmId, Option<NodeId>>, node: NodeId, is_taken: impl Fn(&VmId) -> bool) {
    for (vm, holder) in book {
        holder.take_if(|holder| *holder == node && is_taken(vm));
    }
}

fn held_by(book: &BTreeMap<VmId, Option<NodeId>>, node: NodeId) -> impl Iterator<Item = VmId> + '_ {
    book.iter()
        .filter(move |(_, holder)| **holder == Some(node))
        .map(|(vm, _)| *vm)
}
