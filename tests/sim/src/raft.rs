//! A model of the replicated log: Raft's election and replication as a pure state machine for one node.
//!
//! A node syncs before it sends, so an acknowledged entry is never lost. Production uses openraft, whose store is
//! tested separately. `clusterd/raft/tests/openraft` compares both on the same histories, including pre-votes but not
//! snapshots or membership changes. `daemon.rs` implements the leader lease and election timers.
//!
//! Voters change through joint consensus. A configuration applies as soon as it is appended, even before its commit.

mod types;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cluster_model::Envelope;

pub use self::types::{Appended, Config, Entry, LeaderId, LogEnd, RaftMessage, Vote};

#[derive(Clone, Debug, PartialEq)]
pub enum Role {
    Follower,
    Candidate(BTreeSet<usize>),
    Leader,
}

/// One node's Raft state. Node indexes start at 0, and `log[i]` is the entry with index `i + 1`.
#[derive(Clone, Debug)]
pub struct Raft<C = Arc<Envelope>> {
    pub me: usize,
    /// The initial membership and each change, by log index. Truncated together with the log.
    configs: Vec<(usize, Arc<Config>)>,
    /// The entries in the last snapshot.
    pub snapshot: Arc<Vec<Entry<C>>>,
    /// The number of discarded entries. Some of the snapshot's entries are kept for slightly lagging followers.
    purged: usize,
    /// Durable.
    pub vote: Vote,
    /// Durable.
    pub log: Vec<Entry<C>>,
    /// Entries known to be committed.
    pub commit: usize,
    pub role: Role,
    /// The last known leader.
    pub leader: Option<usize>,
    /// The pending pre-vote, and the nodes that granted it.
    probing: Option<(Vote, BTreeSet<usize>)>,
    /// The longest log among the nodes that refused a vote since the last pre-vote.
    longest: LogEnd,
    matched: BTreeMap<usize, usize>,
    next: BTreeMap<usize, usize>,
    round: u64,
    /// Pending leadership confirmations: round, responding nodes, request number and read index.
    confirms: Vec<(u64, BTreeSet<usize>, u64, usize)>,
}

type Out<C> = Vec<(usize, RaftMessage<C>)>;

impl<C: Clone> Raft<C> {
    /// A node whose log begins with `log`, all committed.
    pub fn new(me: usize, peers: usize, log: Vec<Entry<C>>) -> Raft<C> {
        let all: BTreeSet<usize> = (0..peers).collect();
        Raft::with(me, Config::of(all.clone(), all), log)
    }

    /// Like [`Raft::new`], with the given membership.
    pub fn with(me: usize, group: Config, log: Vec<Entry<C>>) -> Raft<C> {
        Raft {
            me,
            configs: vec![(0, Arc::new(group))],
            snapshot: Arc::default(),
            purged: 0,
            vote: Vote {
                term: 1,
                node: 0,
                committed: false,
            },
            commit: log.len(),
            log,
            role: Role::Follower,
            leader: None,
            probing: None,
            longest: LogEnd::default(),
            matched: BTreeMap::new(),
            next: BTreeMap::new(),
            round: 0,
            confirms: Vec::new(),
        }
    }

    /// Discards volatile state, as a crash does.
    pub fn restart(&mut self) {
        self.role = Role::Follower;
        self.leader = None;
        self.probing = None;
        self.longest = LogEnd::default();
        self.matched.clear();
        self.next.clear();
        self.confirms.clear();
    }

    /// Loses the last entries and later votes, which a correct disk never does.
    pub fn forget(&mut self, entries: usize) {
        self.truncate(
            self.log
                .len()
                .saturating_sub(entries)
                .max(self.snapshot.len())
                .max(1),
        );
        self.commit = self.commit.min(self.log.len());
        let (term, node) = self.last().0;
        self.vote = Vote {
            term,
            node,
            committed: true,
        };
    }

    /// Recovers from quorum loss: makes this stopped node the only voter, and appends `command`.
    pub fn recover_alone(&mut self, command: C) {
        let term = self.vote.term.max(self.last().0.0) + 1;
        let only = BTreeSet::from([self.me]);
        let entry = |command, config| Entry {
            leader: (term, self.me),
            command,
            config,
        };
        let config = Arc::new(Config::of(only.clone(), only));
        let entries = [entry(None, Some(config)), entry(Some(command), None)];
        entries.into_iter().for_each(|entry| self.push(entry));
        self.vote = Vote {
            term,
            node: self.me,
            committed: false,
        };
        self.restart();
    }

    pub fn last(&self) -> LogEnd {
        self.end(self.log.len())
    }

