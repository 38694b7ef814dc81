//! Explains why a VM or a volume waits for an administrator, with advice that works in the current state.
//!
//! A stored reason was right when it was written. The node that it names may have been renamed or removed since.

use super::{ClusterState, Desired, Vm, Volume};
use crate::text::{is_kind, text};

impl Vm {
    /// Whether its hold only prevents a restart that nobody wants any more.
    pub(crate) fn is_held_needlessly(&self) -> bool {
        let blocks_only_restart =
            |held: &String| is_kind(held, "CrashLoop") || is_kind(held, "FailoverDisabled");
        self.desired == Desired::Stopped && self.held.as_ref().is_some_and(blocks_only_restart)
    }

    /// Explains how to finish a snapshot revert that was interrupted.
    pub fn revert_advice(&self) -> Option<String> {
        let is_interrupted = self.revert_begun && self.ownership.owner.is_none();
        is_interrupted.then(|| text!(RevertInterrupted, vm = self.name))
    }
}

impl ClusterState {
    /// Like [`Vm::hold`], but advises `node confirm-off` only if that would end the hold.
    pub fn hold_reason(&self, vm: &Vm) -> Option<String> {
        let held = vm.hold()?;
        if !is_kind(&held, "HeldUnfenced") && !is_kind(&held, "NoFence") {
            return Some(held);
        }
        // A start is refused until the disks are right, and accepting them also ends this hold.
        if let Some(mismatch) = vm
            .disk_mismatch()
            .filter(|_| self.unconfirmed_host(vm).is_none())
        {
            return Some(text!(HeldUnfencedAndOutdated, vm = vm.name, mismatch));
        }
        let member = vm.unfenced.filter(|it| self.nodes.contains_key(&it.node));
        let Some(host) = member else {
            return Some(text!(HeldForFormerHost, vm = vm.name));
        };
        let node = self.node_label(host.node);
        let mut luns = vm
            .disks
            .iter()
            .filter_map(|disk| self.luns.get(&disk.volume));
        let is_locked = luns.any(|lun| {
            lun.hosts
                .iter()
                .any(|(key, it)| it.node == host.node && lun.may_be_writing(*key))
        });
        Some(match self.is_lost(&host) {
            true if is_locked => text!(HeldOnLun, vm = vm.name, node),
            true if vm.has_passed_luns() => text!(HeldWithLuns, vm = vm.name, node),
            true => text!(HeldUnfenced, vm = vm.name, node),
            false => text!(HeldForReturnedHost, vm = vm.name, node),
        })
    }

    /// Explains what to do with a volume whose nodes have all left the cluster. Returns `None` for any other volume.
    pub fn orphan_advice(&self, volume: &Volume) -> Option<String> {
        let is_orphan = volume.is_orphan(self);
        is_orphan.then(|| text!(VolumeOrphaned, volume = volume.name, url = volume.url))
    }

    /// Returns the [`ClusterState::orphan_advice`] for the first such volume of a VM.
    pub fn stranded_advice(&self, vm: &Vm) -> Option<String> {
        let mut disks = vm.disks.iter();
        disks.find_map(|disk| self.orphan_advice(self.volumes.get(&disk.volume)?))
    }
}

#[cfg(test)]
mod tests {
    use crate::ids::{Incarnation, NodeId, VmId};
    use crate::replicated::command::Command;
    use crate::replicated::state::{Desired, FenceClass};
    use crate::testing::World;
    use crate::text::worded;

    const LOST: NodeId = NodeId(2);

    fn lost(level: u32) -> (World, VmId) {
        let mut world = World::with_fence(3, 1_024, FenceClass::None);
        world.state.level = level;
        let vm = world.running("db", 64, LOST);
        world.lose(LOST);
        (world, vm)
    }

    fn reason(world: &World, vm: VmId) -> String {
        worded(&world.state.hold_reason(world.vm(vm)).expect("a hold"))
    }

    #[test]
    fn confirm_off_is_advised_only_while_it_ends_the_hold() {
        let events: [fn(&mut World); 2] = [
            |world| world.register(LOST, Incarnation(1), 1_024),
            |world| {
                world.state.voters.remove(&LOST);
                world.done(Command::RemoveNode { node: LOST });
            },
        ];
        for level in [2, 3, 4] {
            for event in events {
                let (mut world, vm) = lost(level);
                assert!(reason(&world, vm).contains("confirm-off n2"));
                event(&mut world);
                let reason = reason(&world, vm);
                assert!(!reason.contains("confirm-off"), "{reason}");
                assert!(reason.ends_with("clusterctl vm start db"), "{reason}");
                world.desire(vm, Desired::Running);
                world.start(vm, NodeId(1));
            }
        }
    }
}
