//! Moves the leadership away from a node whose disk is full or does not respond.
//!
//! Such a leader usually keeps working: its followers commit, and it applies entries from memory. A transfer costs it
//! its own lease, because it cannot store the new term, so it is not worth making for one slow sync. A transfer also
//! cannot be undone, and the election needs a quorum of working disks. The leader therefore requires proof of one:
//! the other voters must have stored an entry that it could not.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use cluster_model::NodeId;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::{Instant as _, RaftMetrics, ServerState};

use super::log::{LogStore, STALL};
use super::machine::Machine;
use super::service::Raft;
use super::types::TypeConfig;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A leader that still grants leases tolerates a stall of this length.
const LONG_STALL: Duration = Duration::from_secs(5);
/// A voter whose last reply is older may have failed since, and so may the disk of one that lags for longer.
const REPLY_AGE_MAX: Duration = Duration::from_millis(500);

/// Responds to stalls until the log stops.
pub(super) async fn supervise<M: Machine>(raft: Raft<M>, store: LogStore) {
    let mut stall: Option<Stall> = None;
    let mut transferred_term = None;
    while !store.is_closed() && raft.metrics().borrow_watched().running_state.is_ok() {
        tokio::time::sleep(POLL_INTERVAL).await;
        let since = store.stalled_since(STALL);
        if since != stall.as_ref().map(|stall| stall.since) {
            // An election that this node starts now would only disturb the cluster when its disk returns.
            raft.runtime_config().elect(since.is_none());
            match since {
                Some(_) => tracing::warn!("the Raft log's disk is full or does not respond"),
                None => tracing::info!("the Raft log's disk responds again"),
            }
            stall = since.map(Stall::new);
        }
        let Some(stall) = &mut stall else { continue };
        let metrics = raft.metrics().borrow_watched().clone();
        let others = other_voters(&metrics);
        let progress = Progress {
            unwritten: store.unwritten(),
            applied: metrics.last_applied.map(|last| last.index),
            committed: metrics.cluster_committed.map(|last| last.index),
            is_backlogged: store.is_backlogged(),
            newest_stored: others.iter().filter_map(|voter| voter.stored).max(),
        };
        let proof = stall.required_entry(&progress, Instant::now());
        let term = Some(metrics.current_term);
        if metrics.state == ServerState::Leader
            && transferred_term != term
            && let Some(to) = proof.and_then(|index| successor(&others, index))
        {
            transferred_term = term;
            tracing::warn!(to = %NodeId(to), "transferring the leadership, because the Raft log's disk has stalled");
            // An error means that the log has stopped.
            let _ = raft.trigger().transfer_leader(to).await;
        }
    }
}

/// The log's positions at one moment.
struct Progress {
    unwritten: std::ops::Range<u64>,
    applied: Option<u64>,
    committed: Option<u64>,
    is_backlogged: bool,
    /// The last durable entry of the most advanced other voter.
    newest_stored: Option<u64>,
}

/// One disk operation that has not finished in time.
struct Stall {
    since: Instant,
    /// The last applied entry at the previous check, if committed entries were waiting.
    lagged_at: Option<Option<u64>>,
    /// The log's end when the stall became long. Later entries prove that other disks work at that time.
    long_from: Option<u64>,
    /// The values of `newest_stored` that the other voters may still lack.
    recent: VecDeque<(Instant, Option<u64>)>,
    /// The entry that every working disk has stored by now. A reply to a heartbeat proves nothing about the disk.
    overdue: u64,
}

impl Stall {
    fn new(since: Instant) -> Stall {
        Stall {
            since,
            lagged_at: None,
            long_from: None,
            recent: VecDeque::new(),
            overdue: 0,
        }
    }

    /// If a transfer is due, returns the entry that the other voters must have stored.
    fn required_entry(&mut self, progress: &Progress, now: Instant) -> Option<u64> {
        self.recent.push_back((now, progress.newest_stored));
        while let Some((_, stored)) = self
            .recent
            .pop_front_if(|(at, _)| now - *at >= REPLY_AGE_MAX)
        {
            self.overdue = self.overdue.max(stored.unwrap_or(0));
        }
        let lags_at = (progress.applied < progress.committed).then_some(progress.applied);
        let lagged_at = std::mem::replace(&mut self.lagged_at, lags_at);
        // A lease is granted only after the committed entries are applied.
        let cannot_apply = lags_at.is_some() && lags_at == lagged_at;
        if cannot_apply || progress.is_backlogged {
            return Some(progress.unwritten.start.max(self.overdue));
        }
        let is_long = now.duration_since(self.since) >= LONG_STALL;
        is_long.then(|| {
            self.overdue
                .max(*self.long_from.get_or_insert(progress.unwritten.end))
        })
    }
}

