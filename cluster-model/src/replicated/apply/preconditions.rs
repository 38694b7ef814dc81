//! Checks the preconditions of conditional commands.

use super::name_taken;
use crate::replicated::command::ConditionalCommand;
use crate::replicated::rejection::Rejection;
use crate::replicated::state::ClusterState;
use crate::text::text;

impl ClusterState {
    /// Rejects a command whose precondition does not hold in this state.
    pub fn check_precondition(&self, command: &ConditionalCommand) -> Result<(), Rejection> {
        match command {
            ConditionalCommand::DeleteVm { vm, expects, .. } => {
                let known = self.vm(*vm)?;
                if known.defined == *expects {
                    return Ok(());
                }
                Err(Rejection::Stale {
                    vm: *vm,
                    owner: known.ownership.owner,
                    token: known.ownership.token,
                    expected: text!(ExpectedRevision, revision = expects.0),
                })
            }
            ConditionalCommand::AddNetwork { name, .. } if self.networks.contains_key(name) => {
                Err(name_taken(text!(NounNetwork), name))
            }
            ConditionalCommand::AddRule { name, .. } if self.rules.contains_key(name) => {
                Err(name_taken(text!(NounRule), name))
            }
            ConditionalCommand::AddSchedule { name, .. }
                if self.operations.schedules.contains_key(name) =>
            {
                Err(name_taken(text!(NounSchedule), name))
            }
            ConditionalCommand::AddSnapshotSchedule { name, .. }
                if self.operations.snapshot_schedules.contains_key(name) =>
            {
                Err(name_taken(text!(NounSchedule), name))
            }
            ConditionalCommand::AddNetwork { .. }
            | ConditionalCommand::AddSnapshotSchedule { .. }
            | ConditionalCommand::AddRule { .. }
            | ConditionalCommand::AddSchedule { .. } => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replicated::command::Command;
    use crate::replicated::state::Desired;
    use crate::testing::{World, name, network, spec};

    #[test]
    fn a_changed_vm_is_not_deleted() {
        let mut world = World::new(1, 4_096);
        world.done(Command::CreateVm {
            name: name("db"),
            spec: spec(64),
            disks: Vec::new(),
            desired: Desired::Stopped,
        });
        let delete = |world: &World| {
            let known = world.state.vm_named(&name("db")).expect("the VM");
            let command = ConditionalCommand::DeleteVm {
                vm: known.id,
                expects: known.defined,
                keep_disks: false,
                purge: false,
            };
            (known.id, Command::from(command))
        };
        let (vm, outdated) = delete(&world);
        world.done(Command::DefineVm {
            vm,
            expects: world.state.vms[&vm].defined,
            name: name("db"),
            spec: spec(128),
            disks: Vec::new(),
        });
        assert!(matches!(world.refused(outdated), Rejection::Stale { .. }));
        let (_, current) = delete(&world);
        world.done(current);
        assert!(world.state.vm_named(&name("db")).is_none());
    }

    #[test]
    fn adding_never_replaces() {
        let mut world = World::new(1, 4_096);
        let add = |vlan| {
            Command::from(ConditionalCommand::AddNetwork {
                name: name("lan"),
                network: network(Some(vlan)),
            })
        };
        world.done(add(7));
        assert!(matches!(world.refused(add(8)), Rejection::NameTaken { .. }));
        assert_eq!(world.state.networks[&name("lan")].vlan, Some(7));
    }
}