    fn end(&self, count: usize) -> LogEnd {
        let leader = count
            .checked_sub(1)
            .map_or((0, 0), |at| self.log[at].leader);
        (leader, count)
    }

    /// Returns the latest membership in the log.
    pub fn config(&self) -> &Arc<Config> {
        let (_, config) = self
            .configs
            .last()
            .unwrap_or_else(|| unreachable!("the first stays"));
        config
    }

    /// Whether the latest membership is committed.
    pub fn is_config_committed(&self) -> bool {
        self.configs
            .last()
            .is_some_and(|(index, _)| *index <= self.commit)
    }

    /// Returns the number of entries that `peer` has acknowledged.
    pub fn matched(&self, peer: usize) -> usize {
        if peer == self.me {
            self.log.len()
        } else {
            self.matched.get(&peer).copied().unwrap_or(0)
        }
    }

    fn others(&self) -> impl Iterator<Item = usize> + use<C> {
        let (me, config) = (self.me, self.config().clone());
        let voters = config.voters.iter().flatten().copied();
        let all: BTreeSet<usize> = config.members.iter().copied().chain(voters).collect();
        all.into_iter().filter(move |&peer| peer != me)
    }

    fn truncate(&mut self, count: usize) {
        self.log.truncate(count);
        self.configs.retain(|(index, _)| *index <= count);
    }

    fn push(&mut self, entry: Entry<C>) {
        self.log.push(entry.clone());
        if let Some(config) = entry.config {
            self.configs.push((self.log.len(), config));
        }
    }

    /// Puts what is committed up to `index` into a snapshot, and keeps the last `kept` of these entries.
    pub fn purge(&mut self, index: usize, kept: usize) {
        if index > self.snapshot.len() && index <= self.commit {
            self.snapshot = Arc::new(self.log[..index].to_vec());
            self.purged = index.saturating_sub(kept);
        }
    }

    /// Returns the number of discarded entries.
    pub fn purged(&self) -> usize {
        self.purged
    }

    /// Adopts a vote unless the current one is higher. The node's own current vote changes nothing.
    fn accept(&mut self, vote: Vote) -> bool {
        if vote < self.vote {
            return false;
        }
        if vote > self.vote || vote.node != self.me {
            self.vote = vote;
            self.role = Role::Follower;
            self.leader = vote.committed.then_some(vote.node);
            self.probing = None;
            self.confirms.clear();
        }
        true
    }

    /// Whether the node is a voter in its latest or its last committed membership. A departing voter may have entries
    /// that the others need.
    fn may_campaign(&self) -> bool {
        let committed = |(index, _): &&(usize, Arc<Config>)| *index <= self.commit;
        let last = self.configs.iter().rev().find(committed);
        let votes = |config: &Config| config.votes(self.me);
        self.role != Role::Leader
            && (votes(self.config()) || last.is_some_and(|(_, config)| votes(config)))
    }

    /// Whether a node with a longer log has refused a vote since the last pre-vote.
    pub fn is_behind(&self) -> bool {
        self.longest > self.last()
    }

    /// Starts a pre-vote after an election timeout. The term stays unchanged until a majority agrees, so that a node
    /// that cannot win does not raise the others' terms.
    pub fn probe(&mut self) -> Out<C> {
        if !self.may_campaign() {
            return Vec::new();
        }
        self.longest = LogEnd::default();
        let wanted = Vote {
            term: self.vote.term + 1,
            node: self.me,
            committed: false,
        };
        let own = BTreeSet::from([self.me]);
        if self.config().majority(&own) {
            return self.campaign();
        }
        self.probing = Some((wanted, own));
        self.ask_for_votes(wanted, true)
    }

    fn ask_for_votes(&self, vote: Vote, probe: bool) -> Out<C> {
        let (config, last) = (self.config().clone(), self.last());
        let voters = self.others().filter(move |&peer| config.votes(peer));
        let ask = |peer| (peer, RaftMessage::Vote { vote, last, probe });
        voters.map(ask).collect()
    }

    /// Steps down without choosing a successor.
    pub fn resign(&mut self) {
        self.role = Role::Follower;
        self.leader = None;
        self.confirms.clear();
    }

    /// Starts an election in a new term.
    pub fn campaign(&mut self) -> Out<C> {
        if !self.may_campaign() {
            return Vec::new();
        }
        self.probing = None;
        self.vote = Vote {
            term: self.vote.term + 1,
            node: self.me,
            committed: false,
        };
        self.leader = None;
        self.role = Role::Candidate(BTreeSet::from([self.me]));
        if self.config().majority(&BTreeSet::from([self.me])) {
            return self.lead();
        }
        self.ask_for_votes(self.vote, false)
    }

