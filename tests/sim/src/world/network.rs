//! Delivers messages to daemons, monitors and storage servers over unreliable links.

use rand::RngExt;

use super::{Endpoint, Event, MS, Message, S, World};
use crate::invariants;
use crate::storage::{self, Answer, Call, File, Processed};

impl World {
    /// Sends a message, which may be delayed, lost or duplicated.
    pub fn send(&mut self, from: Endpoint, to: Endpoint, message: Message) {
        self.send_after(0, from, to, message);
    }

    fn send_after(&mut self, pause: u64, from: Endpoint, to: Endpoint, message: Message) {
        let local = self.index(from) == self.index(to);
        let delay = if local {
            self.rng.random_range(10..200)
        } else if self.rng.random_ratio(1, 50) {
            self.rng.random_range(0..self.delay_max * 20)
        } else {
            self.rng.random_range(100..self.delay_max.max(200))
        };
        let delay = match self.congested {
            Some((place, late)) if !local && self.index(to) == place => delay + late,
            _ => delay,
        };
        let delay = pause + delay + self.late_by_drill(from, to, &message);
        let stream = matches!(
            message,
            Message::Call { .. } | Message::Hello { .. } | Message::Welcome { .. }
        );
        if !local && (!self.passes(from, to) || self.rng.random_ratio(self.loss_permille, 1_000)) {
            // TCP retransmits, even for a process that has since died.
            if stream && self.rng.random_ratio(2, 3) {
                let late = self.now + self.rng.random_range(200 * MS..25 * S);
                self.at(late, Event::Arrive { from, to, message });
            }
            return;
        }
        // Losses make callers retry, which duplicates RPCs. Streams and storage calls are not duplicated.
        let call = matches!(
            message,
            Message::Raft(_)
                | Message::Propose { .. }
                | Message::Proposed { .. }
                | Message::Confirm { .. }
                | Message::Confirmed { .. }
                | Message::Heartbeat { .. }
                | Message::Granted { .. }
                | Message::NotGranted { .. }
        );
        if !local && call && self.rng.random_ratio(self.loss_permille / 2, 1_000) {
            let again = self.now + delay + self.rng.random_range(0..6 * S);
            let message = message.clone();
            self.at(again, Event::Arrive { from, to, message });
        }
        self.at(self.now + delay, Event::Arrive { from, to, message });
    }

    /// Whether the direct link works in this direction.
    pub fn reaches(&self, from: Endpoint, to: Endpoint) -> bool {
        let (from, to) = (self.index(from), self.index(to));
        let is_isolated = self.isolated.is_some_and(|(node, until)| {
            self.now < until && (from == node || to == node) && from.max(to) < self.hosts.len()
        });
        from == to
            || !is_isolated
                && self.links[from][to]
                && !self.recovery.parts(from, to, self.hosts.len())
    }

    /// Whether the current path works, including any storage relay.
    fn passes(&self, from: Endpoint, to: Endpoint) -> bool {
        let relay = match (from, to) {
            (Endpoint::Server(server), Endpoint::Daemon(node) | Endpoint::Monitor(node, _))
            | (Endpoint::Daemon(node) | Endpoint::Monitor(node, _), Endpoint::Server(server)) => {
                self.hosts[node].relays[server]
            }
            _ => None,
        };
        let Some(relay) = relay else {
            return self.reaches(from, to);
        };
        let through = Endpoint::Daemon(relay);
        self.hosts[relay].up && self.reaches(from, through) && self.reaches(through, to)
    }

    fn index(&self, place: Endpoint) -> usize {
        match place {
            Endpoint::Daemon(node) | Endpoint::Monitor(node, _) => node,
            Endpoint::Server(server) => self.hosts.len() + server,
        }
    }

    pub(super) fn arrive(&mut self, from: Endpoint, to: Endpoint, message: Message) {
        if !self.passes(from, to) {
            if matches!(message, Message::Call { .. }) && self.rng.random_ratio(2, 3) {
                let late = self.now + self.rng.random_range(200 * MS..25 * S);
                self.at(late, Event::Arrive { from, to, message });
            }
            return;
        }
        match to {
            Endpoint::Server(server) => self.serve(server, from, message),
            Endpoint::Daemon(node) => {
                let host = &self.hosts[node];
                let Some(life) = host.daemon.as_ref().map(|daemon| daemon.life) else {
                    return;
                };
                let event = Event::Arrive { from, to, message };
                if self.lives(node, life, &event)
                    && let Event::Arrive { message, .. } = event
                {
                    self.daemon_receives(node, from, message);
                }
            }
            Endpoint::Monitor(node, nonce) => {
                let event = Event::Arrive { from, to, message };
                if self.monitor_lives(node, nonce, &event)
                    && let Event::Arrive { message, .. } = event
                    && !self.update_deadline(node, nonce, &message)
                {
                    self.monitor_receives(node, nonce, message);
                }
            }
        }
    }

