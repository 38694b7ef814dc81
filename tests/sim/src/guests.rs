//! Simulates monitors: run permits, lease deadlines and requests from the daemon. Their phases are those of production
//! (`cluster_model::node::phase`).

mod io;
mod migration;
mod probes;

use cluster_model::node::phase::{self, Phase};
use cluster_model::ownership::lease_deadline::permit::Offered;
use cluster_model::{Arrival, MonitorView, Side, Token};
use rand::RngExt;

pub use self::probes::Probes;
use crate::matrix::{Stage, When};
use crate::monitor::{MigrationRole, MonitorCall};
use crate::mutants::Mutant;
use crate::storage::File;
use crate::world::{Endpoint, Event, MS, Message, S, World};

impl World {
    /// Validates a permit and runs the guest, or returns the reason for the refusal.
    fn permitted(&mut self, node: usize, nonce: u64, offered: &Offered) -> Result<(), String> {
        let now_ns = self.clock(node) * 1_000;
        let Some(monitor) = self.hosts[node].monitors.get_mut(&nonce) else {
            return Ok(());
        };
        let permit = monitor.accept(offered, now_ns);
        let permit = permit.map_err(|why| why.to_string())?;
        let after = monitor.phase.after(phase::Event::Permitted);
        after.map_err(|why| why.to_string())?;
        let admitted = monitor.lease_deadline.admit(permit, now_ns);
        admitted.map_err(|why| why.to_string())?;
        self.run_guest(node, nonce);
        Ok(())
    }

    fn run_guest(&mut self, node: usize, nonce: u64) {
        self.counts.runs += 1;
        let Some(monitor) = self.hosts[node].monitors.get_mut(&nonce) else {
            return;
        };
        let (vm, token) = (monitor.vm, monitor.token);
        monitor.phase = Phase::Running;
        monitor.in_guest = true;
        monitor.said_quiet = false;
        monitor.again.extend(monitor.kept_out.take());
        let deadline = monitor.deadline();
        let goes_on = std::mem::take(&mut monitor.goes_on_to_quiet);
        self.scene_runs();
        self.trace(|| format!("n{}: {vm} runs under {token}", node + 1));
        crate::invariants::runs(self, node, nonce);
        self.wake_guest(node, nonce);
        self.arm(node, nonce, deadline);
        if goes_on {
            self.quiet(node, nonce);
            if let Some(monitor) = self.hosts[node].monitors.get_mut(&nonce) {
                (monitor.phase, monitor.in_guest) = (Phase::Running, true);
            }
        }
    }

    /// Schedules the guest's next step, unless one is pending.
    fn wake_guest(&mut self, node: usize, nonce: u64) {
        let at = self.now + self.rng.random_range(MS..5 * MS);
        if let Some(monitor) = self.hosts[node].monitors.get_mut(&nonce)
            && !std::mem::replace(&mut monitor.ticking, true)
        {
            self.at(at, Event::Guest { node, nonce });
        }
    }

    /// Arms the deadline timer, which fires slightly late like a real one.
    pub fn arm(&mut self, node: usize, nonce: u64, deadline: u64) {
        let due = deadline.saturating_sub(self.clock(node));
        let late = if self.rng.random_ratio(1, 30) {
            self.rng.random_range(0..200 * MS)
        } else {
            self.rng.random_range(0..3 * MS)
        };
        let at = self.after(node, due) + late;
        self.at(at, Event::Deadline { node, nonce });
    }

    /// Sends a monitor's status to its daemon, sometimes with a long delay.
    pub fn publish(&mut self, node: usize, nonce: u64) {
        let clock = self.clock(node);
        let late = if self.rng.random_ratio(1, 25) {
            self.rng.random_range(0..500 * MS)
        } else {
            self.rng.random_range(10..2 * MS)
        };
        let Some(monitor) = self.hosts[node].monitors.get_mut(&nonce) else {
            return;
        };
        monitor.said += 1;
        let (said, view) = (monitor.said, Box::new(monitor.view(clock)));
        let event = Event::Arrive {
            from: Endpoint::Monitor(node, nonce),
            to: Endpoint::Daemon(node),
            message: Message::Status { said, view },
        };
        self.at(self.now + late, event);
    }

