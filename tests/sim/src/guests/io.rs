//! Simulates a guest's writes, flushes and verifying reads, and handles their replies and timeouts.

use cluster_model::node::phase::{self, Phase};
use cluster_model::{Side, Token, VmId};
use rand::RngExt;

use crate::monitor::{Guest, Monitor, Pending};
use crate::mutants::Mutant;
use crate::storage::{Answer, BLOCKS, Call, File};
use crate::world::{Endpoint, Event, MS, Message, S, World};

/// The timeout of a guest's storage call.
const CALL_TIMEOUT: u64 = 2 * S;
const REJECTED: &str = "the server refuses its token";

/// Returns the number of writes between flushes. It sometimes exceeds the number of blocks, so that unflushed data is
/// overwritten.
fn writes(guest: &Guest) -> usize {
    match guest.written / 16 % 4 {
        0 => BLOCKS + 3,
        _ => 3,
    }
}

impl World {
    /// Performs one step of the guest and its disk.
    pub fn guest_step(&mut self, node: usize, nonce: u64) {
        let (clock, now) = (self.clock(node), self.now);
        let next = self.now + self.rng.random_range(15 * MS..60 * MS);
        let look_at_disk = self.rng.random_ratio(1, 6);
        let enters_late = self.mutant == Some(Mutant::EntersPastDeadline);
        let monitor = self.hosts[node].monitors.get(&nonce);
        let has_no_io = monitor.is_some_and(|monitor| self.is_idle(monitor.vm));
        let witnesses = &self.truth.witness;
        let Some(monitor) = self.hosts[node].monitors.get_mut(&nonce) else {
            return;
        };
        let witness = witnesses.get(&monitor.vm).copied().unwrap_or(0);
        // A vCPU checks the deadline before it enters the guest.
        let is_held = monitor.lease_deadline.awaits_token();
        let open = (monitor.phase == Phase::Running || is_held) && !monitor.stop_asked;
        let ahead = clock < monitor.deadline() || monitor.outlasts();
        monitor.in_guest = open && (ahead || enters_late || self.mutant == Some(Mutant::NoFreeze));
        if open && !monitor.in_guest {
            monitor.ticking = false;
            self.deadline(node, nonce);
            // A re-key goes on while the guest is frozen.
            if is_held {
                self.wake_guest(node, nonce);
            }
            return;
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
        if monitor.in_doubt || (is_held && !rekeys) {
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
        } else if has_no_io {
            // The guest only computes.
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
            let there = Endpoint::Server(call.file().server);
            self.send(
                Endpoint::Monitor(node, nonce),
                there,
                Message::Call { rpc, call },
            );
            let late = self.now + CALL_TIMEOUT;
            self.at(late, Event::CallLate { node, nonce, rpc });
        }
        self.at(next, Event::Guest { node, nonce });
    }

    /// Lets an external hypervisor briefly run a paused guest without a permit. The monitor holds the guest's write
    /// until the next permit.
    pub(super) fn runs_by_itself(&mut self, node: usize, nonce: u64) {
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
        let (here, there) = (
            Endpoint::Monitor(node, nonce),
            Endpoint::Server(file.server),
        );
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

    /// Holds the disks until they get a new token. A rejection stops the guest too.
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
        if why == REJECTED {
            monitor.step(phase::Event::DiskRefused);
        } else {
            monitor.await_token();
        }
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
        self.trace(|| format!("n{}: {vm} is refused: {why}", node + 1));
        if part.as_ref().is_some_and(|part| part.side == Side::Source) && sends && !goes_on {
            self.stream_breaks(node, &part, why);
        }
        if let Some(rpc) = rekeying {
            self.reply(node, nonce, rpc, Some(why.to_owned()));
        }
        self.publish(node, nonce);
    }

    pub(super) fn answered(&mut self, node: usize, nonce: u64, rpc: u64, answer: Answer) {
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
                self.refuse(node, nonce, REJECTED);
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
                    monitor.requeue_writes();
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
}
