//! Turns each operation of a flow into a step for the executor, which performs the I/O.
//!
//! A *flow* carries out the node agent's actions for one VM, and [`Flow::next`] calls this module for each operation.
//! Operations without I/O complete here, and may insert further operations or end the action.
//!
//! `self.state` is the state in which the action was decided. It may be stale, so checks that must be current use
//! `seen`, or the state that a quorum confirmed. The lease deadline is recorded *before* that confirmation: the node
//! could lose the VM during the read and then get a new lease, which must not let the guest run.
//!
//! A `nonce` identifies a monitor, the process that runs the VM. A `token` is a fencing token, and to *claim* a disk is
//! to set the token on its file, which locks out older tokens.

mod migration;
mod monitors;
mod snapshots;

use super::op::Op;
use super::{Flow, FlowContext, OpStart, Step, WaitReason};
use crate::ids::Token;
use crate::node::agent::{Act, MonitorPhase};
use crate::node::permit::Confirm;
use crate::ownership::settle::Settle;
use crate::replicated::command::Command;

impl Flow {
    /// Starts an operation: returns its step, or completes it at once if it needs no I/O.
    pub(super) fn begin(&mut self, op: &Op, seen: &FlowContext) -> OpStart {
        let (vm, emit) = (self.work.vm, OpStart::Step);
        match *op {
            // Ownership.
            Op::Propose(ref command) => emit(Step::Propose(command.clone())),
            Op::ProposeUnlessRunning { token, ref command } => {
                self.propose_unless_running(token, command, seen)
            }
            Op::Claim { token, incoming } => emit(Step::Claim {
                vm,
                token,
                incoming,
            }),
            Op::ProveClaimByMonitor => self.claim_from_paused_monitor(),
            Op::ProveClaimByCutover { token } => self.claim_by_cutover(token, seen),
            Op::Settle => self.begin_settle(),
            Op::VerifyAndCommit { token } => emit(Step::VerifyAndCommit { vm, token }),
            Op::Confirm => self.begin_confirm(seen),
            Op::AssumeConfirmed => self.assume_confirmed(seen),
            Op::CheckOwnership { token } => self.check_ownership(token),
            Op::Run => match self.permit(seen) {
                Ok(permit) => emit(Step::Run(permit)),
                Err(failure) => OpStart::Failed(failure),
            },

            // Disks.
            Op::EnsureBroker => emit(Step::EnsureBroker),
            Op::PrepareDisks { token, incoming } => emit(Step::MakeDisks {
                vm,
                token,
                incoming,
            }),
            Op::CreateDisk { token, device } => emit(Step::MakeNewDisk { vm, token, device }),
            Op::ReadDiskTokens => emit(Step::LookAtDisks { vm }),
            Op::ReadDiskTokensIfRefused => self.read_disk_tokens_if_refused(seen),
            Op::HoldIfForeign { found } => {
                self.hold_if_foreign(found, seen);
                OpStart::Done
            }
            Op::BeginPreparation { expects } => self.continue_with(self.begin_preparation(expects)),
            Op::EndUnlessPreparing { token } => self.end_if(!self.is_still_preparing(token)),

            // Snapshots.
            Op::Revert { token, from } => self.begin_revert(token, from, seen),
            Op::EndUnlessMerging { snapshot } => self.end_if(!self.is_still_merging(snapshot)),
            Op::Merge { .. } => self.begin_merge(seen),
            Op::ClaimRetired { token } => emit(Step::ClaimRetired { vm, token }),
            Op::CommitRetired { token } => emit(Step::CommitRetired { vm, token }),
            Op::SetSnapshots { ref kept } => self.set_snapshots(kept),
            Op::EnsureSnapshots { ref kept } => self.ensure_snapshots(kept),
            Op::ReportSnapshots {
                nonce,
                token,
                ref kept,
            } => match self.snapshot_report(seen.monitor(nonce), token, kept) {
                Some(report) => self.continue_with(report),
                None => OpStart::Done,
            },

            // Monitors.
            Op::SpawnMonitor { token, incoming } => self.spawn_monitor(token, incoming),
            Op::AwaitMonitor => emit(Step::Built),
            Op::SelectMonitor { nonce } => self.select_monitor(nonce, seen),
            Op::RekeyMonitor { token } => self.rekey_monitor(token),
            Op::SendPowerRequests { nonce } => emit(Step::TellWishes { nonce: nonce.0 }),
            Op::SetDevices { nonce } => emit(Step::SetDevices { nonce: nonce.0 }),
            Op::Refresh { nonce } => emit(Step::Refresh { nonce: nonce.0 }),
            Op::RefreshByToken { token } => monitors::refresh_by_token(token, seen),
            Op::RefreshIfUnstarted { nonce } => self.refresh_if_unstarted(nonce, seen),
            Op::EndIfRunning { nonce } => self.end_if(self.runs_as_owner(nonce, seen)),
            Op::StopGuest { token, forced } => monitors::stop_guest(token, forced, seen),
            Op::AwaitStop { token } => self.await_stop(token, seen),
            Op::Terminate { nonce, ref why } => monitors::terminate(seen.monitor(nonce), why),
            Op::TerminateSpawned { why } => monitors::terminate(self.proofs.monitor.as_ref(), why),

            // Migration.
            Op::PollDestination { migration } => self.poll_destination(migration, seen),
            Op::DelayPoll => migration::delay_poll(),
            Op::Send { migration } => self.send(migration),
            Op::CancelSend { migration } => migration::cancel_send(migration, seen),
            Op::CopyDisks { nonce, migration } => emit(Step::CopyDisks {
                nonce: nonce.0,
                migration,
            }),
            Op::FetchFiles { migration } => emit(Step::FetchFiles { migration }),
            Op::RecordClaim { token } => self.record_claim(token),
            Op::RequestRemoteCutover { migration, token } => {
                emit(Step::AskCommit { migration, token })
            }
            Op::ReportMigration { migration } => emit(Step::Report { vm, migration }),
        }
    }

