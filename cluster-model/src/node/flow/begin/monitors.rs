//! Starts the operations that spawn, re-key, inspect and stop a VM's monitor process.

use crate::ids::{MigrationId, Token};
use crate::node::agent::{Act, MonitorPhase, MonitorView, UNSTARTED};
use crate::node::flow::op::{Nonce, Op};
use crate::node::flow::{Flow, FlowContext, OpStart, Remark, STOP_PATIENCE_NS, Step, WaitReason};

/// The polling interval for a stopping monitor.
const STOP_POLL_NS: u64 = 50_000_000;

impl Flow {
    pub(super) fn spawn_monitor(&mut self, token: Token, incoming: Option<MigrationId>) -> OpStart {
        self.proofs.building = true;
        OpStart::Step(Step::Build {
            vm: self.work.vm,
            token,
            incoming,
        })
    }

    pub(super) fn rekey_monitor(&self, token: Token) -> OpStart {
        let is_after_cutover = matches!(self.act, Some(Act::RunAfterCutover { .. }));
        match &self.proofs.monitor {
            Some(monitor) if monitor.token == token && is_after_cutover => OpStart::Done,
            Some(monitor) => OpStart::Step(Step::Rekey {
                nonce: monitor.nonce,
                token,
            }),
            None => OpStart::host("the VM has no monitor to receive the new fencing token"),
        }
    }

    pub(super) fn refresh_if_unstarted(&mut self, nonce: Nonce, seen: &FlowContext) -> OpStart {
        let phase = seen.monitor(nonce).map(|monitor| monitor.phase);
        // A newer status may have arrived since the decision.
        let seemed_unstarted = matches!(&self.act, Some(Act::Kill { why, .. }) if why == UNSTARTED);
        if phase != Some(MonitorPhase::Ready) && !seemed_unstarted {
            return OpStart::Done;
        }
        self.ops.push_front(Op::EndIfRunning { nonce });
        OpStart::Step(Step::Refresh { nonce: nonce.0 })
    }

    /// Whether the monitor is running under this node's current token.
    pub(super) fn runs_as_owner(&self, nonce: Nonce, seen: &FlowContext) -> bool {
        seen.monitor(nonce).is_some_and(|monitor| {
            let record = seen.state.vms.get(&self.work.vm).map(|vm| &vm.ownership);
            let mine = record.is_some_and(|record| {
                record.owner == Some(self.me) && record.token == monitor.token
            });
            monitor.phase == MonitorPhase::Running && mine
        })
    }

    /// Polls until the guest has stopped, and forces the stop after [`STOP_PATIENCE_NS`].
    pub(super) fn await_stop(&mut self, token: Token, seen: &FlowContext) -> OpStart {
        let Some(monitor) = seen.under(token) else {
            return OpStart::Done;
        };
        // The monitor times a guest's shutdown itself. The flow ends, so that a thaw, a re-key or a forced stop can follow.
        if monitor.phase != MonitorPhase::Running || monitor.attends.shutdown_timeout_s.is_some() {
            return OpStart::Done;
        }
        let since = *self.proofs.waits_since_ns.get_or_insert(seen.now_ns);
        let waited_ns = seen.now_ns.saturating_sub(since);
        if waited_ns >= STOP_PATIENCE_NS {
            let vm = self.work.vm;
            self.remarks.push(Remark::DidNotStop { vm, waited_ns });
            self.ops.push_front(Op::Refresh {
                nonce: Nonce(monitor.nonce),
            });
            self.ops.push_front(Op::StopGuest {
                token,
                forced: true,
            });
            return OpStart::Done;
        }
        self.ops.push_front(Op::AwaitStop { token });
        OpStart::Step(Step::Wait {
            ns: STOP_POLL_NS,
            why: WaitReason::Stop,
        })
    }
}

pub(super) fn refresh_by_token(token: Token, seen: &FlowContext) -> OpStart {
    match seen.under(token) {
        Some(monitor) => OpStart::Step(Step::Refresh {
            nonce: monitor.nonce,
        }),
        None => OpStart::Done,
    }
}

pub(super) fn stop_guest(token: Token, forced: bool, seen: &FlowContext) -> OpStart {
    match seen.under(token) {
        Some(monitor) => OpStart::Step(Step::Stop {
            nonce: monitor.nonce,
            token,
            forced,
        }),
        None => OpStart::Done,
    }
}

pub(super) fn terminate(monitor: Option<&MonitorView>, why: &str) -> OpStart {
    match monitor {
        Some(monitor) => OpStart::Step(Step::End {
            nonce: monitor.nonce,
            why: why.to_owned(),
        }),
        None => OpStart::Done,
    }
}