    /// Returns the leader's heartbeats for all peers.
    pub fn beat(&mut self) -> Out<C> {
        if self.role != Role::Leader {
            return Vec::new();
        }
        // A single voter commits alone.
        self.advance();
        self.round += 1;
        self.others()
            .map(|peer| (peer, self.append(peer)))
            .collect()
    }

    fn append(&self, peer: usize) -> RaftMessage<C> {
        let next = self.next.get(&peer).copied().unwrap_or(self.log.len());
        if next < self.purged {
            return RaftMessage::Snapshot {
                vote: self.vote,
                entries: self.snapshot.clone(),
                round: self.round,
            };
        }
        RaftMessage::Append {
            vote: self.vote,
            previous: self.end(next),
            entries: self.log[next..].to_vec(),
            commit: self.commit,
            round: self.round,
        }
    }

    /// Appends an entry on the leader, and returns its index.
    pub fn propose(&mut self, command: Option<C>) -> Option<usize> {
        if self.role != Role::Leader {
            return None;
        }
        let leader = self.vote.leader();
        self.push(Entry {
            leader,
            command,
            config: None,
        });
        Some(self.log.len())
    }

    /// Changes the membership, once the previous change and an entry of this leader are committed. `at_once` skips
    /// joint consensus, for a mutant.
    pub fn change(&mut self, wanted: &Config, at_once: bool) -> bool {
        if !self.knows() || !self.is_config_committed() {
            return false;
        }
        let now = self.config().clone();
        let next = if wanted.voters == now.voters || now.is_joint() || at_once {
            wanted.clone()
        } else {
            Config {
                voters: [now.voters.clone(), wanted.voters.clone()].concat(),
                members: now.members.union(&wanted.members).copied().collect(),
            }
        };
        let leader = self.vote.leader();
        self.push(Entry {
            leader,
            command: None,
            config: Some(Arc::new(next)),
        });
        true
    }

    /// Whether this node leads and has committed an entry of its own. Only then does it know the commit index.
    pub fn knows(&self) -> bool {
        self.role == Role::Leader && self.end(self.commit).0 == self.vote.leader()
    }

    /// Asks a quorum to confirm the leadership for request `number`.
    pub fn confirm(&mut self, number: u64) -> Option<Out<C>> {
        if !self.knows() {
            return None;
        }
        let out = self.beat();
        let asked = (self.round, BTreeSet::from([self.me]), number, self.commit);
        self.confirms.push(asked);
        Some(out)
    }

    /// Takes the confirmed requests, each with its read index.
    pub fn confirmed(&mut self) -> Vec<(u64, usize)> {
        let config = self.config().clone();
        let mut done = Vec::new();
        self.confirms.retain(|(_, who, number, index)| {
            let yes = config.majority(who);
            if yes {
                done.push((*number, *index));
            }
            !yes
        });
        done
    }

    /// Builds the reply to a vote or pre-vote request.
    pub fn voted(&self, asked: Vote, probe: bool, yes: bool) -> RaftMessage<C> {
        RaftMessage::Voted {
            asked,
            vote: self.vote,
            last: self.last(),
            probe,
            yes,
        }
    }

    /// Handles a message, and returns the messages to send.
    pub fn take_in(&mut self, from: usize, message: RaftMessage<C>) -> Out<C> {
        match message {
            RaftMessage::Vote { vote, last, probe } => {
                // A candidate that lacks entries changes nothing here, whatever its term.
                let yes = last >= self.last()
                    && if probe {
                        vote >= self.vote
                    } else {
                        self.accept(vote)
                    };
                vec![(from, self.voted(vote, probe, yes))]
            }
            RaftMessage::Voted {
                asked,
                vote,
                last,
                probe,
                yes,
            } => {
                let config = self.config().clone();
                let votes = match (&mut self.role, &mut self.probing) {
                    (_, Some((wanted, votes))) if probe && *wanted == asked => votes,
                    (Role::Candidate(votes), _) if !probe && self.vote == asked => votes,
                    // Ignore replies to an earlier campaign.
                    _ => return Vec::new(),
                };
                if yes {
                    votes.insert(from);
                    return match config.majority(votes) {
                        true if probe => self.campaign(),
                        true => self.lead(),
                        false => Vec::new(),
                    };
                }
                self.longest = self.longest.max(last);
                // A refusal for the leader that this node already voted for does not end a pre-vote.
                if vote.leader() > self.vote.leader() {
                    self.accept(Vote {
                        committed: false,
                        ..vote
                    });
                }
                Vec::new()
            }
            RaftMessage::Append {
                vote,
                previous,
                entries,
                commit,
                round,
            } => {
                let outcome = if self.accept(vote) {
                    self.take_entries(previous, entries, commit)
                } else {
                    Appended::HigherVote
                };
                let (asked, vote) = (vote, self.vote);
                let answer = RaftMessage::Appended {
                    asked,
                    vote,
                    outcome,
                    round,
                };
                vec![(from, answer)]
            }
            RaftMessage::Snapshot {
                vote,
                entries,
                round,
            } => {
                let outcome = if self.accept(vote) {
                    self.install(&entries);
                    Appended::Agrees(entries.len())
                } else {
                    Appended::HigherVote
                };
                let (asked, vote) = (vote, self.vote);
                let answer = RaftMessage::Appended {
                    asked,
                    vote,
                    outcome,
                    round,
                };
                vec![(from, answer)]
            }
            RaftMessage::Appended {
                asked,
                vote,
                outcome,
                round,
            } => {
                if self.role == Role::Leader && asked == self.vote {
                    return self.appended(from, vote, outcome, round);
                }
                Vec::new()
            }
        }
    }

