//! Checks the preconditions of conditional commands and of updates.

use super::name_taken;
use crate::feature_levels::SAFE_DEFAULTS;
use crate::replicated::command::{Command, ConditionalCommand, Envelope};
use crate::replicated::rejection::Rejection;
use crate::replicated::state::ClusterState;
use crate::text::text;

impl ClusterState {
    /// Rejects an update that was built from an older object, because it would undo the changes since then.
    pub(super) fn check_update(&self, envelope: &Envelope) -> Result<(), Rejection> {
        let Some(asked) = (envelope.asked.as_ref()).filter(|_| self.level >= SAFE_DEFAULTS) else {
            return Ok(());
        };
        let is_current = match asked.expects {
            Some(revision) => revision == self.revision_of(&envelope.command),
            // Settings without a revision were read before the upgrade, and lack the safe defaults.
            None => !matches!(envelope.command, Command::SetSettings { .. }),
        };
        if is_current {
            Ok(())
        } else {
            Err(Rejection::ChangedMeanwhile)
        }
    }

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
    use crate::ids::LogIndex;
    use crate::replicated::audit::AuditContext;
    use crate::replicated::state::Desired;
    use crate::testing::{World, name, network, spec};

    fn update(world: &mut World, command: Command, expects: Option<u64>) -> Result<(), Rejection> {
        let envelope = Envelope {
            asked: Some(AuditContext {
                expects,
                ..AuditContext::default()
            }),
            ..world.envelope(command)
        };
        let index = LogIndex(world.state.applied.0 + 1);
        world.apply_at(index, envelope).into_result().map(drop)
    }

    #[test]
    fn only_a_change_of_its_own_object_outdates_an_update() {
        let mut world = World::new(1, 4_096);
        let set = |label: &str, vlan| Command::SetNetwork {
            name: name(label),
            network: Some(network(Some(vlan))),
        };
        world.done(set("lan", 1));
        let read = Some(world.state.revision_of(&set("lan", 2)));
        world.done(set("dmz", 9));
        assert_eq!(update(&mut world, set("lan", 2), read), Ok(()));
        let refused = update(&mut world, set("lan", 3), read);
        assert_eq!(refused, Err(Rejection::ChangedMeanwhile));
        assert_eq!(world.state.networks[&name("lan")].vlan, Some(2));
    }

    #[test]
    fn settings_from_before_finalizing_are_refused() {
        let mut world = World::new(1, 4_096);
        world.state.level = SAFE_DEFAULTS - 1;
        world.settings(|it| (it.trash_retention_s, it.skip_space_check) = (60, true));
        let settings = world.state.settings.clone();
        let set = Command::SetSettings { settings };
        assert_eq!(update(&mut world, set.clone(), None), Ok(()));
        world.done(Command::RaiseLevel { to: SAFE_DEFAULTS });
        assert_eq!(
            update(&mut world, set, None),
            Err(Rejection::ChangedMeanwhile)
        );
        let settings = &world.state.settings;
        assert!(settings.storage_leases && settings.restrict_teams && !settings.skip_space_check);
    }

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
