//! Keeps the agent's steps off the files of a VM that another cluster owns.

use cluster_model::node::flow::Step;

use super::executor::Executor;
use super::step_error::StepError;
use crate::resources::host::definitions::{self, OwnerError};

impl Executor {
    /// Reads the VM's owner records before a step that claims or changes its files, or that sends its memory.
    ///
    /// A migration's destination does not check, because that would add to the downtime. Its source has checked.
    pub(super) async fn check_disk_owner(&self, step: &Step) -> Result<(), StepError> {
        let host = &self.context.host;
        let vm = match step {
            Step::LookAtDisks { vm }
            | Step::ClaimRetired { vm, .. }
            | Step::Merge { vm, .. }
            | Step::MakeDisks {
                vm, incoming: None, ..
            }
            | Step::Claim {
                vm, incoming: None, ..
            } => *vm,
            Step::Send { nonce, .. } => host.monitors.get(*nonce)?.vm(),
            _ => return Ok(()),
        };
        match definitions::confirm_owner(&host.broker, &self.state, self.vm(vm)?).await {
            // A VM may migrate away from a node that has lost its storage.
            Err(OwnerError::Unknown(_) | OwnerError::Unrecorded(_))
                if matches!(step, Step::Send { .. }) =>
            {
                Ok(())
            }
            confirmed => Ok(confirmed?),
        }
    }
}