    fn serve(&mut self, server: usize, from: Endpoint, message: Message) {
        let here = Endpoint::Server(server);
        let known = &mut self.servers[server];
        let (rpc, call) = match message {
            Message::Call { rpc, call } => (rpc, call),
            Message::WriteHeartbeat { of, heartbeat } if known.up => {
                known.heartbeats.insert(of, heartbeat);
                return;
            }
            Message::ReadHeartbeat { rpc, of } if known.up => {
                let heartbeat = known.heartbeats.get(&of).cloned();
                return self.send(here, from, Message::HeartbeatRead { rpc, heartbeat });
            }
            _ => return,
        };
        let known = &self.servers[server];
        let (denies, full) = (self.now < known.denies_until, self.now < known.full_until);
        if !known.up {
            // The client sends again until the server is back, or gives up.
            if self.rng.random_ratio(1, 2) {
                let late = self.now + self.rng.random_range(100 * MS..6 * S);
                let (to, message) = (here, Message::Call { rpc, call });
                self.at(late, Event::Arrive { from, to, message });
            }
            return;
        }
        if denies && matches!(call, Call::Claim { .. } | Call::Make { .. }) {
            let answer = Answer::Denied;
            return self.send(here, from, Message::Answer { rpc, answer });
        }
        if full && matches!(call, Call::Write { .. }) {
            // The client holds the WRITE and tries it again.
            let late = self.now + self.rng.random_range(200 * MS..S);
            let (to, message) = (here, Message::Call { rpc, call });
            self.at(late, Event::Arrive { from, to, message });
            return;
        }
        let processed = self.servers[server].process(&call);
        if let (Call::Claim { file, token }, Processed::Now(Answer::Done { .. })) =
            (&call, &processed)
        {
            self.truth.claimed.insert((*file, *token));
        }
        // A snapshot's file is created under the token that its monitor already has.
        if let (Call::Make { file, token, .. }, Processed::Now(Answer::Done { .. })) =
            (&call, &processed)
            && storage::is_snapshot(file.name)
            && let Some(made) = self.servers[server].disks.get(&file.name).map(|it| it.made)
        {
            self.truth.claimed.insert((File { made, ..*file }, *token));
        }
        if let (&Call::Probe { file, token }, Processed::Now(answer)) = (&call, &processed) {
            if matches!(answer, Answer::Done { .. }) {
                self.truth.probed.insert((file, token), self.now);
            }
            let late = match self.slow_probes {
                (until, late_max) if self.now < until.min(self.calm_at) => {
                    self.rng.random_range(0..late_max)
                }
                _ => self.probe_late_by_drill(),
            };
            let answer = answer.clone();
            return self.send_after(late, here, from, Message::Answer { rpc, answer });
        }
        match processed {
            Processed::Now(answer) => {
                self.send(here, from, Message::Answer { rpc, answer });
            }
            Processed::Removed(token) => {
                self.counts.files_removed += 1;
                self.trace(|| format!("{:?} under {token} is removed", call.file()));
                invariants::removed(self, call.file(), token);
                let verifier = self.servers[server].verifier;
                let answer = Answer::Done { verifier };
                self.send(here, from, Message::Answer { rpc, answer });
            }
            Processed::Lands => {
                // The delay is rarely long, and always below the settle time, which certification measures.
                let long = self.rng.random_ratio(1, 20);
                let takes = self
                    .rng
                    .random_range(20..if long { 900 * MS } else { 3 * MS });
                let verifier = self.servers[server].verifier;
                let land = Event::Land {
                    call,
                    verifier,
                    rpc,
                    to: from,
                };
                self.at(self.now + takes, land);
            }
        }
    }

    pub(super) fn land(&mut self, call: &Call, verifier: u64, rpc: u64, to: Endpoint) {
        let Call::Write {
            vm,
            file,
            token,
            sequence,
        } = *call
        else {
            return;
        };
        let server = &mut self.servers[file.server];
        if !server.up || server.verifier != verifier {
            return;
        }
        let from = Endpoint::Server(file.server);
        match server.land(file, token, sequence) {
            Ok(answer) => self.send(from, to, Message::Answer { rpc, answer }),
            Err(newer) => invariants::late(self, vm, token, newer),
        }
    }
}