    /// Completes the current operation, and runs `op` next.
    fn continue_with(&mut self, op: Op) -> OpStart {
        self.ops.push_front(op);
        OpStart::Done
    }

    /// Completes the current operation. If `is_over`, the action ends without a failure.
    fn end_if(&mut self, is_over: bool) -> OpStart {
        if is_over {
            self.ops.clear();
        }
        OpStart::Done
    }

    fn propose_unless_running(
        &mut self,
        token: Token,
        command: &Command,
        seen: &FlowContext,
    ) -> OpStart {
        // The decision used an older status, and the guest may have resumed since.
        let phase = seen.under(token).map(|monitor| monitor.phase);
        if phase == Some(MonitorPhase::Running) {
            return OpStart::Done;
        }
        let mut command = Box::new(command.clone());
        if let Command::Rekey { above, .. } = &mut *command {
            *above = self.proofs.above;
        }
        self.continue_with(Op::Propose(command))
    }

    fn begin_settle(&self) -> OpStart {
        match self.settle_time() {
            Some(settle) => OpStart::Step(Step::Wait {
                ns: settle.ms.saturating_mul(1_000_000),
                why: WaitReason::Settle(settle),
            }),
            None => OpStart::log("the VM is not in the cluster state"),
        }
    }

    /// Returns the time to wait for writes that the storage accepted before the claim; see
    /// [`crate::ownership::settle`].
    fn settle_time(&self) -> Option<Settle> {
        let vm = self.vm_record()?;
        let latency_us = self
            .proofs
            .monitor
            .as_ref()
            .map_or(0, |monitor| monitor.write_latency_p999_us);
        Some(match self.act {
            Some(Act::Start { .. } | Act::Revert { .. } | Act::SealSnapshots { .. }) => {
                self.state.settle_to_start(vm, latency_us)
            }
            _ => self.state.settle(vm, latency_us),
        })
    }

    fn begin_confirm(&mut self, seen: &FlowContext) -> OpStart {
        self.proofs.confirm_begun = Some((seen.now_ns, seen.lease_deadline_ns));
        OpStart::Step(Step::Confirm)
    }

    fn assume_confirmed(&mut self, seen: &FlowContext) -> OpStart {
        let (state, now) = (self.state.clone(), seen.now_ns);
        self.proofs.confirm = Some(Confirm::read(state, now, seen.lease_deadline_ns));
        OpStart::Done
    }

    fn read_disk_tokens_if_refused(&mut self, seen: &FlowContext) -> OpStart {
        let mut phases = seen.monitors.iter().map(|monitor| monitor.phase);
        if phases.any(|phase| phase == MonitorPhase::Refused) {
            self.ops.push_front(Op::ReadDiskTokens);
        }
        OpStart::Done
    }
}