/// A voter other than the leader.
struct Voter {
    node: u64,
    /// Its last durable entry; `None` unless it has replied recently.
    stored: Option<u64>,
}

/// Returns no voters during a membership change, whose election would need two quorums.
fn other_voters(metrics: &RaftMetrics<TypeConfig>) -> Vec<Voter> {
    let [voters] = &metrics.membership_config.membership().get_joint_config()[..] else {
        return Vec::new();
    };
    let stored = |node: &u64| {
        let replied = metrics.heartbeat.as_ref()?.get(node)?.as_ref()?;
        let matched = metrics.replication.as_ref()?.get(node)?.as_ref()?;
        (replied.elapsed() <= REPLY_AGE_MAX).then_some(matched.index)
    };
    let others = voters.iter().filter(|node| **node != metrics.id);
    others
        .map(|node| Voter {
            node: *node,
            stored: stored(node),
        })
        .collect()
}

/// Returns the most advanced voter, if those that have stored the entry `index` form a quorum without the leader.
fn successor(others: &[Voter], index: u64) -> Option<u64> {
    let working = others.iter().filter(|voter| voter.stored >= Some(index));
    let is_quorum = 2 * working.clone().count() > others.len() + 1;
    let best = working.max_by_key(|voter| voter.stored)?;
    is_quorum.then_some(best.node)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn successor_needs_a_quorum_of_working_disks() {
        let check = |stored: &[Option<u64>]| {
            let voter = |(node, stored): (u64, &Option<u64>)| Voter {
                node,
                stored: *stored,
            };
            successor(&Vec::from_iter((2..).zip(stored).map(voter)), 10)
        };
        assert_eq!(check(&[Some(11), Some(10)]), Some(2));
        assert_eq!(check(&[Some(10), Some(12), Some(11), None]), Some(3));
        assert_eq!(check(&[]), None);
        assert_eq!(check(&[Some(10)]), None);
        assert_eq!(check(&[Some(9), Some(9)]), None);
        assert_eq!(check(&[Some(10), None]), None);
        assert_eq!(check(&[Some(10), Some(10), Some(9), None]), None);
    }

    fn progress(applied: u64, committed: u64) -> Progress {
        Progress {
            unwritten: 10..committed + 1,
            applied: Some(applied),
            committed: Some(committed),
            is_backlogged: false,
            newest_stored: None,
        }
    }

    #[test]
    fn working_leader_waits_for_a_long_stall_and_a_later_entry() {
        let since = Instant::now();
        let mut stall = Stall::new(since);
        for committed in 11..15 {
            let busy = progress(committed - 1, committed);
            assert_eq!(stall.required_entry(&busy, since + STALL), None);
        }
        let late = since + LONG_STALL;
        assert_eq!(stall.required_entry(&progress(20, 20), late), Some(21));
        assert_eq!(stall.required_entry(&progress(25, 25), late), Some(21));
    }

    #[test]
    fn voter_whose_disk_stalls_later_does_not_count() {
        let since = Instant::now();
        let mut stall = Stall::new(since);
        let backlogged = |newest| Progress {
            is_backlogged: true,
            newest_stored: Some(newest),
            ..progress(11, 11)
        };
        assert_eq!(stall.required_entry(&backlogged(20), since), Some(10));
        assert_eq!(
            stall.required_entry(&backlogged(30), since + REPLY_AGE_MAX),
            Some(20)
        );
    }

    #[test]
    fn leader_that_cannot_grant_leases_does_not_wait() {
        let since = Instant::now();
        let (mut stall, now) = (Stall::new(since), since + STALL);
        assert_eq!(stall.required_entry(&progress(11, 12), now), None);
        assert_eq!(stall.required_entry(&progress(11, 13), now), Some(10));
        let backlogged = Progress {
            is_backlogged: true,
            ..progress(13, 13)
        };
        assert_eq!(Stall::new(since).required_entry(&backlogged, now), Some(10));
    }
}
