//! Applies operation commands.

use super::{Applied, Entry};
use crate::operations::OperationCommand;
use crate::state::ClusterState;

impl ClusterState {
    pub(super) fn apply_operation(
        &mut self,
        _: &mut Entry<'_>,
        command: &OperationCommand,
    ) -> Applied {
        match *command {}
    }

    pub(super) fn abandon_operations(&mut self, _: &mut Entry<'_>) {}
}
