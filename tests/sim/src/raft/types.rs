//! The votes, entries and messages of the Raft model.

use std::collections::BTreeSet;
use std::sync::Arc;

use cluster_model::Envelope;

/// openraft's leader ID. A term can have several leaders, and a higher ID supersedes a lower one.
pub type LeaderId = (u64, usize);

/// A promise to follow no lower leader, ordered like openraft's `Vote`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Vote {
    pub term: u64,
    /// The candidate.
    pub node: usize,
    /// Whether a quorum granted it.
    pub committed: bool,
}

impl Vote {
    pub fn leader(self) -> LeaderId {
        (self.term, self.node)
    }
}

/// The leader of a log's last entry, and the log's length. An empty log has the leader `(0, 0)`.
pub type LogEnd = (LeaderId, usize);

/// The group's membership.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Config {
    /// One set of voters, or two during joint consensus. A decision needs a majority of each.
    pub voters: Vec<BTreeSet<usize>>,
    /// All voters and learners.
    pub members: BTreeSet<usize>,
}

impl Config {
    /// Creates a configuration with one set of voters.
    pub fn of(voters: BTreeSet<usize>, members: BTreeSet<usize>) -> Config {
        Config {
            voters: vec![voters],
            members,
        }
    }

    /// Whether these are a majority of every set.
    pub(super) fn majority(&self, who: &BTreeSet<usize>) -> bool {
        let most = |set: &BTreeSet<usize>| set.intersection(who).count() * 2 > set.len();
        !self.voters.is_empty() && self.voters.iter().all(most)
    }

    /// Whether that node has a vote.
    pub fn votes(&self, node: usize) -> bool {
        self.voters.iter().any(|set| set.contains(&node))
    }

    /// Whether a change of voters is in progress.
    pub fn is_joint(&self) -> bool {
        self.voters.len() > 1
    }
}

/// A log entry: a command, a membership change, or a new leader's blank entry.
#[derive(Clone, Debug, PartialEq)]
pub struct Entry<C = Arc<Envelope>> {
    /// The leader that wrote it.
    pub leader: LeaderId,
    pub command: Option<C>,
    /// The membership from this entry on, committed or not.
    pub config: Option<Arc<Config>>,
}

/// A Raft RPC or its reply.
#[derive(Clone, Debug, PartialEq)]
pub enum RaftMessage<C = Arc<Envelope>> {
    /// Requests a vote, or a pre-vote if `probe` is set.
    Vote {
        vote: Vote,
        last: LogEnd,
        probe: bool,
    },
    /// Replies with the requested vote, the current vote and the end of the log.
    Voted {
        asked: Vote,
        vote: Vote,
        last: LogEnd,
        probe: bool,
        yes: bool,
    },
    /// Entries after `previous`, and how many are committed.
    Append {
        vote: Vote,
        previous: LogEnd,
        entries: Vec<Entry<C>>,
        commit: usize,
        round: u64,
    },
    /// A snapshot for a node that lacks purged entries. The state is sent separately; the entries are included for the
    /// invariants.
    Snapshot {
        vote: Vote,
        entries: Arc<Vec<Entry<C>>>,
        round: u64,
    },
    /// Replies to `Append` or `Snapshot` with the leader's vote, the current vote and the round.
    Appended {
        asked: Vote,
        vote: Vote,
        outcome: Appended,
        round: u64,
    },
}

/// A follower's response to entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Appended {
    /// The log agrees up to here.
    Agrees(usize),
    /// The preceding entry is missing. At most this many entries match.
    Conflicts(usize),
    /// The follower has a higher vote.
    HigherVote,
}
