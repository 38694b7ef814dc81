//! Has the broker copy the rest of an image into a disk of a stopped VM.

use std::time::Duration;

use cluster_model::node::agent::Act;
use cluster_model::{Command, PreparationStep, Token, VmId};

use super::executor::Executor;
use super::step_error::StepError;

/// The interval at which a fill that is still settling checks whether other work needs the VM.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

impl Executor {
    /// Waits for `duration`. Returns `false` early if the wait precedes a fill that must end, because a start would
    /// otherwise settle twice.
    pub(super) async fn wait_unless_fill_ends(
        &self,
        act: Option<&Act>,
        duration: Duration,
    ) -> bool {
        let filled = match act {
            Some(Act::Start { vm, .. }) => self.state.vms.get(vm),
            _ => None,
        };
        let Some(record) = filled.filter(|vm| vm.preparation_fills()) else {
            tokio::time::sleep(duration).await;
            return true;
        };
        let ends = async {
            while self.context.log.state().may_continue_fill(record) {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        tokio::time::timeout(duration, ends).await.is_err()
    }

    /// The time until which only this node's preparation writes a VM's disks, or 0.
    pub(super) fn idle_until_ns(&self, vm: VmId, token: Token) -> u64 {
        let deadline_ns = self.context.lease.view().deadline_ns;
        let state = self.context.log.state();
        let is_idle = state.vms.get(&vm).is_some_and(|vm| {
            vm.ownership.owner.is_none()
                && vm.ownership.token == token
                && state.preparing_node(vm) == Some(self.context.me.node)
        });
        if is_idle { deadline_ns } else { 0 }
    }

    /// Fills one disk in steps, under a token that is claimed and confirmed. Returns early if other work needs the VM.
    pub(super) async fn fill_stopped(&self, vm: VmId, token: Token) -> Result<(), StepError> {
        let (context, record) = (&self.context, self.vm(vm)?);
        let Some((disk, _)) = record.unfilled_disks().next() else {
            return Ok(());
        };
        let broker = &context.host.broker;
        let _filling = broker.filled_files.begin(disk);
        let mut next = Some(0);
        while let Some(offset) = next {
            // The lease before the state, so that a renewal cannot outlast the token unnoticed.
            let deadline_ns = context.lease.view().deadline_ns;
            let state = context.log.state();
            if self.skips_fill || !state.may_continue_fill(record) {
                return Ok(());
            }
            if let Some(why) = state.fill_source_fault(vm, disk) {
                return Err(StepError::MissingFile(cluster_model::worded(&why)));
            }
            context.host.check_space(&state, disk.volume, false)?;
            let (_watched, writer) = self.begin_writing(record, deadline_ns).await?;
            let step = broker.fill_part(&state, (vm, disk), writer, token, offset);
            next = broker.renewing(&context.lease, writer, step).await?;
        }
        let step = PreparationStep::Filled {
            node: context.me.node,
            expects: token,
            disk: disk.id,
        };
        self.propose(None, Command::Prepare { vm, step }).await
    }
}
