//! Defines the changes that apply only if their object is as the client expects. All of them need level 4.

use serde::{Deserialize, Serialize};

use super::operations::OperationCommand;
use super::{Command, TrashCommand};
use crate::ids::{LogIndex, Name, VmId};
use crate::replicated::state::operations::{ScheduleSpec, SnapshotScheduleSpec};
use crate::replicated::state::{Network, Rule};

/// A command with a precondition.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ConditionalCommand {
    /// Deletes a VM whose definition was last changed by the entry `expects`.
    DeleteVm {
        vm: VmId,
        expects: LogIndex,
        keep_disks: bool,
        /// Bypasses the trash, and overrides `keep_disks`.
        purge: bool,
    },
    /// Adds a network, unless its name is taken.
    AddNetwork { name: Name, network: Network },
    /// Adds a placement rule, unless its name is taken.
    AddRule { name: Name, rule: Rule },
    /// Adds a backup schedule, unless its name is taken.
    AddSchedule { name: Name, spec: ScheduleSpec },
    /// Adds a snapshot schedule, unless its name is taken.
    AddSnapshotSchedule {
        name: Name,
        spec: SnapshotScheduleSpec,
    },
}

impl From<ConditionalCommand> for Command {
    fn from(command: ConditionalCommand) -> Command {
        Command::Conditional(Box::new(command))
    }
}

impl ConditionalCommand {
    /// Returns the command without its precondition, which decides its access rules, audit record and effect.
    pub fn unconditional(&self) -> Command {
        match self.clone() {
            ConditionalCommand::DeleteVm {
                vm, purge: true, ..
            } => Command::Trash(TrashCommand::PurgeVm { vm }),
            ConditionalCommand::DeleteVm { vm, keep_disks, .. } => {
                Command::DeleteVm { vm, keep_disks }
            }
            ConditionalCommand::AddNetwork { name, network } => Command::SetNetwork {
                name,
                network: Some(network),
            },
            ConditionalCommand::AddRule { name, rule } => Command::SetRule {
                name,
                rule: Some(rule),
            },
            ConditionalCommand::AddSchedule { name, spec } => {
                let spec = Some(spec);
                Command::Operation(Box::new(OperationCommand::SetSchedule { name, spec }))
            }
            ConditionalCommand::AddSnapshotSchedule { name, spec } => {
                let spec = Some(spec);
                let command = OperationCommand::SetSnapshotSchedule { name, spec };
                Command::Operation(Box::new(command))
            }
        }
    }
}
