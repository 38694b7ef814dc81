//! Keeps a VM on unfenced storage stopped until its lost host is known to be off.
//!
//! A fence agent, `node confirm-off` or the host's reboot ends the hold. A host that is back without a reboot, or that a
//! recovery has removed, cannot be confirmed off; an administrator then accepts the VM's disks instead.

use crate::feature_levels::PREPARED_DISKS;
use crate::ids::VmId;
use crate::replicated::command::Command;
use crate::replicated::rejection::Rejection;
use crate::replicated::state::{ClusterState, Desired, Vm};
use crate::text::{is_kind, text};

impl ClusterState {
    /// Whether the VM must not run, because a lost host may still write to its disks.
    pub(crate) fn awaits_fence(&self, vm: &Vm) -> bool {
        let is_for_fence =
            |held: &String| is_kind(held, "HeldUnfenced") || is_kind(held, "NoFence");
        // Below that level, nothing could end the hold of a host that cannot be confirmed off.
        let awaits_acceptance = self.level >= PREPARED_DISKS
            && vm.held.as_ref().is_some_and(is_for_fence)
            && !self.fence_allows_failover(vm)
            && self.lost_host_may_write(vm);
        awaits_acceptance || self.unconfirmed_host(vm).is_some()
    }

    /// Refuses a command that would end such a hold, or lose the record of it.
    pub(crate) fn check_fence_holds(&self, command: &Command) -> Result<(), Rejection> {
        let refuse = |vm: &VmId, is_held: &dyn Fn(&Vm) -> bool| match self.vms.get(vm) {
            Some(known) if is_held(known) => Err(Rejection::NoFence { vm: *vm }),
            _ => Ok(()),
        };
        match command {
            Command::SetDesired {
                vm,
                desired: Desired::Running,
                ..
            }
            | Command::ExportDisks {
                vm, ends: false, ..
            } => refuse(vm, &|vm| self.awaits_fence(vm)),
            // Another VM could attach the files that are kept.
            Command::DeleteVm {
                vm,
                keep_disks: true,
            }
            | Command::StartVm { vm, .. } => refuse(vm, &|vm| self.unconfirmed_host(vm).is_some()),
            Command::RemoveNode { node } => {
                let mut vms = self.vms.records();
                match vms.find(|vm| self.unconfirmed_host(vm) == Some(*node)) {
                    Some(vm) => Err(Rejection::NodeInUse {
                        node: *node,
                        reason: text!(
                            NodeMayWriteDisks,
                            vm = vm.name,
                            name = self.node_label(*node)
                        ),
                    }),
                    None => Ok(()),
                }
            }
            Command::Conditional(command) => self.check_fence_holds(&command.unconditional()),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::access::{Bearer, CallerIdentity, Role};
    use crate::ids::{Incarnation, NodeId, VmId};
    use crate::replicated::command::Command;
    use crate::replicated::state::{Desired, FenceClass, VmChange, VmSpec};
    use crate::testing::{World, name, spec};

    const LOST: NodeId = NodeId(2);

    fn lost(failover: bool) -> (World, VmId) {
        let mut world = World::with_fence(3, 1_024, FenceClass::None);
        world.settings(|it| it.restrict_teams = true);
        let spec = VmSpec {
            failover,
            ..spec(64)
        };
        let vm = world.running_with("db", spec, LOST);
        world.lose(LOST);
        (world, vm)
    }

    fn start(vm: VmId) -> Command {
        Command::SetDesired {
            vm,
            desired: Desired::Running,
            forced: false,
            on: None,
        }
    }

    #[test]
    fn only_the_hosts_end_releases_the_hold() {
        for failover in [true, false] {
            let (mut world, vm) = lost(failover);
            world.desire(vm, Desired::Stopped);
            world.accept_disks(vm);
            world.state.voters.remove(&LOST);
            let (on, ends, keep_disks) = (None, false, true);
            for command in [
                start(vm),
                Command::ExportDisks { vm, on, ends },
                Command::DeleteVm { vm, keep_disks },
                Command::RemoveNode { node: LOST },
            ] {
                // A cluster that is not finalized refuses it before the log.
                let mut older = world.state.clone();
                older.level = 5;
                assert!(older.may_write(&command).is_err(), "{command:?}");
                let why = world.refused(command).in_words(&world.state);
                assert!(why.contains("node confirm-off n2"), "{why}");
            }
            world.done(Command::HostOff {
                node: LOST,
                incarnation: Incarnation(1),
                says: "confirmed".into(),
            });
            world.done(start(vm));
            world.start(vm, NodeId(1));
        }
    }

    #[test]
    fn only_an_administrator_vouches_for_a_host_that_is_back() {
        for failover in [true, false] {
            let (mut world, vm) = lost(failover);
            world.register(LOST, Incarnation(1), 1_024);
            let why = world.refused(start(vm)).in_words(&world.state);
            assert!(why.contains("vm set db --accept-disks"), "{why}");
            let team = CallerIdentity::Bearer(Bearer {
                token: "t".into(),
                user: name("ann"),
                role: Role::Operator,
                tags: [name("shop")].into(),
            });
            let change = VmChange {
                accept_disks: true,
                ..VmChange::default()
            };
            let accept = Command::ChangeVm { vm, change };
            assert!(world.state.check_team_request(&team, &accept).is_err());
            world.done(accept);
            world.done(start(vm));
            world.start(vm, NodeId(1));
        }
    }
}
