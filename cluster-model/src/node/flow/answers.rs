//! Handles the executor's answers, including failures, and computes the result of a flow.
//!
//! A *flow* carries out the node agent's actions for one VM, and [`Flow::next`] passes the answer to each step here.
//! Only a successful answer becomes a proof for the run permit. A failure normally drops the action's remaining
//! operations, and the agent decides again after a delay.
//!
//! A *claim* sets a fencing token on the VM's disk files, and is never repeated: an unanswered request may still reach
//! the storage later. Its token is then *burnt*, and the agent asks the log for a new one.

use super::op::{Op, propose_abort, propose_hotplug, propose_merge};
use super::{Answer, Failure, FailureKind, Flow, FlowContext, Next, READY_PATIENCE_NS};
use crate::ids::Token;
use crate::node::agent::{Act, Ended, FlowObservation};
use crate::node::permit::{ClaimAck, Confirm};
use crate::replicated::command::ReleaseReason;
use crate::replicated::state::{HotplugStep, MergeChange, Migration};
use crate::safeguards::Safeguard;

/// The delay after a failed flow before the next decision for its VM, in ns. It doubles with each failure.
const PAUSE_FIRST_NS: u64 = 50_000_000;
/// The longest such delay, in ns.
const PAUSE_MAX_NS: u64 = 2_000_000_000;
/// The longest delay if each attempt uses up a fencing token. A server that refuses usually does so for a long time.
const BURNT_PAUSE_MAX_NS: u64 = 30_000_000_000;
/// A destination's time to load the map of 1 GiB on a LUN, in ns. At worst that takes 32 reads, one after the other.
const MAP_PATIENCE_NS_PER_GIB: u64 = 100_000_000;

impl Flow {
    /// Returns the time for which a source waits for its destination's monitor.
    fn ready_patience_ns(&self) -> u64 {
        let files = self.vm_record().into_iter().flat_map(|vm| vm.written());
        let large = self.state.large_maps(&Vec::from_iter(files));
        let gib: u64 = large.iter().map(|(.., bytes)| *bytes >> 30).sum();
        READY_PATIENCE_NS + gib * MAP_PATIENCE_NS_PER_GIB
    }

    /// Checks the newest token on the VM's files. If it is ahead of this log, the next token must skip `apart` beyond
    /// it, unless the VM has a memory image. A start fails if the token was lost in a recovery, because the disk may
    /// now belong to another VM.
    fn check_disk_tokens(&mut self, newest: Token, apart: u32, seen: &FlowContext) {
        if self.has_lost_its_disks(&self.state, newest, seen) {
            // This replica may lag behind the entry that issued the token.
            self.ops.push_front(Op::HoldIfForeign { found: newest });
            self.ops.push_front(Op::Confirm);
        } else if newest > self.state.token_last {
            self.proofs.above = Some(Token(newest.0.saturating_add(apart)));
        }
        let unheard = self
            .vm_record()
            .filter(|_| matches!(self.act, Some(Act::Start { .. })));
        let unheard = unheard.filter(|vm| vm.unheard.is_some_and(|unheard| unheard.has(newest)));
        if let Some(name) = unheard.map(|vm| vm.name.clone()) {
            let why = format!(
                "a disk of {name} was claimed with fencing token {newest}, which is unknown because the cluster was recovered from an older state. The disk may now belong to another VM. If it belongs to {name}, run: clusterctl vm set {name} --accept-disks"
            );
            self.fail(Failure::new(FailureKind::NotItsDisks, why));
        } else if self.would_lower_token(newest) {
            let why = format!("another cluster has used the higher fencing token {newest}");
            self.fail(Failure::new(FailureKind::Burnt, why));
        }
    }

