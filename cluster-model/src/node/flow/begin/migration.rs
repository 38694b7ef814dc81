//! Starts the operations of a migration.

use crate::ids::{MigrationId, Token};
use crate::node::agent::{FlowObservation, MonitorPhase, MonitorView, Side};
use crate::node::flow::{Flow, FlowContext, OpStart, Step, WaitReason};

/// The polling interval for a destination that is not ready.
const DESTINATION_POLL_NS: u64 = 10_000_000;

impl Flow {
    /// Polls the destination until it is ready, the migration ends or the wait times out.
    pub(super) fn poll_destination(&mut self, id: MigrationId, seen: &FlowContext) -> OpStart {
        let running = |monitor: &&MonitorView| monitor.phase == MonitorPhase::Running;
        let Some(migration) = self.state.migrations.get(&id) else {
            self.ops.clear();
            return OpStart::Done;
        };
        if self.proofs.monitor.is_none() {
            // If the monitor has exited or is no longer running, leave the VM to the agent's next decision.
            let Some(monitor) = seen.monitors.iter().find(running) else {
                self.ops.clear();
                return OpStart::Done;
            };
            self.proofs.monitor = Some(monitor.clone());
        }
        self.proofs.waits_since_ns.get_or_insert(seen.now_ns);
        OpStart::Step(Step::AskReady {
            to: migration.to,
            migration: id,
            nonce: self.proofs.monitor.as_ref().map_or(0, |found| found.nonce),
        })
    }

    pub(super) fn send(&mut self, id: MigrationId) -> OpStart {
        let (Some(migration), Some(monitor), Some(ready)) = (
            self.state.migrations.get(&id),
            self.proofs.monitor.as_ref(),
            self.proofs.ready.take(),
        ) else {
            return OpStart::host("the destination is not known");
        };
        let Some(record) = self.vm_record() else {
            return OpStart::host("the VM is not in the cluster state");
        };
        OpStart::Step(Step::Send {
            nonce: monitor.nonce,
            migration: id,
            ready,
            options: migration.options.in_force(record, &self.state),
        })
    }

    pub(super) fn record_claim(&mut self, token: Token) -> OpStart {
        let vm = self.work.vm;
        self.learnt.push(FlowObservation::Claimed(vm, token));
        OpStart::Done
    }
}

pub(super) fn delay_poll() -> OpStart {
    OpStart::Step(Step::Wait {
        ns: DESTINATION_POLL_NS,
        why: WaitReason::Destination,
    })
}

pub(super) fn cancel_send(migration: MigrationId, seen: &FlowContext) -> OpStart {
    let is_source = |monitor: &&MonitorView| {
        let part = monitor.migration.as_ref();
        part.is_some_and(|part| part.id == migration && part.side == Side::Source)
    };
    match seen.monitors.iter().find(is_source) {
        Some(monitor) => OpStart::Step(Step::CancelSend {
            nonce: monitor.nonce,
            migration,
        }),
        None => OpStart::Done,
    }
}
