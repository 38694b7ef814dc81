//! Compares each node's messages and state with those of its model.

use std::collections::BTreeSet;

use openraft::raft::{AppendError, AppendResult};
use sim::raft::{Appended, RaftMessage, Role, Vote};

use super::{History, MOMENT, model_end, model_entry, model_vote, store};
use crate::network::Request;
use crate::store::Types;

impl History<'_> {
    pub(super) fn voted(
        &mut self,
        from: usize,
        to: usize,
        request: &openraft::raft::VoteRequest<Types>,
        probe: bool,
        answer: &openraft::raft::VoteResponse<Types>,
    ) -> RaftMessage<u64> {
        let before = self.nodes[to].model.clone();
        let message = RaftMessage::Vote {
            vote: model_vote(&request.vote),
            last: model_end(request.last_log_id),
            probe,
        };
        let model = &mut self.nodes[to].model;
        let [(_, said)] = &model.take_in(from, message)[..] else {
            panic!("one answer");
        };
        let RaftMessage::Voted {
            asked,
            vote,
            last,
            yes,
            ..
        } = said.clone()
        else {
            panic!("an answer to a vote");
        };
        if yes && !answer.vote_granted {
            // The one intended difference: openraft refuses votes during a leader lease.
            assert!(
                before.vote.committed || before.role == Role::Leader,
                "seed {}: n{to} refuses n{from} without a lease: {request} {answer}",
                self.seed
            );
            self.nodes[to].model = before;
            self.seen.note("votes refused for the lease");
            return self.nodes[to].model.voted(asked, probe, false);
        }
        assert_eq!(
            (yes, last),
            (answer.vote_granted, model_end(answer.last_log_id)),
            "seed {}: {answer}",
            self.seed
        );
        self.same_vote(to, vote, &answer.vote);
        self.seen.note(match (probe, yes) {
            (false, true) => "votes granted",
            (false, false) => "votes refused",
            (true, true) => "pre-votes granted",
            (true, false) => "pre-votes refused",
        });
        said.clone()
    }

    pub(super) fn appended(
        &mut self,
        from: usize,
        to: usize,
        round: u64,
        request: &openraft::raft::AppendEntriesRequest<Types>,
        answer: &AppendResult<Types>,
    ) -> RaftMessage<u64> {
        let message = RaftMessage::Append {
            vote: model_vote(&request.vote),
            previous: model_end(request.prev_log_id),
            entries: request.entries.iter().map(model_entry).collect(),
            commit: model_end(request.leader_commit).1,
            round,
        };
        let model = &mut self.nodes[to].model;
        let [(_, said)] = &model.take_in(from, message)[..] else {
            panic!("one answer");
        };
        let RaftMessage::Appended { vote, outcome, .. } = said else {
            panic!("an answer to entries");
        };
        match (outcome, answer) {
            (Appended::Agrees(_), Ok(_)) => self.seen.note("appends"),
            (Appended::Conflicts(_), Err(AppendError::Conflict { .. })) => {
                self.seen.note("conflicts");
            }
            (Appended::HigherVote, Err(AppendError::HigherVote(real))) => {
                self.same_vote(to, *vote, real);
                self.seen.note("appends of old leaders");
            }
            _ => panic!(
                "seed {}: n{to} says {answer:?}, its model {outcome:?} to {request}",
                self.seed
            ),
        }
        said.clone()
    }

    /// A restarted leader's own vote is no longer committed in its memory; on its disk and in the model it is.
    fn same_vote(&self, at: usize, model: Vote, real: &store::Vote) {
        let mut real = model_vote(real);
        if real.leader() == model.leader() && real.node == at {
            real.committed = model.committed;
        }
        assert_eq!(model, real, "seed {}: the vote of n{at}", self.seed);
    }

    /// Runs all ready tasks, mirrors the nodes' new requests in their models, and compares them.
    pub(super) async fn settle(&mut self) {
        tokio::time::sleep(MOMENT).await;
        let rounds: Vec<u64> = self.nodes.iter().map(|node| node.round).collect();
        let sent: Vec<(usize, usize, Request)> = self.network.with(|calls| {
            calls
                .iter_mut()
                .filter(|call| !call.seen)
                .map(|call| {
                    call.seen = true;
                    call.round = rounds[call.from];
                    (call.from, call.to, call.request.clone())
                })
                .collect()
        });
        // A node starts at most one pre-vote per step, and sends it to all peers.
        let probes: BTreeSet<usize> = sent
            .iter()
            .filter(|(.., request)| matches!(request, Request::PreVote(_)))
            .map(|(from, ..)| *from)
            .collect();
        for node in probes {
            self.nodes[node].model.probe();
        }
        for (from, to, request) in sent {
            self.sent(from, to, &request);
        }
        for at in 0..self.nodes.len() {
            self.compare(at);
            self.answer_reads(at);
            let node = &mut self.nodes[at];
            if node.model.role == Role::Leader {
                node.led = Some(node.model.clone());
            }
        }
    }

    fn sent(&mut self, from: usize, to: usize, request: &Request) {
        let seed = self.seed;
        match request {
            Request::Vote(request) => {
                let model = &mut self.nodes[from].model;
                let vote = model_vote(&request.vote);
                if vote > model.vote {
                    let _ = model.campaign();
                }
                assert_eq!(
                    (vote, model_end(request.last_log_id)),
                    (model.vote, model.last()),
                    "seed {seed}: n{from} asks n{to} for its vote"
                );
            }
            Request::PreVote(request) => {
                let model = &self.nodes[from].model;
                let vote = model_vote(&request.vote);
                assert_eq!(
                    (vote.term, vote.node, model_end(request.last_log_id)),
                    (model.vote.term + 1, from, model.last()),
                    "seed {seed}: n{from} asks n{to} whether it would vote for it"
                );
            }
            Request::Append(request) => {
                let (_, next) = model_end(request.prev_log_id);
                let entries: Vec<_> = request.entries.iter().map(model_entry).collect();
                let vote = model_vote(&request.vote);
                let model = &self.nodes[from].model;
                if model.role != Role::Leader {
                    self.seen
                        .note("sends of leaders that were deposed meanwhile");
                }
                let led = [Some(model), self.nodes[from].led.as_ref()];
                let leader = led
                    .into_iter()
                    .flatten()
                    .find(|model| model.role == Role::Leader && model.vote == vote);
                let Some(leader) = leader else {
                    panic!("seed {seed}: n{from} sends n{to} entries and does not lead: {request}");
                };
                assert_eq!(
                    leader.log.get(next..next + entries.len()),
                    Some(&entries[..]),
                    "seed {seed}: n{from} sends {request}"
                );
                let commit = model_end(request.leader_commit).1;
                assert!(
                    commit <= leader.commit,
                    "seed {seed}: n{from} says that {commit} are committed; {} are",
                    leader.commit
                );
            }
        }
    }

    fn compare(&mut self, at: usize) {
        let seed = self.seed;
        let node = &self.nodes[at];
        let contents = node.disk.open();
        let log: Vec<_> = contents.log.iter().map(model_entry).collect();
        assert_eq!(node.model.log, log, "seed {seed}: the log of n{at}");
        let vote = contents.vote.expect("a vote");
        drop(contents);
        self.same_vote(at, node.model.vote, &vote);
        let leads = node.raft.is_leader();
        assert_eq!(
            node.model.role == Role::Leader,
            leads,
            "seed {seed}: whether n{at} leads"
        );
        let committed = &node.model.log[..node.model.commit];
        let known = committed.len().min(self.committed.len());
        assert_eq!(
            committed[..known],
            self.committed[..known],
            "seed {seed}: what n{at} takes for committed"
        );
        if committed.len() > known {
            self.committed = committed.to_vec();
        }
        // openraft applies only entries that the models have committed.
        let applied = node.machine.applied();
        let commands: Vec<u64> = self
            .committed
            .iter()
            .filter_map(|entry| entry.command)
            .collect();
        assert!(
            commands.starts_with(&applied),
            "seed {seed}: n{at} applied {applied:?}, committed are {commands:?}"
        );
    }
}
