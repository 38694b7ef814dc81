//! Models the monitors. Each guest checks at every write that its disk is as its memory expects.

use cluster_model::node::agent::{MonitorMigration, MonitorPhase, MonitorView};
use cluster_model::node::flow::{Answer, Failure, FailureKind, Flow, Ready, Step};
use cluster_model::{ClusterState, MigrationId, Side, Token, VmId};
use rand::RngExt;

use super::agent::Executed;
use super::storage::{FileKey, disk_of};
use super::{History, IDS};

#[derive(Clone, Debug)]
pub(super) struct Monitor {
    pub(super) view: MonitorView,
    disk: FileKey,
    /// The number of writes that the guest's memory expects on the disk; `None` before it has any memory.
    sees: Option<u64>,
    /// The nonce of the monitor that this one is sending to.
    sends_to: Option<u64>,
}

fn part(id: MigrationId, side: Side) -> MonitorMigration {
    MonitorMigration {
        id,
        side,
        quiet_received: false,
        blackout_ms: 0,
        failed: None,
        memory: Default::default(),
    }
}

fn gone() -> Failure {
    Failure::new(FailureKind::Host, "the monitor is gone")
}

impl Monitor {
    fn fail_transfer(&mut self, why: &str) {
        self.sends_to = None;
        if let Some(part) = &mut self.view.migration {
            part.failed = Some(why.into());
        }
    }
}

impl History {
    pub(super) fn start_monitor(
        &mut self,
        side: usize,
        state: &ClusterState,
        vm: VmId,
        token: Token,
        incoming: Option<MigrationId>,
    ) {
        let view = MonitorView {
            vm,
            token,
            nonce: self.random.random(),
            phase: incoming.map_or(MonitorPhase::Ready, |_| MonitorPhase::Incoming),
            said_quiet: false,
            writes_unanswered: false,
            write_latency_p999_us: 0,
            stop_asked: false,
            undrained: false,
            reboots: 0,
            to_restart: false,
            snapshots: Vec::new(),
            attends: Default::default(),
            migration: incoming.map(|id| part(id, Side::Destination)),
            failure: None,
            lease_deadline_passed: false,
        };
        let monitor = Monitor {
            view,
            disk: disk_of(state, &state.vms[&vm]),
            sees: None,
            sends_to: None,
        };
        self.monitors[side].insert(monitor.view.nonce, monitor);
    }

    fn monitor(&mut self, side: usize, nonce: u64) -> Result<&mut Monitor, Failure> {
        self.monitors[side].get_mut(&nonce).ok_or_else(gone)
    }

    pub(super) fn call_monitor(&mut self, side: usize, flow: &Flow, step: &Step) -> Executed {
        match step {
            Step::Built => {
                let is_new = |it: &&Monitor| it.view.vm == flow.vm() && it.sees.is_none();
                let monitor = self.monitors[side].values().find(is_new);
                return Ok(Some(Answer::Monitor(
                    monitor.ok_or_else(gone)?.view.clone(),
                )));
            }
            Step::Rekey { nonce, token } => {
                let view = &mut self.monitor(side, *nonce)?.view;
                view.token = *token;
                return Ok(Some(Answer::Monitor(view.clone())));
            }
            Step::Run(permit) => {
                let disk = self.monitor(side, permit.nonce())?.disk.clone();
                let writes = self.files.get(&disk).map(|file| file.writes);
                let monitor = self.monitor(side, permit.nonce())?;
                monitor.sees = monitor.sees.or(writes);
                (monitor.view.phase, monitor.view.said_quiet) = (MonitorPhase::Running, false);
            }
            Step::End { nonce, .. } => drop(self.monitors[side].remove(nonce)),
            Step::Stop { nonce, .. } => {
                let view = &mut self.monitor(side, *nonce)?.view;
                (view.phase, view.stop_asked) = (MonitorPhase::Stopped, true);
            }
            Step::AskReady { migration, .. } => return Ok(Some(self.ask_ready(side, *migration))),
            Step::Send {
                nonce,
                migration,
                ready,
                ..
            } => {
                let monitor = self.monitor(side, *nonce)?;
                monitor.view.migration = Some(part(*migration, Side::Source));
                monitor.sends_to = ready.addresses[0].parse().ok();
            }
            Step::CancelSend { nonce, .. } => {
                self.monitor(side, *nonce)?.fail_transfer("cancelled")
            }
            _ => unreachable!("the VM has no snapshots, and its devices do not change: {step:?}"),
        }
        Ok(Some(Answer::Done))
    }

    fn ask_ready(&self, side: usize, migration: MigrationId) -> Answer {
        let export = self.logs[side].remotes.exports.get(&migration);
        let import = export.and_then(|it| self.logs[1 - side].remotes.import(IDS[side], it.key));
        let waits = |monitor: &&Monitor| {
            let receives = monitor.view.migration.as_ref().map(|part| part.id);
            monitor.view.phase == MonitorPhase::Incoming && receives == import.map(|(id, _)| id)
        };
        match self.monitors[1 - side].values().find(waits) {
            Some(monitor) => Answer::Ready(Ready {
                addresses: vec![monitor.view.nonce.to_string()],
                fingerprint: Vec::new(),
            }),
            None => Answer::NotReady {
                why: "it has no monitor".into(),
                for_good: import.is_none(),
            },
        }
    }

    /// Lets each running guest write once, and completes its outgoing migration.
    pub(super) fn run_monitors(&mut self, side: usize) -> Result<(), String> {
        let mut monitors = std::mem::take(&mut self.monitors[side]);
        for monitor in monitors.values_mut() {
            // A destination gives up on a source that does not connect.
            if monitor.view.phase == MonitorPhase::Incoming && self.random.random_ratio(1, 8) {
                monitor.fail_transfer("the source did not connect");
            }
            if monitor.view.phase == MonitorPhase::Running {
                self.write(monitor)?;
            }
            if let (MonitorPhase::Running, Some(peer)) = (monitor.view.phase, monitor.sends_to) {
                self.send(side, monitor, peer);
            }
        }
        self.monitors[side] = monitors;
        Ok(())
    }

    fn write(&mut self, monitor: &mut Monitor) -> Result<(), String> {
        let file = self.files.get_mut(&monitor.disk);
        let file = file.ok_or("a running guest's disk is gone")?;
        if file.token != monitor.view.token {
            monitor.view.phase = MonitorPhase::Refused;
        } else if (monitor.sees, file.writes) == (Some(self.writes), self.writes) {
            self.writes += 1;
            (file.writes, monitor.sees) = (self.writes, Some(self.writes));
        } else {
            let (sees, writes) = (monitor.sees, self.writes);
            return Err(format!(
                "a guest that has seen {sees:?} of {writes} writes runs on {file:?}"
            ));
        }
        Ok(())
    }

    /// Pauses the guest, and transfers its memory and disk.
    fn send(&mut self, side: usize, source: &mut Monitor, peer: u64) {
        let Some(destination) = self.monitors[1 - side].get_mut(&peer) else {
            return source.fail_transfer("the destination is gone");
        };
        (source.view.phase, source.view.said_quiet) = (MonitorPhase::Quiet, true);
        source.sends_to = None;
        (destination.view.phase, destination.sees) = (MonitorPhase::Complete, source.sees);
        if let Some(part) = &mut destination.view.migration {
            part.quiet_received = true;
        }
        let disk = destination.disk.clone();
        self.copy(&source.disk, &disk);
    }
}
