//! No restart storms: a VM never starts on a node that cannot reach its volumes, and failed attempts are retried with
//! pauses.
//!
//! Any node that reaches the volume may start the VM, even if it is the only one. Failures on most nodes do not prove
//! that the volume is down, and fencing decides which node writes.

use std::collections::{BTreeMap, BTreeSet};

use cluster_model::{ClusterState, Command, NodeId, VolumeId};

use crate::world::{S, World};

/// The maximum number of tokens per VM within the window. Each start or re-key takes one.
const TOKENS_MAX: usize = 40;
/// The window. A leader plans every 400 ms, and a node's retries back off.
const WINDOW: u64 = 10 * S;

/// Counts the tokens that the entry that was just committed gave out.
pub fn granted(world: &mut World, before: &ClusterState) {
    let now = world.now;
    let truth = &mut world.truth;
    let mut wrong = None;
    for vm in truth.state.vms.records() {
        let known = before.vms.get(&vm.id).map(|vm| vm.ownership.token);
        if known == Some(vm.ownership.token) {
            continue;
        }
        let times = truth.granted.entry(vm.id).or_default();
        times.retain(|at| at + WINDOW > now);
        times.push(now);
        if times.len() > TOKENS_MAX {
            wrong = Some(format!(
                "{} got {} tokens in {} s",
                vm.name,
                times.len(),
                WINDOW / S
            ));
        }
    }
    if let Some(what) = wrong {
        world.violate("nothing is tried without pauses", what);
    }
}

/// Checks a leader's plan against the volumes that nodes reported as unreachable.
pub fn check<'a>(
    world: &mut World,
    state: &ClusterState,
    volumes_down: &BTreeMap<NodeId, BTreeSet<VolumeId>>,
    planned: impl Iterator<Item = &'a Command>,
) {
    for command in planned {
        let Command::StartVm { vm, node, .. } = command else {
            continue;
        };
        let (Some(vm), Some(down)) = (state.vms.get(vm), volumes_down.get(node)) else {
            continue;
        };
        if let Some(disk) = vm.disks.iter().find(|disk| down.contains(&disk.volume)) {
            let what = format!(
                "{} is to start on {node}, which said that it does not reach {}",
                vm.name, disk.volume
            );
            world.violate("no storm while a volume is away", what);
        }
    }
}