    /// Records the result of an operation, and queues any follow-up operations.
    pub(super) fn handle_answer(&mut self, op: Op, answer: Answer, seen: &FlowContext) {
        if let Answer::Failed(failure) = &answer
            && let Some(report) = self.preparation_failure(&op, failure)
        {
            self.ops = [report].into();
            self.failure = Some(failure.clone());
            return;
        }
        match (op, answer) {
            (_, Answer::Failed(failure)) if self.must_hold_after(&failure) => {
                self.stop_and_hold(failure, seen)
            }
            (op, Answer::Failed(failure)) => self.step_failed(op, failure),
            (Op::Claim { token, .. }, Answer::Done) => {
                let claim = ClaimAck::acknowledged(self.work.vm, token, seen.now_ns);
                self.proofs.claim = Some(claim);
            }
            (Op::AwaitMonitor, Answer::Monitor(monitor)) => {
                self.proofs.building = false;
                self.proofs.monitor = Some(monitor);
            }
            (Op::ReadDiskTokens, Answer::Newest { token, apart }) => {
                self.check_disk_tokens(token, apart, seen)
            }
            (Op::RekeyMonitor { .. }, Answer::Monitor(monitor)) => {
                self.proofs.monitor = Some(monitor)
            }
            (Op::Confirm, Answer::Confirmed(state)) => {
                if let Some((begun, lease)) = self.proofs.confirm_begun {
                    self.proofs.confirm = Some(Confirm::read(state, begun, lease));
                }
            }
            (Op::Revert { token, .. }, Answer::RevertFrom(next)) => {
                for op in self.revert_from(token, next).into_iter().rev() {
                    self.ops.push_front(op);
                }
            }
            (Op::Merge { snapshot }, Answer::Remaining(remaining)) => {
                let change = MergeChange::Copied {
                    snapshot,
                    remaining,
                };
                self.ops.push_front(propose_merge(self.work.vm, change));
            }
            (Op::PollDestination { .. }, Answer::Ready(ready)) => self.proofs.ready = Some(ready),
            (Op::PollDestination { migration }, Answer::NotReady { why, for_good }) => {
                let since = self.proofs.waits_since_ns.unwrap_or(seen.now_ns);
                let open = seen.state.migrations.get(&migration);
                let ended = !open.is_some_and(Migration::is_active);
                let late = seen.now_ns.saturating_sub(since) >= self.ready_patience_ns();
                if for_good || ended || late {
                    let why = format!("the destination's monitor is not ready: {why}");
                    self.step_failed(
                        Op::PollDestination { migration },
                        Failure::new(FailureKind::Host, why),
                    );
                } else {
                    self.ops.push_front(Op::PollDestination { migration });
                    self.ops.push_front(Op::DelayPoll);
                }
            }
            (
                op,
                Answer::Begin | Answer::Monitor(_) | Answer::Confirmed(_) | Answer::Newest { .. },
            )
            | (op, Answer::RevertFrom(_) | Answer::Remaining(_))
            | (op, Answer::Ready(_) | Answer::NotReady { .. }) => {
                // A mismatched answer is a bug in the executor, and must not count as a proof.
                let why = format!("unexpected answer to {op:?}");
                self.fail(Failure::new(FailureKind::Host, why));
            }
            (_, Answer::Done) => {}
        }
    }

