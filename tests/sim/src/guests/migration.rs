//! Simulates both monitors of a live migration, including storage migration and post-copy.
//!
//! The source pauses its guest, commits all writes and sends *quiet*. From then on, it may resume only after the log has
//! aborted the migration. The destination runs only after the cutover entry has transferred the ownership.

use cluster_model::node::phase::{self, Phase};
use cluster_model::ownership::lease_deadline::permit::Offered;
use cluster_model::{Arrival, LogIndex, MigrationId, Side};
use rand::RngExt;

use crate::matrix::{Stage, When};
use crate::monitor::{Guest, MigrationRole};
use crate::mutants::Mutant;
use crate::world::{Endpoint, Event, MS, Message, S, World};

/// The interval of a post-copy destination's page requests.
const PAGE_REQUEST_INTERVAL: u64 = 100 * MS;
/// Post-copy completes after a small multiple of this many replies.
const SERVES_MIN: u64 = 3;
/// A post-copy guest pauses after this long without a reply.
const MEMORY_TIMEOUT: u64 = S;
/// The number of times that a source checks for the destination's first reply.
const WELCOME_POLLS: u32 = 20;
/// The interval of those checks.
const WELCOME_PAUSE: u64 = 500 * MS;

impl World {
    /// Opens the migration stream to the destination's monitor.
    pub(super) fn begin_sending(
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
        monitor.part = Some(MigrationRole::new(
            migration,
            Side::Source,
            peer,
            Some(peer_nonce),
        ));
        monitor.copies = None;
        let (here, there) = (
            Endpoint::Monitor(node, nonce),
            Endpoint::Monitor(peer, peer_nonce),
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
        if !whole && part.looks < WELCOME_POLLS {
            part.looks += 1;
            let again = self.now + WELCOME_PAUSE;
            return self.at(again, Event::Copied { node, nonce });
        }
        if let Some(monitor) = self.hosts[node].monitors.get_mut(&nonce) {
            let runs = monitor.in_guest;
            let stops = whole && runs && monitor.step(phase::Event::StopForCutover);
            if let Some(part) = monitor.part.as_mut().filter(|_| !stops) {
                part.failed = Some(if runs {
                    "the destination does not answer".into()
                } else {
                    "the guest does not run".into()
                });
            }
        }
        self.publish(node, nonce);
        self.point(node, true, Stage::Stopping, When::Before);
    }

    /// Copies the last writes of a storage migration to stable storage. An error fails the migration.
    fn finish_disk_copy(&mut self, node: usize, nonce: u64) -> Result<(), String> {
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
    pub(super) fn quiet(&mut self, node: usize, nonce: u64) {
        let forced = self.mutant == Some(Mutant::QuietWhileRunning);
        self.point(node, true, Stage::Quiet, When::Before);
        if let Err(why) = self.finish_disk_copy(node, nonce) {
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
            Endpoint::Monitor(part.peer, part.peer_nonce.unwrap_or(0)),
        );
        let guest: Guest = monitor.guest.clone();
        self.trace(|| format!("n{}: {vm} is quiet", node + 1));
        let here = Endpoint::Monitor(node, nonce);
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

    /// Abandons a cutover before *quiet*. The guest resumes under its previous permit if the lease is still valid.
    pub(super) fn give_up_cutover(&mut self, node: usize, nonce: u64) {
        let now_ns = self.clock(node) * 1_000;
        if let Some(monitor) = self.hosts[node].monitors.get_mut(&nonce)
            && monitor.phase == Phase::Stopping
        {
            monitor.step(phase::Event::GaveUp);
            let permit = monitor.cutover_permit.take();
            if permit.is_some_and(|permit| monitor.lease_deadline.admit(permit, now_ns).is_ok()) {
                monitor.step(phase::Event::Permitted);
                let deadline = monitor.deadline();
                self.arm(node, nonce, deadline);
            } else {
                monitor.lease_deadline.rest();
            }
            self.publish(node, nonce);
        }
    }

    pub(super) fn stream_breaks(&mut self, node: usize, part: &Option<MigrationRole>, why: &str) {
        if let Some(part) = part
            && let Some(nonce) = part.peer_nonce
            && part.failed.is_none()
        {
            let message = Message::Broken {
                migration: part.id,
                why: why.into(),
            };
            let to = Endpoint::Monitor(part.peer, nonce);
            self.send(Endpoint::Monitor(node, 0), to, message);
        }
    }

    pub(super) fn receiving(
        &mut self,
        node: usize,
        nonce: u64,
        migration: MigrationId,
    ) -> Option<&mut MigrationRole> {
        self.hosts[node]
            .monitors
            .get_mut(&nonce)?
            .part
            .as_mut()
            .filter(|part| part.id == migration && part.side == Side::Destination)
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
        if now - part.served.1 > MEMORY_TIMEOUT {
            let heard_before = part.memory == Arrival::Follows;
            part.memory = Arrival::CutOff;
            let ran = monitor.phase == Phase::Running;
            monitor.step(phase::Event::MemoryCutOff);
            if ran || heard_before {
                self.publish(node, nonce);
            }
        }
        let (here, there) = (
            Endpoint::Monitor(node, nonce),
            Endpoint::Monitor(peer.0, peer.1),
        );
        self.send(here, there, Message::Want { migration });
        self.at(
            now + PAGE_REQUEST_INTERVAL,
            Event::MissesMemory { node, nonce },
        );
    }

    /// Receives some of the missing pages.
    pub(super) fn memory_served(&mut self, node: usize, nonce: u64, migration: MigrationId) {
        let now = self.now;
        let Some(part) = self.receiving(node, nonce, migration) else {
            return;
        };
        if part.memory == Arrival::Whole {
            return;
        }
        let heard_before = part.memory == Arrival::Follows;
        part.served = (part.served.0 + 1, now);
        part.memory = if part.served.0 > SERVES_MIN + migration.0 % 7 * SERVES_MIN {
            Arrival::Whole
        } else {
            Arrival::Follows
        };
        let whole = part.memory == Arrival::Whole;
        self.counts.post_copies += u64::from(whole);
        if whole || !heard_before {
            self.publish(node, nonce);
        }
    }

    /// Forges a permit for `Mutant::RunWithoutCutover`.
    pub(super) fn run_without_cutover(&mut self, node: usize, nonce: u64) {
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
}
