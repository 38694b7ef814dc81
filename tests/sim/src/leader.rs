//! The leader's work: declaring nodes lost, planning and supervision. `cluster_model::Term` decides which nodes are
//! lost.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cluster_model::migration::queue::Next;
use cluster_model::scheduling::fleet::Reported;
use cluster_model::{
    ClusterState, Command, Envelope, Loss, LossOutcome, NodeId, Observed, Reply, RequestId, VmId,
    VolumeId, migration::queue, scheduling::decision,
};
use rand::RngExt;

use crate::invariants;
use crate::leases::term_of;
use crate::mutants::{self, Mutant};
use crate::raft::Role;
use crate::world::{Endpoint, MS, Message, OwnProposal, S, World};

/// The timeout of a loss proposal.
const TIMEOUT: u64 = 3 * S;

impl World {
    /// Checks for lost nodes and runs the planners, if this node leads.
    pub fn lead(&mut self, node: usize) {
        let clock = self.clock(node);
        let raft = &self.hosts[node].raft;
        let (leads, knows, number) = (raft.role == Role::Leader, raft.knows(), raft.vote.term);
        let safeguards = mutants::safeguards(self.mutant);
        let unheard = self.mutant == Some(Mutant::VolumesUnheard);
        let (now, has_rules) = (self.now, self.has_rules);
        let wall_ms = self.wall_ms(node);
        let Some(daemon) = self.daemon(node).filter(|daemon| daemon.leaving.is_none()) else {
            return;
        };
        if !leads {
            return;
        }
        let state = daemon.state.clone();
        let now_ns = clock * 1_000;
        let term = term_of(&mut daemon.term, number, now_ns, safeguards);
        let look = term.look(&state, now_ns);
        self.watch_heartbeats(node, number, look.losses);
        self.give_up_losses(node);
        invariants::looked(self, node);
        // A leader that has not committed in its term does not know what its predecessors did.
        if !knows {
            return;
        }
        let mut due: Vec<(RequestId, Command)> = Vec::new();
        due.extend(look.longer_ended.map(|command| {
            let id = decision::request_id("leases", &command, &state);
            (id, command)
        }));
        let votes = self.votes_to_record(node);
        let Some(daemon) = self.daemon(node) else {
            return;
        };
        due.extend(votes.map(|command| {
            let id = decision::request_id("membership", &command, &state);
            (id, command)
        }));
        if now >= daemon.planned_at {
            daemon.planned_at = now + 400 * MS;
            let volumes_down = daemon.volumes_down.clone();
            let served = daemon.served.clone();
            let aborts = daemon.supervisor.aborts(&state, wall_ms, clock / MS);
            let nothing = BTreeMap::new();
            let mut observed = observed(
                &state,
                if unheard { &nothing } else { &volumes_down },
                &served,
            );
            observed.at_ms = wall_ms;
            let mut leave = daemon.paths.look(&state, &observed, clock / MS);
            let changes = daemon.redirects.look(&state, &observed, clock / MS);
            leave.extend(
                changes
                    .into_iter()
                    .map(|change| change.command(|| "0".repeat(64))),
            );

            let mut planned = daemon.scheduler.look(&state, &observed);
            planned.extend(queued(&state, &observed));
            if has_rules {
                planned.extend(daemon.optimizer.look(&state, &observed, clock / MS));
            }
            planned.extend(leave.into_iter().map(|command| ("paths", command)));
            planned.extend(aborts.into_iter().map(|command| ("supervision", command)));
            let commands = planned.iter().map(|(_, command)| command);
            invariants::planned(self, &state, &volumes_down, commands);
            due.extend(planned.into_iter().map(|(controller, command)| {
                let id = decision::request_id(controller, &command, &state);
                (id, command)
            }));
        }
        for (request, command) in due {
            let number = self.number();
            let envelope = Arc::new(Envelope {
                request,
                actor: "controller/sim".into(),
                at_ms: wall_ms,
                asked: None,
                command,
            });
            self.leader_propose(node, Endpoint::Daemon(node), number, envelope);
        }
    }

