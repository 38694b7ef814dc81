//! Simulates a monitor that probes its disks for a storage lease, with the timing of `monitor-core`.

use std::collections::BTreeSet;

use cluster_model::Token;
use cluster_model::node::phase::Phase;
use cluster_model::ownership::storage_lease::PERIOD_MS;

use crate::invariants;
use crate::mutants::Mutant;
use crate::storage::{Answer, Call};
use crate::world::{Endpoint, Event, MS, Message, World};

/// The longest sleep.
const CHECK_INTERVAL: u64 = 500 * MS;
/// The shortest time between two rounds of probes.
const PAUSE: u64 = 50 * MS;
/// The time before the next round after a failure.
const RETRY_PAUSE: u64 = 300 * MS;
const PERIOD: u64 = PERIOD_MS as u64 * MS;

/// A monitor's state for storage leases. Times are on the host's clock.
#[derive(Debug, Default)]
pub struct Probes {
    /// Whether the daemon allows a storage lease.
    pub allowed: bool,
    /// The latest deadline that a storage lease has set, for the invariants.
    pub until: u64,
    round: Option<Round>,
    /// Numbers the timers, so that a stale one is ignored. 0 before the first.
    timer: u64,
}

/// One probe of each disk.
#[derive(Debug)]
struct Round {
    sent: u64,
    token: Token,
    open: BTreeSet<u64>,
}

impl World {
    pub(super) fn allow_storage_lease(&mut self, node: usize, nonce: u64, allowed: bool) {
        if let Some(monitor) = self.hosts[node].monitors.get_mut(&nonce) {
            monitor.probes.allowed = allowed;
            if monitor.probes.timer == 0 {
                self.probe_after(node, nonce, 0);
            }
        }
    }

    fn probe_after(&mut self, node: usize, nonce: u64, pause: u64) {
        let at = self.after(node, pause);
        if let Some(monitor) = self.hosts[node].monitors.get_mut(&nonce) {
            monitor.probes.timer += 1;
            let timer = monitor.probes.timer;
            self.at(at, Event::Probe { node, nonce, timer });
        }
    }

    /// Starts a round of probes if the deadline is near, or abandons a round that has timed out.
    pub(crate) fn probe(&mut self, node: usize, nonce: u64, timer: u64) {
        let clock = self.clock(node);
        let monitor = self.hosts[node].monitors.get_mut(&nonce);
        let Some(monitor) = monitor.filter(|it| it.probes.timer == timer) else {
            return;
        };
        if monitor.probes.round.take().is_some() {
            return self.probe_after(node, nonce, RETRY_PAUSE);
        }
        let is_allowed = monitor.probes.allowed && !monitor.runs_until_fenced;
        let at_ns = monitor.lease_deadline.probe_at_ns().filter(|_| is_allowed);
        let ahead = at_ns.map_or(CHECK_INTERVAL, |ns| (ns / 1_000).saturating_sub(clock));
        if ahead > 0 {
            return self.probe_after(node, nonce, ahead.min(CHECK_INTERVAL));
        }
        let (token, mut open) = (monitor.token, BTreeSet::new());
        for file in monitor.files.clone() {
            let (rpc, call) = (self.number(), Call::Probe { file, token });
            open.insert(rpc);
            let (from, to) = (
                Endpoint::Monitor(node, nonce),
                Endpoint::Server(file.server),
            );
            self.send(from, to, Message::Call { rpc, call });
        }
        if let Some(monitor) = self.hosts[node].monitors.get_mut(&nonce) {
            let sent = clock;
            monitor.probes.round = Some(Round { sent, token, open });
        }
        self.probe_after(node, nonce, PERIOD);
    }

    /// Handles the reply to a probe. Returns false if `rpc` belongs to no probe of the current round.
    pub(super) fn probe_answered(
        &mut self,
        node: usize,
        nonce: u64,
        rpc: u64,
        answer: &Answer,
    ) -> bool {
        let Some(monitor) = self.hosts[node].monitors.get_mut(&nonce) else {
            return false;
        };
        let Some(round) = (monitor.probes.round.as_mut()).filter(|it| it.open.contains(&rpc))
        else {
            return false;
        };
        round.open.remove(&rpc);
        let is_accepted = matches!(answer, Answer::Done { .. }) && round.token == monitor.highest;
        if is_accepted && !round.open.is_empty() {
            return true;
        }
        let sent = round.sent;
        monitor.probes.round = None;
        if is_accepted {
            self.use_storage_lease(node, nonce, sent);
        }
        self.probe_after(node, nonce, if is_accepted { PAUSE } else { RETRY_PAUSE });
        true
    }

    /// Extends the deadline, and resumes a guest that was paused only because it had passed.
    fn use_storage_lease(&mut self, node: usize, nonce: u64, sent: u64) {
        let (clock, mutant) = (self.clock(node), self.mutant);
        let sent = match mutant {
            Some(Mutant::StorageLeaseFromReply) => clock,
            _ => sent,
        };
        let Some(monitor) = self.hosts[node].monitors.get_mut(&nonce) else {
            return;
        };
        self.counts.storage_leases += 1;
        monitor.probes.until = monitor.probes.until.max(sent + PERIOD);
        let may_run = match monitor.phase {
            Phase::Frozen => true,
            Phase::Quiet { .. } => mutant == Some(Mutant::ProbeResumesQuiet),
            Phase::Stopped => mutant == Some(Mutant::ProbeResumesStopped),
            _ => false,
        };
        monitor.lease_deadline.probed(sent * 1_000, clock * 1_000);
        let resumes = may_run && monitor.lease_deadline.resume(sent * 1_000, clock * 1_000);
        let (vm, deadline) = (monitor.vm, monitor.deadline());
        if resumes {
            (monitor.phase, monitor.in_guest) = (Phase::Running, true);
            monitor.again.extend(monitor.kept_out.take());
            self.counts.resumes += 1;
            self.trace(|| format!("n{}: {vm} resumes on its storage lease", node + 1));
            invariants::resumed(self, node, nonce);
            self.wake_guest(node, nonce);
            self.publish(node, nonce);
        }
        self.arm(node, nonce, deadline);
    }
}
