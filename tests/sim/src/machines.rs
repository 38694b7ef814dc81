//! Simulates monitors: run permits, lease deadlines and requests from the daemon. Their phases are those of production
//! (`cluster_model::node::phase`).

use cluster_model::node::phase::{self, Phase};
use cluster_model::ownership::lease_deadline::permit::Offered;
use cluster_model::{Arrival, LogIndex, MigrationId, MonitorView, Side, Token, VmId};
use rand::Rng;

use crate::matrix::{Stage, When};
use crate::monitor::{Guest, Monitor, MonitorCall, Part, Pending};
use crate::mutants::Mutant;
use crate::storage::{Answer, BLOCKS, Call, File};
use crate::world::{Event, MS, Message, Place, S, World};

/// The timeout of a guest's storage call.
const CALL_PATIENCE: u64 = 2 * S;
/// Returns the number of writes between flushes. It sometimes exceeds the number of blocks, so that unflushed data is
/// overwritten.
fn writes(guest: &Guest) -> usize {
    match guest.written / 16 % 4 {
        0 => BLOCKS + 3,
        _ => 3,
    }
}
/// The interval of a post-copy destination's page requests.
const MEMORY_LOOK: u64 = 100 * MS;
/// Post-copy completes after a small multiple of this many replies.
const SERVES_MIN: u64 = 3;
/// A post-copy guest pauses after this long without a reply.
const MEMORY_PATIENCE: u64 = S;
/// The number of times that a source checks for the destination's first reply.
const WELCOME_LOOKS: u32 = 20;
/// The interval of those checks.
const WELCOME_PAUSE: u64 = 500 * MS;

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
        let admitted = monitor.fuse.admit(permit, now_ns);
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
        self.say(|| format!("n{}: {vm} runs under {token}", node + 1));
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
        let late = match self.rng.random_ratio(1, 30) {
            true => self.rng.random_range(0..200 * MS),
            false => self.rng.random_range(0..3 * MS),
        };
        let at = self.after(node, due) + late;
        self.at(at, Event::Deadline { node, nonce });
    }

    /// Sends a monitor's status to its daemon, sometimes with a long delay.
    pub fn publish(&mut self, node: usize, nonce: u64) {
        let clock = self.clock(node);
        let late = match self.rng.random_ratio(1, 25) {
            true => self.rng.random_range(0..500 * MS),
            false => self.rng.random_range(10..2 * MS),
        };
        let Some(monitor) = self.hosts[node].monitors.get_mut(&nonce) else {
            return;
        };
        monitor.said += 1;
        let (said, view) = (monitor.said, Box::new(monitor.view(clock)));
        let event = Event::Arrive {
            from: Place::Monitor(node, nonce),
            to: Place::Daemon(node),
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
            self.say(|| format!("n{}: the monitor of {vm} ends: {why}", node + 1));
            self.stream_breaks(node, &monitor.part, "the other side ended");
            let late = self.now + self.rng.random_range(MS..100 * MS);
            let (from, to) = (Place::Monitor(node, nonce), Place::Daemon(node));
            let message = Message::Gone { nonce };
            self.at(late, Event::Arrive { from, to, message });
        }
    }

    fn stream_breaks(&mut self, node: usize, part: &Option<Part>, why: &str) {
        if let Some(part) = part
            && let Some(nonce) = part.peer_nonce
            && part.failed.is_none()
        {
            let message = Message::Broken {
                migration: part.id,
                why: why.into(),
            };
            let to = Place::Monitor(part.peer, nonce);
            self.send(Place::Monitor(node, 0), to, message);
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
        if monitor.runs_until_fenced {
            let lapsed = monitor.deadline() <= clock && monitor.in_guest;
            self.counts.without_lease += u64::from(lapsed);
            return;
        }
        // A stopping guest's vCPUs are already paused, but its disk drain also ends with the lease.
        if monitor.fuse.is_due(clock * 1_000) {
            monitor.step(phase::Event::LeaseLapsed);
            let vm = monitor.vm;
            self.say(|| format!("n{}: {vm} freezes", node + 1));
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
                    let is_switched = |(copies, _): &mut (Vec<File>, Token)| *copies == files;
                    if monitor.said_quiet && monitor.copies.take_if(is_switched).is_some() {
                        monitor.files = files;
                        self.counts.switches += 1;
                    }
                    let wants =
                        monitor.in_doubt || monitor.phase == Phase::Refused { rekeyed: false };
                    if monitor.token != token || wants {
                        monitor.take_up(token);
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
                    monitor.wishes = monitor.wishes.max(since);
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
                    } else {
                        monitor.fuse.stop();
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
                    let mut part = Part::new(migration, Side::Source, node, None);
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
        let message = Message::Told {
            rpc,
            refused,
            said: monitor.said,
            view: Some(Box::new(monitor.view(clock))),
        };
        self.send(Place::Monitor(node, nonce), Place::Daemon(node), message);
    }

    /// Abandons a cutover before *quiet*. The guest resumes under its previous permit if the lease is still valid.
    fn give_up_cutover(&mut self, node: usize, nonce: u64) {
        let now_ns = self.clock(node) * 1_000;
        if let Some(monitor) = self.hosts[node].monitors.get_mut(&nonce)
            && monitor.phase == Phase::Stopping
        {
            monitor.step(phase::Event::GaveUp);
            let permit = monitor.cutover_permit.take();
            if permit.is_some_and(|permit| monitor.fuse.admit(permit, now_ns).is_ok()) {
                monitor.step(phase::Event::Permitted);
                let deadline = monitor.deadline();
                self.arm(node, nonce, deadline);
            } else {
                monitor.fuse.rest();
            }
            self.publish(node, nonce);
        }
    }

    /// Performs one step of the guest and its disk.
    pub fn guest_step(&mut self, node: usize, nonce: u64) {
        let (clock, now) = (self.clock(node), self.now);
        let next = self.now + self.rng.random_range(15 * MS..60 * MS);
        let look_at_disk = self.rng.random_ratio(1, 6);
        let enters_late = self.mutant == Some(Mutant::EntersPastDeadline);
        let witnesses = &self.truth.witness;
        let Some(monitor) = self.hosts[node].monitors.get_mut(&nonce) else {
            return;
        };
        let witness = witnesses.get(&monitor.vm).copied().unwrap_or(0);
        // A vCPU checks the deadline before it enters the guest.
        let open = monitor.phase == Phase::Running && !monitor.stop_asked;
        let ahead = clock < monitor.deadline() || monitor.runs_until_fenced;
        monitor.in_guest = open && (ahead || enters_late || self.mutant == Some(Mutant::NoFreeze));
        if open && !monitor.in_guest {
            monitor.ticking = false;
            return self.deadline(node, nonce);
        }
        let executes = monitor.in_guest;
        let stopping = monitor.phase == Phase::Stopping;
        let stops = monitor.phase == Phase::Running && monitor.stop_asked;
        let rekeys = monitor.rekeying.is_some();
        if !(executes || stopping || stops || rekeys) {
            monitor.ticking = false;
            return;
        }
        let idle = monitor.calls.is_empty();
        let (vm, token) = (monitor.vm, monitor.token);
        let files = monitor.files.clone();
        let reads = || {
            let read = |(at, file): (usize, &File)| {
                let call = Call::Read { file: *file, token };
                (Pending::Read(at, witness), call)
            };
            files.iter().enumerate().map(read).collect()
        };
        let write = |monitor: &Monitor, sequence| {
            let call = Call::Write {
                vm,
                file: files[monitor.file_of(sequence)],
                token,
                sequence,
            };
            vec![(Pending::Write(sequence), call)]
        };
        let mut calls: Vec<(Pending, Call)> = Vec::new();
        if executes {
            monitor.guest.steps += 1;
        }
        if monitor.in_doubt {
            // The disk waits for a re-key.
        } else if idle && !monitor.again.is_empty() {
            let number = match self.mutant {
                Some(Mutant::ResentInDisorder) => monitor.again.pop().unwrap_or(0),
                _ => monitor.again.remove(0),
            };
            calls = write(monitor, number);
        } else if rekeys {
            if idle {
                monitor.step(phase::Event::Rekeyed);
                if let Some(rpc) = monitor.rekeying.take() {
                    self.reply(node, nonce, rpc, None);
                }
            }
        } else if !monitor.guest.booted && executes {
            if idle {
                monitor.read.clear();
                calls = reads();
            }
        } else if idle
            && (monitor.guest.uncommitted.len() >= writes(&monitor.guest)
                || ((stopping || stops) && !monitor.guest.uncommitted.is_empty()))
        {
            let upto = monitor.guest.written;
            let mut dirty: Vec<usize> = monitor
                .guest
                .uncommitted
                .keys()
                .copied()
                .map(|number| monitor.file_of(number))
                .collect();
            dirty.sort_unstable();
            dirty.dedup();
            let commit = |at: usize| {
                let call = Call::Commit {
                    file: files[at],
                    token,
                };
                (Pending::Commit(at, upto), call)
            };
            calls = dirty.into_iter().map(commit).collect();
        } else if stopping && (idle || self.mutant == Some(Mutant::QuietWithWritesOut)) {
            monitor.ticking = false;
            return self.quiet(node, nonce);
        } else if idle && stops {
            monitor.step(phase::Event::ShutDown);
            monitor.ticking = false;
            return self.publish(node, nonce);
        } else if executes && idle && look_at_disk {
            calls = reads();
        } else if executes
            && monitor.again.is_empty()
            && monitor.calls.len() < 2
            // A guest never overwrites a block that has an outstanding write.
            && monitor.calls.values().all(|(_, what, _)| {
                let next = monitor.guest.written + 1;
                matches!(what, Pending::Write(number) if (next - number) as usize != BLOCKS)
            })
            && monitor.guest.uncommitted.len() + monitor.calls.len() < writes(&monitor.guest)
        {
            monitor.guest.written += 1;
            let number = monitor.guest.written;
            monitor.guest.expects[number as usize % BLOCKS] = number;
            calls = write(monitor, number);
        }
        for (what, call) in calls {
            let rpc = self.number();
            if let Some(monitor) = self.hosts[node].monitors.get_mut(&nonce) {
                let token = monitor.token;
                monitor.calls.insert(rpc, (now, what, token));
            }
            let there = Place::Server(call.file().server);
            self.send(
                Place::Monitor(node, nonce),
                there,
                Message::Call { rpc, call },
            );
            let late = self.now + CALL_PATIENCE;
            self.at(late, Event::CallLate { node, nonce, rpc });
        }
        self.at(next, Event::Guest { node, nonce });
    }

    /// Lets an external hypervisor briefly run a paused guest without a permit. The monitor holds the guest's write
    /// until the next permit.
    fn runs_by_itself(&mut self, node: usize, nonce: u64) {
        self.hypervisor_fails(node, nonce);
        let Some(monitor) = self.hosts[node].monitors.get_mut(&nonce) else {
            return;
        };
        let has_room = monitor.kept_out.is_none()
            && monitor.again.is_empty()
            && monitor.calls.is_empty()
            && monitor.guest.uncommitted.len() < 2;
        if !crate::hypervisor::is_foreign(nonce) || !monitor.guest.booted || !has_room {
            return;
        }
        monitor.guest.written += 1;
        let number = monitor.guest.written;
        monitor.guest.expects[number as usize % BLOCKS] = number;
        if self.mutant != Some(Mutant::EffectsUngated) {
            monitor.kept_out = Some(number);
            return;
        }
        let (vm, token) = (monitor.vm, monitor.token);
        let file = monitor.files[monitor.file_of(number)];
        let call = Call::Write {
            vm,
            file,
            token,
            sequence: number,
        };
        let rpc = self.number();
        let (here, there) = (Place::Monitor(node, nonce), Place::Server(file.server));
        self.send(here, there, Message::Call { rpc, call });
    }

    /// Handles the timeout of a storage call. The outcome of a write is then unknown.
    pub fn call_late(&mut self, node: usize, nonce: u64, rpc: u64) {
        let Some(monitor) = self.hosts[node].monitors.get_mut(&nonce) else {
            return;
        };
        let Some((_, what, token)) = monitor.calls.get(&rpc).cloned() else {
            return;
        };
        if token != monitor.token {
            return;
        }
        match what {
            // These calls are safe to repeat.
            Pending::Read(..) | Pending::Commit(..) => {
                monitor.calls.remove(&rpc);
            }
            Pending::Write(_) => {
                monitor.in_doubt = true;
                self.refuse(node, nonce, "a write has no answer");
            }
        }
    }

    /// Stops the guest until its disks get a new token.
    fn refuse(&mut self, node: usize, nonce: u64, why: &str) {
        let goes_on = self.mutant == Some(Mutant::QuietWhileRunning);
        let Some(monitor) = self.hosts[node].monitors.get_mut(&nonce) else {
            return;
        };
        let was = monitor.phase;
        if matches!(was, Phase::Stopped | Phase::Failed) {
            return;
        }
        if goes_on && was == Phase::Stopping {
            monitor.goes_on_to_quiet = true;
        }
        monitor.step(phase::Event::DiskRefused);
        let rekeying = monitor.rekeying.take();
        let vm = monitor.vm;
        let part = monitor.part.clone();
        let sends = matches!(was, Phase::Running | Phase::Frozen | Phase::Stopping);
        if let Some(part) = &mut monitor.part
            && part.side == Side::Source
            && part.failed.is_none()
            && sends
            && !goes_on
        {
            part.failed = Some("the guest's disk stopped".into());
        }
        self.say(|| format!("n{}: {vm} is refused: {why}", node + 1));
        if part.as_ref().is_some_and(|part| part.side == Side::Source) && sends && !goes_on {
            self.stream_breaks(node, &part, why);
        }
        if let Some(rpc) = rekeying {
            self.reply(node, nonce, rpc, Some(why.to_owned()));
        }
        self.publish(node, nonce);
    }

    /// Requests missing pages during post-copy, and pauses the guest if the source is silent.
    pub fn misses_memory(&mut self, node: usize, nonce: u64) {
        let now = self.now;
        let Some(monitor) = self.hosts[node].monitors.get_mut(&nonce) else {
            return;
        };
        let Some(part) = monitor
            .part
            .as_mut()
            .filter(|part| part.memory != Arrival::Whole)
        else {
            return;
        };
        let (migration, peer) = (part.id, (part.peer, part.peer_nonce.unwrap_or(0)));
        if now - part.served.1 > MEMORY_PATIENCE {
            let heard_before = part.memory == Arrival::Follows;
            part.memory = Arrival::CutOff;
            let ran = monitor.phase == Phase::Running;
            monitor.step(phase::Event::MemoryCutOff);
            if ran || heard_before {
                self.publish(node, nonce);
            }
        }
        let (here, there) = (Place::Monitor(node, nonce), Place::Monitor(peer.0, peer.1));
        self.send(here, there, Message::Want { migration });
        self.at(now + MEMORY_LOOK, Event::MissesMemory { node, nonce });
    }

    /// Receives some of the missing pages.
    fn memory_served(&mut self, node: usize, nonce: u64, migration: MigrationId) {
        let now = self.now;
        let Some(part) = self.receiving(node, nonce, migration) else {
            return;
        };
        if part.memory == Arrival::Whole {
            return;
        }
        let heard_before = part.memory == Arrival::Follows;
        part.served = (part.served.0 + 1, now);
        part.memory = match part.served.0 > SERVES_MIN + migration.0 % 7 * SERVES_MIN {
            true => Arrival::Whole,
            false => Arrival::Follows,
        };
        let whole = part.memory == Arrival::Whole;
        self.counts.post_copies += u64::from(whole);
        if whole || !heard_before {
            self.publish(node, nonce);
        }
    }

    pub fn monitor_hears(&mut self, node: usize, nonce: u64, message: Message) {
        let now = self.now;
        match message {
            Message::Want { migration } => {
                let monitor = self.hosts[node].monitors.get(&nonce);
                let part = monitor.and_then(|monitor| monitor.part.as_ref());
                if let Some(part) = part.filter(|part| part.id == migration) {
                    let there = Place::Monitor(part.peer, part.peer_nonce.unwrap_or(0));
                    let here = Place::Monitor(node, nonce);
                    self.send(here, there, Message::Served { migration });
                }
            }
            Message::Served { migration } => self.memory_served(node, nonce, migration),
            Message::Answer { rpc, answer } => self.answered(node, nonce, rpc, answer),
            Message::Ask { rpc, call } => self.asked(node, nonce, rpc, call),
            Message::Hello {
                migration,
                nonce: sends,
            } => {
                if let Some(part) = self.receiving(node, nonce, migration) {
                    part.peer_nonce = Some(sends);
                    let there = Place::Monitor(part.peer, sends);
                    let here = Place::Monitor(node, nonce);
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

    /// Forges a permit for `Mutant::RunWithoutCutover`.
    fn run_without_cutover(&mut self, node: usize, nonce: u64) {
        let lease = self.daemon(node);
        let lease = lease.map(|daemon| (daemon.lease.deadline_ns(), daemon.session()));
        let monitor = self.hosts[node].monitors.get(&nonce);
        if let (Some((deadline_ns, session)), Some(monitor)) = (lease, monitor) {
            let offered = Offered {
                vm: monitor.vm,
                token: monitor.token,
                log_index: LogIndex(0),
                deadline_ns,
                nonce,
                session,
            };
            // Even this permit fails after the lease has expired.
            let _ = self.permitted(node, nonce, &offered);
        }
    }

    fn receiving(&mut self, node: usize, nonce: u64, migration: MigrationId) -> Option<&mut Part> {
        self.hosts[node]
            .monitors
            .get_mut(&nonce)?
            .part
            .as_mut()
            .filter(|part| part.id == migration && part.side == Side::Destination)
    }

    fn answered(&mut self, node: usize, nonce: u64, rpc: u64, answer: Answer) {
        let mutant = self.mutant;
        let Some(monitor) = self.hosts[node].monitors.get_mut(&nonce) else {
            return;
        };
        let Some((_, what, token)) = monitor.calls.remove(&rpc) else {
            return;
        };
        let vm = monitor.vm;
        if token != monitor.token {
            return;
        }
        match (what, answer) {
            (what, Answer::Refused) => {
                if let Pending::Write(number) = what {
                    monitor.again.push(number);
                    monitor.again.sort_unstable();
                }
                self.refuse(node, nonce, "the server refuses its token");
            }
            (Pending::Write(number), Answer::Done { verifier }) => {
                monitor.guest.uncommitted.insert(number, verifier);
                if mutant == Some(Mutant::FlushBeforeCommit) {
                    self.flushed(vm, token, number);
                }
            }
            (Pending::Commit(file, upto), Answer::Done { verifier }) => {
                let here = |number: &u64| monitor.file_of(*number) == file;
                let mut written = monitor.guest.uncommitted.iter();
                let lost = written.any(|(number, under)| here(number) && *under != verifier);
                if lost && mutant != Some(Mutant::VerifierIgnored) {
                    monitor.again_everything();
                    return self.refuse(node, nonce, "the server started again since the writes");
                }
                let (mut left, before) = (
                    std::mem::take(&mut monitor.guest.uncommitted),
                    monitor.guest.written,
                );
                left.retain(|number, _| monitor.file_of(*number) != file);
                let all = left.is_empty();
                monitor.guest.uncommitted = left;
                // The flush completes when every file has replied.
                if all {
                    self.flushed(vm, token, before.min(upto));
                }
            }
            (Pending::Read(file, witness), Answer::Content { blocks }) => {
                let Some(monitor) = self.hosts[node].monitors.get_mut(&nonce) else {
                    return;
                };
                if let Some(wrong) = monitor.check(file, &blocks, witness) {
                    crate::invariants::lost(self, wrong);
                }
            }
            _ => {}
        }
    }

    fn flushed(&mut self, vm: VmId, token: Token, number: u64) {
        if self.truth.reverted.get(&vm) > Some(&token) {
            return;
        }
        self.counts.flushes += 1;
        let known = self.truth.witness.entry(vm).or_insert(0);
        *known = (*known).max(number);
    }

    /// Opens the migration stream to the destination's monitor.
    fn begin_sending(
        &mut self,
        node: usize,
        nonce: u64,
        migration: MigrationId,
        peer: usize,
        peer_nonce: u64,
    ) {
        let takes = self.rng.random_range(50 * MS..2 * S);
        let Some(monitor) = self.hosts[node].monitors.get_mut(&nonce) else {
            return;
        };
        monitor.part = Some(Part::new(migration, Side::Source, peer, Some(peer_nonce)));
        monitor.copies = None;
        let (here, there) = (
            Place::Monitor(node, nonce),
            Place::Monitor(peer, peer_nonce),
        );
        self.send(here, there, Message::Hello { migration, nonce });
        self.at(self.now + takes, Event::Copied { node, nonce });
    }

    /// Ends pre-copy: pauses the guest for the cutover, unless the stream has failed.
    pub fn copied(&mut self, node: usize, nonce: u64) {
        self.point(node, true, Stage::Copied, When::Before);
        let Some(monitor) = self.hosts[node].monitors.get_mut(&nonce) else {
            return;
        };
        let Some(part) = monitor
            .part
            .as_mut()
            .filter(|part| part.side == Side::Source)
        else {
            return;
        };
        if part.failed.is_some() {
            return;
        }
        // The destination may have failed since its reply.
        let whole = part.welcomed;
        if !whole && part.looks < WELCOME_LOOKS {
            part.looks += 1;
            let again = self.now + WELCOME_PAUSE;
            return self.at(again, Event::Copied { node, nonce });
        }
        if let Some(monitor) = self.hosts[node].monitors.get_mut(&nonce) {
            let runs = monitor.in_guest;
            let stops = whole && runs && monitor.step(phase::Event::StopForCutover);
            if let Some(part) = monitor.part.as_mut().filter(|_| !stops) {
                part.failed = Some(match runs {
                    true => "the destination does not answer".into(),
                    false => "the guest does not run".into(),
                });
            }
        }
        self.publish(node, nonce);
        self.point(node, true, Stage::Stopping, When::Before);
    }

    /// Copies the last writes of a storage migration to stable storage. An error fails the migration.
    fn bring_disks(&mut self, node: usize, nonce: u64) -> Result<(), String> {
        let Some(monitor) = self.hosts[node].monitors.get(&nonce) else {
            return Ok(());
        };
        let Some(part) = &monitor.part else {
            return Ok(());
        };
        let there = self.hosts[part.peer]
            .monitors
            .get(&part.peer_nonce.unwrap_or(0));
        let there = there.filter(|there| there.vm == monitor.vm && there.phase == Phase::Incoming);
        let there = there.map(|there| (there.files.clone(), there.token));
        let Some((files, to)) = monitor.copies.clone().or(there) else {
            return Err("the destination has gone".into());
        };
        let pairs = monitor.files.clone().into_iter().zip(files);
        let moved: Vec<_> = pairs.filter(|(here, there)| here != there).collect();
        let from = monitor.token;
        let breaks = !moved.is_empty() && self.now < self.calm_at && self.rng.random_ratio(1, 20);
        if breaks {
            return Err("the link broke as the last of the disks went".into());
        }
        if self.mutant == Some(Mutant::CopyMissesWrites) && self.rng.random_ratio(1, 2) {
            return Ok(());
        }
        for (here, there) in moved {
            let Some(blocks) = self.servers[here.server].copied(here, from) else {
                return Err("a disk cannot be read".into());
            };
            if !self.servers[there.server].copy(there, to, blocks) {
                return Err("a disk that comes along is not taken".into());
            }
            self.counts.copies += 1;
        }
        Ok(())
    }

    /// Sends *quiet* and the final memory, after all writes are committed.
    fn quiet(&mut self, node: usize, nonce: u64) {
        let forced = self.mutant == Some(Mutant::QuietWhileRunning);
        self.point(node, true, Stage::Quiet, When::Before);
        if let Err(why) = self.bring_disks(node, nonce) {
            if let Some(monitor) = self.hosts[node].monitors.get_mut(&nonce)
                && let Some(part) = &mut monitor.part
            {
                part.failed = Some(why);
            }
            self.give_up_cutover(node, nonce);
            self.wake_guest(node, nonce);
            return self.publish(node, nonce);
        }
        let Some(monitor) = self.hosts[node].monitors.get_mut(&nonce) else {
            return;
        };
        if !monitor.step(phase::Event::SaidQuiet) && !forced {
            return;
        }
        monitor.said_quiet = !forced || monitor.phase == Phase::Quiet { rekeyed: false };
        let vm = monitor.vm;
        let Some(part) = monitor.part.as_ref() else {
            return;
        };
        let (migration, peer) = (
            part.id,
            Place::Monitor(part.peer, part.peer_nonce.unwrap_or(0)),
        );
        let guest: Guest = monitor.guest.clone();
        self.say(|| format!("n{}: {vm} is quiet", node + 1));
        let here = Place::Monitor(node, nonce);
        self.send(here, peer, Message::Quiet { migration });
        // Every third migration uses post-copy, except in the crash matrix.
        let post_copy = self.scene.is_none() && migration.0 % 3 == 0;
        let last = Message::Final {
            migration,
            guest,
            post_copy,
        };
        self.send(here, peer, last);
        self.runs_by_itself(node, nonce);
        self.publish(node, nonce);
        self.point(node, true, Stage::Quiet, When::Sent);
    }
}
