//! Promised means restarted: if the cluster claimed to tolerate the loss of any node, the failover places every VM of the
//! node that it then loses. No start breaks a hard rule that keeps VMs apart or on certain nodes.

use std::collections::{BTreeMap, BTreeSet};

use cluster_model::scheduling::{admission, failover, rules};
use cluster_model::{ClusterState, Command, Desired, NodeId, Object, RuleEffect, VolumeId};

use crate::world::World;

/// Follows the entry that was just committed.
pub fn committed(world: &mut World, before: &ClusterState, command: &Command) {
    let truth = &mut world.truth;
    match command {
        Command::NodeLost { node, .. } => {
            let lost = before
                .owned_by(*node)
                .filter(|vm| vm.desired == Desired::Running && !vm.exported);
            let lost: BTreeSet<_> = lost.map(|vm| vm.id).collect();
            let is_promised = !lost.is_empty() && admission::tolerates_one_loss(before).is_ok();
            truth.promised_restarts = if is_promised { lost } else { BTreeSet::new() };
        }
        Command::StartVm { vm, .. } => {
            let was_waiting = before
                .vms
                .get(vm)
                .is_some_and(|vm| vm.ownership.owner.is_none());
            // A queued migration reserves nothing, and the rules are checked again when it starts.
            let mut state = ClusterState::clone(&truth.state);
            state.migrations.retain(|_, it| it.is_active());
            let violated = rules::violations(&state).into_iter().find(|violation| {
                !violation.soft
                    && violation.effect != RuleEffect::Affinity
                    && violation.vms.iter().any(|(other, _)| other == vm)
            });
            world.counts.promises_kept += u64::from(truth.promised_restarts.remove(vm));
            if let Some(violation) = violated.filter(|_| was_waiting) {
                world.violate("starts obey hard rules", format!("{violation:?}"));
            }
        }
        Command::Activated { .. } | Command::Note { .. } | Command::SetAlert { .. } => {}
        // The promise was for that one failure, and nothing else.
        _ => truth.promised_restarts.clear(),
    }
}

/// Checks a command that the leader has planned.
pub fn planned(
    world: &mut World,
    state: &ClusterState,
    volumes_down: &BTreeMap<NodeId, BTreeSet<VolumeId>>,
    command: &Command,
) {
    let Command::Note {
        objects,
        kind,
        detail,
        ..
    } = command
    else {
        return;
    };
    let is_promised = |object: &Object| matches!(object, Object::Vm(vm) if world.truth.promised_restarts.contains(vm));
    let is_undisturbed =
        state.applied == world.truth.state.applied && volumes_down.values().all(BTreeSet::is_empty);
    if kind == failover::HELD_KIND && is_undisturbed && objects.iter().any(is_promised) {
        world.violate("promised means restarted", detail.clone());
    }
}
