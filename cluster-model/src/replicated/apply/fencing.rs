//! Records that a lost host is powered off; see [`crate::ownership::fencing`].
//!
//! If storage cannot reject a lost host's writes, its VMs are *unfenced* and must not restart automatically. A
//! `HostOff` command or a reboot of the host lifts that hold. The command names the *incarnation* (one boot of the
//! host), so a late confirmation cannot release the VMs of a later boot.

use super::{Applied, Entry};
use crate::feature_levels::SCHEDULER;
use crate::ids::{Incarnation, NodeId, VmId};
use crate::replicated::event::{Object, Severity, Why, counted};
use crate::replicated::rejection::Rejection;
use crate::replicated::reply::Outcome;
use crate::replicated::state::fencing::Unfenced;
use crate::replicated::state::{ClusterState, Key, Liveness};
use crate::text::text;

impl ClusterState {
    pub(super) fn host_off(
        &mut self,
        entry: &mut Entry<'_>,
        node: NodeId,
        incarnation: Incarnation,
        says: &str,
    ) -> Applied {
        let known = self.node(node)?;
        if known.incarnation != incarnation {
            return Err(Rejection::OtherIncarnation { node });
        }
        if known.liveness == Liveness::Up && known.absence.is_some() && self.level >= SCHEDULER {
            // No monitor is left that could use the absence's late deadline, so the loss need not wait for it.
            self.node_lost(entry, node, incarnation, &Why::rule(text!(HostIsOff, says)))?;
        }
        let known = self.node(node)?;
        if !matches!(known.liveness, Liveness::Lost | Liveness::Quarantined) {
            return Err(Rejection::NodeInUse {
                node,
                reason: text!(HostStillResponds).into(),
            });
        }
        let name = known.name.clone();
        self.end_isolation(entry, node, &Why::rule(text!(HostIsOff, says)))?;
        self.end_lost_writers(node);
        // With several former owners, the administrator vouches for all of them unless one is known to be alive.
        if !self.scheduling.isolated.values().any(|it| it.is_alive) {
            (self.scheduling.former_owners).retain(|_, former| former.node != node);
        }
        self.retire_lun_keys(entry.index, node, true);
        let freed = self.free_unfenced(node, incarnation);
        let mut objects = vec![Object::Node(node)];
        objects.extend(freed.iter().map(|&vm| Object::Vm(vm)));
        let machines = match freed.len() {
            0 => String::new(),
            count => text!(CanFailOver, vms = counted(count, text!(NounVm))),
        };
        let detail = text!(HostConfirmedOff, name, says, machines);
        self.note(entry, Severity::Warn, objects, "node.off", detail, None);
        Ok(Outcome::Nothing)
    }

    /// Records that no VM which was lost with this node runs there any more.
    pub(super) fn end_lost_writers(&mut self, node: NodeId) {
        (self.scheduling.former_owners)
            .retain(|_, former| former.node != node || former.has_others);
        for vm in self
            .scheduling
            .lost_writers
            .remove(&node)
            .unwrap_or_default()
        {
            if let Some(vm) = self.vms.get_mut(&vm) {
                vm.lost_host_is_off = vm.ownership.owner.is_none();
            }
        }
    }

    /// Lifts the hold on the VMs that waited for this incarnation to end, and returns them.
    pub(super) fn free_unfenced(&mut self, node: NodeId, incarnation: Incarnation) -> Vec<VmId> {
        let ended = Unfenced { node, incarnation };
        for trashed in self.leftovers.values_mut().flat_map(|it| &mut it.trash) {
            trashed.unfenced.remove(&ended);
        }
        let mut freed = Vec::new();
        self.vms.update(Key::Unfenced, |vm| {
            if vm.unfenced == Some(ended) {
                vm.unfenced = None;
                vm.held = None;
                freed.push(vm.id);
            }
        });
        freed
    }
}

#[cfg(test)]
mod tests {
    use crate::ids::{Incarnation, NodeId, VmId};
    use crate::replicated::command::Command;
    use crate::replicated::state::FenceClass;
    use crate::replicated::state::fencing::Unfenced;
    use crate::scheduling::failover;
    use crate::scheduling::fleet::Observed;
    use crate::testing::World;

    const LOST: NodeId = NodeId(2);

    /// Creates a VM on unfenced storage and loses its node.
    fn lost() -> (World, VmId) {
        let mut world = World::with_fence(3, 1_024, FenceClass::None);
        let vm = world.running("db", 64, LOST);
        world.lose(LOST);
        (world, vm)
    }

    fn starts(world: &World) -> usize {
        let plan = failover::plan(&world.state, &Observed::default());
        let starts = plan.iter();
        starts
            .filter(|command| matches!(command, Command::StartVm { .. }))
            .count()
    }

    fn off(incarnation: u64) -> Command {
        Command::HostOff {
            node: LOST,
            incarnation: Incarnation(incarnation),
            says: "fence_ipmilan".into(),
        }
    }

    #[test]
    fn unfenced_vm_waits_for_power_off() {
        let (mut world, vm) = lost();
        let wanted = Unfenced {
            node: LOST,
            incarnation: Incarnation(1),
        };
        assert_eq!(world.state.to_switch_off(), [wanted].into());
        assert_eq!(starts(&world), 0);
        world.refused(off(7));
        world.done(off(1));
        assert_eq!((starts(&world), world.vm(vm).held.clone()), (1, None));
        assert!(world.state.to_switch_off().is_empty());
        let detail = crate::worded(&world.state.events.back().expect("an event").detail);
        assert!(detail.contains("1 VM can now fail over"), "{detail}");
    }

    #[test]
    fn host_reboot_releases_unfenced_vms() {
        let (mut world, _) = lost();
        // The same incarnation may still run its monitors.
        world.register(LOST, Incarnation(1), 1_024);
        assert_eq!((starts(&world), world.state.to_switch_off().len()), (0, 0));
        world.refused(off(1));
        world.register(LOST, Incarnation(2), 1_024);
        assert_eq!(starts(&world), 1);
    }
}
