//! Performs the steps that transfer and use ownership: proposals, claims and run permits.

use std::time::Duration;

use cluster_model::node::agent::Act;
use cluster_model::{Command, PreparationStep, ReleaseReason, Token, Vm};
use host_util::failpoint;

use super::Executor;
use crate::resources::host::broker::BrokerError;
use crate::tasks::agent::permit;
use crate::tasks::agent::step_error::StepError;

/// The longest delay of a stop by unresponsive storage.
const STAMP_TIMEOUT: Duration = Duration::from_secs(4);

impl Executor {
    /// Proposes a command as this node. Failpoints surround the cutover and the abort, which can race.
    pub(in crate::tasks::agent) async fn propose(
        &self,
        act: Option<&Act>,
        command: Command,
    ) -> Result<(), StepError> {
        let context = &self.context;
        match command {
            Command::Cutover { migration, .. } | Command::SwitchDisks { migration, .. } => {
                failpoint::reach("agent.before_cutover").await?;
                let proposed_ns = context.host.clock.monotonic_ns();
                context.log.propose_own(command).await?;
                let applied_ns = context.host.clock.monotonic_ns();
                context.measured.note(migration, |measured| {
                    measured.handover.proposed_ns = proposed_ns;
                    measured.handover.applied_ns = applied_ns;
                });
                failpoint::reach("agent.after_cutover").await?;
            }
            Command::AbortMigration { .. } => {
                failpoint::reach("agent.before_abort").await?;
                context.log.propose_own(command).await?;
                metrics::counter!("clusterd_migration_failed_total", "phase" => "active")
                    .increment(1);
                failpoint::reach("agent.after_abort").await?;
            }
            command => {
                self.stamp_if_stopped(&command).await;
                context.log.propose_own(command).await?;
            }
        }
        if let Some(Act::Release {
            reason: ReleaseReason::MonitorEnded(_),
            ..
        }) = act
        {
            metrics::counter!("clusterd_monitor_ended_total").increment(1);
        }
        Ok(())
    }

    /// Stores the disks' modification times before a command that leaves them without a writer. After a crash, a late
    /// write would look like another program's.
    async fn stamp_if_stopped(&self, command: &Command) {
        let (vm, idle) = match command {
            Command::Release {
                vm,
                expects,
                reason:
                    ReleaseReason::Stopped
                    | ReleaseReason::StoppedUndrained
                    | ReleaseReason::ShutdownTimedOut
                    | ReleaseReason::GuestShutDown,
                ..
            }
            | Command::Prepare {
                vm,
                step: PreparationStep::Finish { expects, .. },
            } => (*vm, *expects),
            _ => return,
        };
        let state = self.context.log.state();
        let Some(record) = state.vms.get(&vm) else {
            return;
        };
        let stamped = self.context.host.broker.stamp_disks(&state, record, idle);
        let result = tokio::time::timeout(STAMP_TIMEOUT, stamped).await;
        if !matches!(result, Ok(Ok(()))) {
            tracing::warn!(%vm, ?result, "cannot store the disks' modification times, so backups may miss writes by other programs");
        }
    }

    pub(super) async fn claim(
        &self,
        act: Option<&Act>,
        vm: &Vm,
        token: Token,
    ) -> Result<(), StepError> {
        let context = &self.context;
        failpoint::reach("agent.before_claim").await?;
        context.host.broker.filled_files.wait_for(&vm.disks).await;
        if matches!(act, Some(Act::Start { .. } | Act::Revert { .. })) {
            // A preparation's `vm` lacks the trackers.
            let (record, broker) = (self.vm(vm.id)?, &context.host.broker);
            broker.stamp_disks(&self.state, record, Token::NONE).await?;
        }
        if let Some(Act::TakeUpToken { nonce, .. }) = act
            && let Ok(monitor) = context.host.monitors.get(*nonce)
            && monitor.status.phase() == proto::monitor::Phase::Running
            && context.host.broker.answers().await
            && let Err(error) = monitor.announce_rekey(context.lease.session()).await
        {
            tracing::debug!(%error, "the guest will pause for its re-key");
        }
        let begun_ns = context.host.clock.monotonic_ns();
        let claimed = context.host.broker.claim(&self.state, vm, token).await;
        if let Err(error @ BrokerError::Burnt { .. }) = &claimed {
            tracing::warn!(vm = %vm.id, %error, "the claim failed; this fencing token cannot be used again");
        }
        claimed?;
        let claimed_ns = context.host.clock.monotonic_ns();
        failpoint::reach("agent.after_claim").await?;
        if let Some(Act::ClaimForCutover { migration, .. }) = act {
            context.measured.note(*migration, |measured| {
                measured.handover.claim_begun_ns = begun_ns;
                measured.handover.claimed_ns = claimed_ns;
            });
        }
        Ok(())
    }

    /// Delivers a run permit. On return, the monitor table shows the result.
    pub(super) async fn use_permit(
        &self,
        act: Option<&Act>,
        permit: cluster_model::node::permit::RunPermit,
    ) -> Result<(), StepError> {
        let (context, vm) = (&self.context, permit.vm());
        let permit_ns = context.host.clock.monotonic_ns();
        failpoint::reach("agent.before_permit").await?;
        let monitor = context.host.monitors.get(permit.nonce())?;
        let record = self.state.vms.get(&vm);
        if record.is_some_and(|vm| self.state.shared_directories(vm).next().is_some()) {
            context.host.watchdog.armed().await?;
        }
        let deadline_ns = permit.lease_deadline_ns();
        let ran = permit::send(permit, context.lease.session(), &monitor).await;
        let is_late = context.host.clock.boottime_ns() >= deadline_ns;
        context.host.monitors.refresh(monitor.nonce()).await;
        ran.map_err(|error| StepError::of_permit(error, is_late))?;
        failpoint::reach("agent.after_permit").await?;
        match act {
            Some(Act::RunAfterCutover { migration, .. }) => {
                context.measured.note(*migration, |measured| {
                    measured.handover.permit_ns = permit_ns
                });
            }
            Some(Act::Thaw { .. }) => {
                tracing::info!(%vm, "thawed: the lease was renewed and the fencing token is unchanged");
                metrics::counter!("clusterd_lease_thaws_total").increment(1);
            }
            _ => {}
        }
        Ok(())
    }
}