    /// Stores a monitor's status in its daemon, unless it is outdated.
    pub fn described(&mut self, node: usize, said: u64, view: MonitorView) {
        if let Some(daemon) = self.daemon(node)
            && let Some(known) = daemon.sight.get_mut(&view.nonce)
            && known.0 < said
        {
            *known = (said, view);
        }
    }

    pub fn end_monitor(&mut self, node: usize, nonce: u64, why: &str) {
        if let Some(monitor) = self.hosts[node].monitors.remove(&nonce) {
            let vm = monitor.vm;
            self.trace(|| format!("n{}: the monitor of {vm} ends: {why}", node + 1));
            self.stream_breaks(node, &monitor.part, "the other side ended");
            let late = self.now + self.rng.random_range(MS..100 * MS);
            let (from, to) = (Endpoint::Monitor(node, nonce), Endpoint::Daemon(node));
            let message = Message::Gone { nonce };
            self.at(late, Event::Arrive { from, to, message });
        }
    }

    /// Freezes the guest if its deadline has passed.
    pub fn deadline(&mut self, node: usize, nonce: u64) {
        let clock = self.clock(node);
        if self.mutant == Some(Mutant::NoFreeze) {
            return;
        }
        let Some(monitor) = self.hosts[node].monitors.get_mut(&nonce) else {
            return;
        };
        if monitor.outlasts() {
            let lapsed = monitor.deadline() <= clock && monitor.in_guest;
            self.counts.without_lease += u64::from(lapsed);
            return;
        }
        // A stopping guest's vCPUs are already paused, but its disk drain also ends with the lease.
        if monitor.lease_deadline.is_due(clock * 1_000) {
            monitor.expire();
            self.counts.freezes += 1;
            let vm = monitor.vm;
            self.trace(|| format!("n{}: {vm} freezes", node + 1));
            self.runs_by_itself(node, nonce);
            self.publish(node, nonce);
        }
    }