    /// Installs a newer snapshot. Later entries are kept if they continue the same log.
    fn install(&mut self, entries: &Arc<Vec<Entry<C>>>) {
        let count = entries.len();
        if count <= self.commit {
            return;
        }
        let known = self.log.get(count - 1).map(|entry| entry.leader);
        let rest = if known == entries.last().map(|entry| entry.leader) {
            self.log.split_off(count)
        } else {
            Vec::new()
        };
        self.truncate(0);
        for entry in entries.iter().cloned().chain(rest) {
            self.push(entry);
        }
        self.commit = count;
        self.snapshot = entries.clone();
        self.purged = count;
    }

    fn take_entries(
        &mut self,
        previous: LogEnd,
        entries: Vec<Entry<C>>,
        commit: usize,
    ) -> Appended {
        let (_, next) = previous;
        if next > self.log.len() {
            return Appended::Conflicts(self.log.len());
        }
        if self.end(next) != previous {
            // This entry and all later ones are from another leader.
            self.truncate(next - 1);
            return Appended::Conflicts(next - 1);
        }
        // Later entries may be from an older leader. Only the received ones are known to match.
        let agreed = next + entries.len();
        for (at, entry) in (next..).zip(entries) {
            if self
                .log
                .get(at)
                .is_some_and(|known| known.leader != entry.leader)
            {
                self.truncate(at);
            }
            if at == self.log.len() {
                self.push(entry);
            }
        }
        self.commit = self.commit.max(commit.min(agreed));
        Appended::Agrees(agreed)
    }

    fn appended(&mut self, from: usize, vote: Vote, outcome: Appended, round: u64) -> Out<C> {
        if outcome != Appended::HigherVote {
            for (asked, who, ..) in &mut self.confirms {
                if round >= *asked {
                    who.insert(from);
                }
            }
        }
        match outcome {
            Appended::HigherVote => {
                if vote > self.vote {
                    self.accept(vote);
                }
                Vec::new()
            }
            Appended::Agrees(matched) => {
                let known = self.matched.entry(from).or_insert(0);
                *known = (*known).max(matched);
                let known = *known;
                self.next.insert(from, known);
                self.advance();
                Vec::new()
            }
            Appended::Conflicts(at_most) => {
                self.next.insert(from, at_most.min(self.log.len()));
                vec![(from, self.append(from))]
            }
        }
    }

    fn lead(&mut self) -> Out<C> {
        self.vote.committed = true;
        self.probing = None;
        self.role = Role::Leader;
        self.leader = Some(self.me);
        self.matched.clear();
        self.next = self.others().map(|peer| (peer, self.log.len())).collect();
        self.propose(None);
        self.beat()
    }

    /// Commits what a majority has, if this leader wrote it.
    fn advance(&mut self) {
        let config = self.config().clone();
        let agreed = config.voters.iter().map(|set| {
            let mut have: Vec<usize> = set.iter().map(|&peer| self.matched(peer)).collect();
            have.sort_unstable();
            have.get(have.len().saturating_sub(1) / 2)
                .copied()
                .unwrap_or(0)
        });
        let agreed = agreed.min().unwrap_or(0);
        if agreed > self.commit && self.end(agreed).0 == self.vote.leader() {
            self.commit = agreed;
        }
        // A demoted leader leads until its demotion is committed.
        if !config.votes(self.me) && self.is_config_committed() {
            self.role = Role::Follower;
            self.leader = None;
            self.confirms.clear();
        }
    }
}

#[cfg(test)]
mod tests;