    /// Handles a failed step: ignores it, reports it to the log, or fails the action.
    fn step_failed(&mut self, op: Op, failure: Failure) {
        if matches!(op, Op::AwaitMonitor) {
            self.proofs.building = false;
        }
        let claim_failed = match (&op, failure.kind) {
            (Op::Claim { .. }, FailureKind::Burnt) => Some(false),
            (Op::Claim { .. }, FailureKind::RefusedForGood) => Some(true),
            _ => None,
        };
        if claim_failed == Some(false) && !self.safeguards.hold(Safeguard::ClaimOnce) {
            return self.ops.push_front(op);
        }
        match (&self.act, claim_failed) {
            // An unresponsive monitor is terminated anyway.
            _ if matches!(op, Op::RefreshIfUnstarted { .. }) => {}
            // The next decision renews the token.
            (Some(Act::ClaimForCutover { .. }), Some(false)) => self.ops.clear(),
            // A new token would be refused too. The VM resumes on the source after the abort, with a new token.
            (Some(Act::ClaimForCutover { migration, .. }), Some(true)) => {
                self.ops = [propose_abort(*migration, &failure.why)].into();
            }
            (Some(Act::PrepareIncoming { migration, .. }), _)
                if matches!(op, Op::PrepareDisks { .. } | Op::FetchFiles { .. }) =>
            {
                self.ops = [propose_abort(*migration, &failure.why)].into();
                self.failure = Some(failure);
            }
            (Some(Act::CopyDisks { migration, .. }), _) if !matches!(op, Op::Propose(_)) => {
                self.ops = [propose_abort(*migration, &failure.why)].into();
                self.failure = Some(failure);
            }
            (Some(Act::Hotplug { vm, token, .. } | Act::SetDevices { vm, token, .. }), _)
                if matches!(op, Op::CreateDisk { .. })
                    || failure.kind == FailureKind::RefusedForGood =>
            {
                let why = failure.why.clone();
                self.ops = [propose_hotplug(*vm, *token, HotplugStep::Failed { why })].into();
                self.failure = Some(failure);
            }
            // Retries are bounded. The requester can queue the migration again.
            (Some(Act::Send { migration, .. }), _)
                if matches!(op, Op::PollDestination { .. } | Op::Send { .. }) =>
            {
                self.ops = [propose_abort(*migration, &failure.why)].into();
                self.failure = Some(failure);
            }
            _ => match op {
                Op::PrepareDisks { token, .. } => self.files_failed(token, failure),
                _ => self.fail(failure),
            },
        }
    }

    /// Fails the current action. A monitor that is still starting is awaited and then terminated.
    pub(super) fn fail(&mut self, failure: Failure) {
        self.ops.clear();
        if std::mem::take(&mut self.proofs.building) {
            self.ops.push_back(Op::AwaitMonitor);
            self.ops.push_back(Op::TerminateSpawned {
                why: "its fencing token was not claimed",
            });
        }
        self.failure.get_or_insert(failure);
    }

    /// Ends the current action and records its failure, if any.
    pub(super) fn conclude(&mut self) {
        let Some(act) = self.act.take() else {
            return;
        };
        let Some(failure) = self.failure.take() else {
            return;
        };
        self.failed = true;
        self.burnt |= failure.kind == FailureKind::Burnt;
        if let Act::Start { vm, token, .. }
        | Act::Revert { vm, token, .. }
        | Act::PrepareIncoming {
            vm,
            reserved: token,
            ..
        } = act
            && let Some(reason) = release_after(&failure)
        {
            self.learnt
                .push(FlowObservation::StartFailed(vm, token, reason));
        }
        // Later actions assume that the monitor has exited, so drop them if terminating it failed.
        if act.ends().is_some() {
            self.acts.clear();
        }
        self.failures.push((act, failure));
    }

    pub(super) fn finish(&mut self) -> Next {
        if self.work.acts.iter().any(Act::is_merge) {
            self.learnt.push(FlowObservation::MergeStepEnded);
        }
        let doubled = PAUSE_FIRST_NS.saturating_mul(1 << self.work.failures.min(10));
        Next::Over {
            ended: Ended {
                vm: self.work.vm,
                nonces: self.work.acts.iter().filter_map(Act::ends).collect(),
                is_flow: self.work.kind.is_some(),
                failed: self.failed,
                learnt: std::mem::take(&mut self.learnt),
            },
            pause_ns: match (self.failed, self.burnt) {
                (false, _) => 0,
                (true, false) => doubled.min(PAUSE_MAX_NS),
                (true, true) => doubled.min(BURNT_PAUSE_MAX_NS),
            },
        }
    }
}

/// Returns the reason to release a VM after a failed start, or `None` to retry on this node: a burnt token is replaced,
/// and the storage or the log may respond again.
fn release_after(failure: &Failure) -> Option<ReleaseReason> {
    let why = failure.why.clone();
    match failure.kind {
        FailureKind::Burnt | FailureKind::Storage | FailureKind::Log => None,
        FailureKind::RefusedForGood | FailureKind::Host => Some(ReleaseReason::StartFailed(why)),
        FailureKind::NotItsDisks => Some(ReleaseReason::NotItsDisks(why)),
    }
}