    /// Handles a daemon's request in a monitor.
    fn asked(&mut self, node: usize, nonce: u64, rpc: u64, call: MonitorCall) {
        let goes_on = self.mutant == Some(Mutant::QuietWhileRunning);
        let thaws = self.mutant == Some(Mutant::QuietSourceThaws);
        let Some(monitor) = self.hosts[node].monitors.get_mut(&nonce) else {
            return;
        };
        let older = |monitor: &crate::monitor::Monitor, token: Token| {
            (token < monitor.highest).then(|| format!("{token} is older than {}", monitor.highest))
        };
        let refused = match call {
            MonitorCall::Describe => None,
            MonitorCall::Run(offered) => {
                // The monitor has its own check against resuming after *quiet*. The mutant disables that too.
                if thaws && monitor.phase == (Phase::Quiet { rekeyed: false }) {
                    monitor.phase = Phase::Frozen;
                }
                self.permitted(node, nonce, &offered).err()
            }
            MonitorCall::Rekey(token, files) => {
                let refused = older(monitor, token);
                monitor.highest = monitor.highest.max(token);
                if monitor.phase == Phase::Stopping && goes_on {
                    monitor.step(phase::Event::GaveUp);
                    monitor.goes_on_to_quiet = true;
                }
                if refused.is_none() && monitor.token < token && monitor.phase == Phase::Running {
                    monitor.step(phase::Event::LeaseLapsed);
                }
                let refused = refused.or_else(|| {
                    let after = monitor.phase.after(phase::Event::Rekeyed);
                    after.err().map(|why| why.to_string())
                });
                if refused.is_none() {
                    // A frozen guest needs a permit for the new token.
                    if !monitor.lease_deadline.awaits_token() {
                        monitor.lease_deadline.rest();
                    }
                    let is_switched = |(copies, _): &mut (Vec<File>, Token)| *copies == files;
                    if monitor.said_quiet && monitor.copies.take_if(is_switched).is_some() {
                        monitor.files = files;
                        self.counts.switches += 1;
                    }
                    let wants =
                        monitor.in_doubt || monitor.phase == Phase::Refused { rekeyed: false };
                    if monitor.token != token || wants {
                        monitor.switch_token(token);
                    }
                    if monitor.again.is_empty() {
                        monitor.step(phase::Event::Rekeyed);
                    } else {
                        // The reply follows when all writes have been resent.
                        monitor.rekeying = Some(rpc);
                        return self.wake_guest(node, nonce);
                    }
                }
                refused
            }
            MonitorCall::KeepSnapshots(token, snapshots) => {
                let runs = matches!(monitor.phase, Phase::Running | Phase::Complete);
                let current = token == monitor.token && runs;
                let refused = older(monitor, token);
                if refused.is_none() && current {
                    monitor.snapshots = snapshots;
                    self.counts.snapshots += 1;
                }
                refused.or_else(|| (!current).then(|| "it is not running under that".to_owned()))
            }
            MonitorCall::TellWishes(token, since) => {
                let runs = token == monitor.token && monitor.phase == Phase::Running;
                let refused = older(monitor, token)
                    .or_else(|| (!runs).then(|| "it is not running under that".to_owned()));
                if refused.is_none() {
                    monitor.actions_applied = monitor.actions_applied.max(since);
                }
                refused
            }
            MonitorCall::Stop { token, forced } => {
                let refused = older(monitor, token);
                monitor.highest = monitor.highest.max(token);
                let refused = refused.or_else(|| {
                    let after = monitor.phase.after(phase::Event::ShutDown);
                    after.err().map(|why| why.to_string())
                });
                if refused.is_none() {
                    monitor.stop_asked = true;
                    monitor.in_guest = false;
                    if forced || monitor.phase != Phase::Running {
                        monitor.undrained = true;
                        monitor.step(phase::Event::ShutDown);
                    } else if monitor.suspends_on != Some(phase::Event::ShutDown) {
                        monitor.lease_deadline.stop();
                    }
                    let part = monitor.part.clone();
                    if let Some(part) = monitor.part.as_mut()
                        && part.side == Side::Source
                    {
                        part.failed = Some("the machine is being stopped".into());
                    }
                    self.stream_breaks(node, &part, "the machine is being stopped");
                }
                refused
            }
            MonitorCall::Send {
                migration,
                peer,
                peer_nonce,
            } => match monitor.phase {
                Phase::Running => {
                    self.begin_sending(node, nonce, migration, peer, peer_nonce);
                    None
                }
                phase => Some(format!("it is {phase}")),
            },
            MonitorCall::CopyDisks(migration, files, token) => match monitor.phase {
                _ if monitor.part.as_ref().is_some_and(|it| it.id == migration) => None,
                Phase::Running => {
                    let mut part = MigrationRole::new(migration, Side::Source, node, None);
                    part.welcomed = true;
                    (monitor.part, monitor.copies) = (Some(part), Some((files, token)));
                    let copied = self.now + self.rng.random_range(50 * MS..2 * S);
                    self.at(copied, Event::Copied { node, nonce });
                    None
                }
                phase => Some(format!("it is {phase}")),
            },
            MonitorCall::CancelSend(migration) => {
                let part = monitor.part.as_mut();
                if let Some(part) = part.filter(|part| part.id == migration) {
                    part.failed = Some("the migration was aborted".into());
                    self.give_up_cutover(node, nonce);
                }
                None
            }
        };
        self.reply(node, nonce, rpc, refused);
    }

