//! Stops and holds a running VM whose disks another cluster has taken.
//!
//! Inside one log, a monitor that the storage refuses gets a new fencing token and continues. If another cluster has
//! claimed the disks, it may also have written them. The guest's memory then no longer matches its disks, and must
//! never run again.

use super::op::{Nonce, Op, propose};
use super::{Failure, FailureKind, Flow, FlowContext};
use crate::ids::Token;
use crate::node::agent::Act;
use crate::node::permit::Confirm;
use crate::replicated::apply::ownership::RAISED_BY_MAX;
use crate::replicated::command::{Command, ReleaseReason};
use crate::replicated::state::ClusterState;

impl Flow {
    /// Whether a re-key would resume a guest although a file carries a token that `state` did not issue.
    pub(super) fn has_lost_its_disks(
        &self,
        state: &ClusterState,
        found: Token,
        seen: &FlowContext,
    ) -> bool {
        let Some(Act::Rekey { vm, expects, .. }) = &self.act else {
            return false;
        };
        let vm = state.vms.get(vm);
        let Some(vm) = vm.filter(|vm| vm.ownership.token == *expects) else {
            return false;
        };
        seen.monitors.iter().any(|monitor| {
            monitor.token >= vm.ownership.image
                && state.is_foreign_token(vm, found, monitor.said_quiet)
        })
    }

    /// Whether a start must first get a token above `found`. A cluster that still runs the VM would take a lower one
    /// for a late claim of its own, and resume the guest.
    pub(super) fn would_lower_token(&self, found: Token) -> bool {
        let (Some(Act::Start { token, .. } | Act::Revert { token, .. }), Some(vm)) =
            (&self.act, self.vm_record())
        else {
            return false;
        };
        // A re-key ignores a token that is too far ahead.
        let ahead = found.0.saturating_sub(self.state.token_last.0);
        self.state.has_shared_disk(vm) && found >= *token && ahead <= RAISED_BY_MAX / 2
    }

    /// See [`Op::HoldIfForeign`].
    pub(super) fn hold_if_foreign(&mut self, found: Token, seen: &FlowContext) {
        let confirmed = self.proofs.confirm.as_ref().map(Confirm::state);
        let is_lost = confirmed.is_some_and(|state| self.has_lost_its_disks(state, found, seen));
        if let Some(name) = self.vm_record().filter(|_| is_lost).map(|vm| &vm.name) {
            let why = format!(
                "another cluster has claimed the disks of {name} with fencing token {found}. {}",
                self.state.duplicate_advice(name)
            );
            self.stop_and_hold(Failure::new(FailureKind::NotItsDisks, why), seen);
        }
    }

    /// Whether the executor found that another cluster owns the disks of a VM that has started here.
    pub(super) fn must_hold_after(&self, failure: &Failure) -> bool {
        failure.kind == FailureKind::NotItsDisks
            && matches!(
                self.act,
                Some(
                    Act::Rekey { .. }
                        | Act::TakeUpToken { .. }
                        | Act::Send { .. }
                        | Act::KeepSnapshots { .. }
                )
            )
    }

    /// Replaces the action's remaining operations. The monitors end first, so that no memory image outlives a crash
    /// of the daemon.
    pub(super) fn stop_and_hold(&mut self, failure: Failure, seen: &FlowContext) {
        let release = self.vm_record().map(|vm| Command::Release {
            vm: vm.id,
            node: self.me,
            expects: vm.ownership.token,
            reason: ReleaseReason::NotItsDisks(failure.why.clone()),
        });
        let why = "another cluster has taken its disks";
        let monitors = seen.monitors.iter();
        let ends = monitors.map(|monitor| Op::Terminate {
            nonce: Nonce(monitor.nonce),
            why: why.to_owned(),
        });
        self.ops = ends.chain(release.map(propose)).collect();
        self.failure = Some(failure);
    }
}