    pub(crate) fn propose_loss(&mut self, node: usize, term: u64, loss: Loss) {
        let rpc = self.number();
        let envelope = Arc::new(Envelope {
            request: loss.request.clone(),
            actor: "controller/leases".into(),
            at_ms: self.wall_ms(node),
            asked: None,
            command: loss.command.clone(),
        });
        let hands_on = self.mutant == Some(Mutant::LossHandedOn);
        let until = self.now + TIMEOUT;
        if let Some(daemon) = self.daemon(node) {
            if hands_on {
                daemon.handed_on.insert(rpc, envelope.clone());
            }
            let loss = Box::new(loss);
            daemon
                .own
                .insert(rpc, OwnProposal::Loss { loss, term, until });
        }
        self.leader_propose(node, Endpoint::Daemon(node), rpc, envelope);
    }

    /// Abandons loss proposals that timed out. Later replies are ignored.
    fn give_up_losses(&mut self, node: usize) {
        let now = self.now;
        let Some(daemon) = self.daemon(node) else {
            return;
        };
        let late = daemon.own.iter().filter_map(|(rpc, own)| match own {
            OwnProposal::Loss { until, .. } if *until < now => Some(*rpc),
            _ => None,
        });
        for rpc in late.collect::<Vec<u64>>() {
            self.own_answered(node, rpc, &None);
        }
    }

    /// Handles the outcome of a loss proposal. The reply is sometimes dropped.
    pub fn loss_answered(
        &mut self,
        node: usize,
        rpc: u64,
        loss: &Loss,
        term: u64,
        answer: &Option<(usize, Reply)>,
    ) {
        let is_lost = self.rng.random_ratio(1, 8);
        let outcome = match answer {
            _ if is_lost => LossOutcome::Unknown,
            Some((_, Reply::Done { .. })) => LossOutcome::Recorded,
            Some((_, Reply::Rejected(_))) => LossOutcome::Refused,
            None => LossOutcome::Unknown,
        };
        let now_ns = self.clock(node) * 1_000;
        if let Some(daemon) = self.daemon(node)
            && let Some(known) = daemon.term.as_mut().filter(|known| known.number() == term)
        {
            known.loss_answered(loss, outcome, now_ns);
        }
        self.hand_on(node, rpc, answer.clone());
    }

    /// For `Mutant::LossHandedOn`, forwards an uncommitted loss to the new leader.
    pub fn hand_on(&mut self, node: usize, rpc: u64, answer: Option<(usize, Reply)>) {
        let leader = self.hosts[node].raft.leader;
        let Some(daemon) = self.daemon(node) else {
            return;
        };
        let Some(envelope) = daemon.handed_on.remove(&rpc) else {
            return;
        };
        match leader {
            _ if answer.is_some() => {}
            Some(leader) if leader != node => {
                let (from, to) = (Endpoint::Daemon(node), Endpoint::Daemon(leader));
                self.send(from, to, Message::Propose { rpc, envelope });
            }
            _ => {
                daemon.handed_on.insert(rpc, envelope);
                self.later(node, Message::Proposed { rpc, answer });
            }
        }
    }
}

fn observed(
    state: &ClusterState,
    volumes_down: &BTreeMap<NodeId, BTreeSet<VolumeId>>,
    served: &BTreeMap<NodeId, BTreeSet<VmId>>,
) -> Observed {
    let (no_loads, nobody) = (BTreeMap::new(), BTreeSet::new());
    let reports = volumes_down.iter().map(|(node, volumes_down)| {
        let report = Reported {
            cpu_permille: 0,
            volumes_down,
            disk_permille: 0,
            served: served.get(node).unwrap_or(&nobody),
            off_networks: false,
            vm_cpu_milli: &no_loads,
        };
        (*node, report)
    });
    Observed::of(state, reports)
}

fn queued(
    state: &ClusterState,
    observed: &Observed,
) -> impl Iterator<Item = (&'static str, Command)> + use<> {
    queue::next(state, observed).into_iter().map(|next| {
        let command = match next {
            Next::Start { migration, expects } => Command::StartMigration {
                migration,
                expects,
                ticket: "0".repeat(64),
            },
            Next::Abort { migration, reason } => Command::AbortMigration { migration, reason },
        };
        ("migrations", command)
    })
}