    /// Replies to the daemon, with the monitor's current status.
    fn reply(&mut self, node: usize, nonce: u64, rpc: u64, refused: Option<String>) {
        let clock = self.clock(node);
        let Some(monitor) = self.hosts[node].monitors.get_mut(&nonce) else {
            return;
        };
        monitor.said += 1;
        let message = Message::MonitorReply {
            rpc,
            refused,
            said: monitor.said,
            view: Some(Box::new(monitor.view(clock))),
        };
        self.send(
            Endpoint::Monitor(node, nonce),
            Endpoint::Daemon(node),
            message,
        );
    }

    pub fn monitor_receives(&mut self, node: usize, nonce: u64, message: Message) {
        let now = self.now;
        match message {
            Message::Want { migration } => {
                let monitor = self.hosts[node].monitors.get(&nonce);
                let part = monitor.and_then(|monitor| monitor.part.as_ref());
                if let Some(part) = part.filter(|part| part.id == migration) {
                    let there = Endpoint::Monitor(part.peer, part.peer_nonce.unwrap_or(0));
                    let here = Endpoint::Monitor(node, nonce);
                    self.send(here, there, Message::Served { migration });
                }
            }
            Message::Served { migration } => self.memory_served(node, nonce, migration),
            Message::AllowStorageLease { allowed } => {
                self.allow_storage_lease(node, nonce, allowed)
            }
            Message::Answer { rpc, answer } if self.probe_answered(node, nonce, rpc, &answer) => {}
            Message::Answer { rpc, answer } => self.answered(node, nonce, rpc, answer),
            Message::Ask { rpc, call } => self.asked(node, nonce, rpc, call),
            Message::Hello {
                migration,
                nonce: sends,
            } => {
                if let Some(part) = self.receiving(node, nonce, migration) {
                    part.peer_nonce = Some(sends);
                    let there = Endpoint::Monitor(part.peer, sends);
                    let here = Endpoint::Monitor(node, nonce);
                    self.send(here, there, Message::Welcome { migration });
                }
            }
            Message::Welcome { migration } => {
                if let Some(monitor) = self.hosts[node].monitors.get_mut(&nonce)
                    && let Some(part) = monitor.part.as_mut()
                    && part.id == migration
                    && part.side == Side::Source
                {
                    part.welcomed = true;
                }
            }
            Message::Quiet { migration } => {
                if let Some(part) = self.receiving(node, nonce, migration) {
                    part.quiet_received = true;
                }
                self.publish(node, nonce);
            }
            Message::Final {
                migration,
                guest,
                post_copy,
            } => {
                if self.receiving(node, nonce, migration).is_some()
                    && let Some(monitor) = self.hosts[node].monitors.get_mut(&nonce)
                    && monitor.step(phase::Event::Arrived)
                {
                    monitor.guest = guest;
                    if let Some(part) = &mut monitor.part {
                        part.quiet_received = true;
                        if post_copy {
                            (part.memory, part.served) = (Arrival::Follows, (0, now));
                            self.at(now, Event::MissesMemory { node, nonce });
                        }
                    }
                    self.hypervisor_has_received(node, nonce);
                    if self.mutant == Some(Mutant::RunWithoutCutover) {
                        self.run_without_cutover(node, nonce);
                    }
                }
                self.publish(node, nonce);
                self.point(node, false, Stage::Complete, When::Done);
            }
            Message::Broken { migration, why } => {
                if let Some(monitor) = self.hosts[node].monitors.get_mut(&nonce)
                    && !matches!(monitor.phase, Phase::Complete)
                    && let Some(part) = &mut monitor.part
                    && part.id == migration
                    && part.failed.is_none()
                    && (part.side == Side::Source || monitor.phase == Phase::Incoming)
                {
                    part.failed = Some(why);
                    self.hypervisor_loses_stream(node, nonce);
                    self.give_up_cutover(node, nonce);
                }
                self.publish(node, nonce);
            }
            _ => {}
        }
    }
}
