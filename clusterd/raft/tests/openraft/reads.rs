//! Issues and checks linearizable reads.

use std::time::Duration;

use openraft::{LinearizerOption, ReadPolicy};
use sim::raft::Role;
use tokio::sync::oneshot;
use tokio::sync::oneshot::error::TryRecvError;

use super::{CALM_ROUNDS, History, Node, Read};

/// Longer than any history.
const READ_TIMEOUT: Duration = Duration::from_secs(1 << 20);

impl History<'_> {
    /// Asks a node, in any role, to confirm that it leads.
    pub(super) fn read(&mut self, at: usize) {
        self.reads += 1;
        let number = self.reads;
        let applied = self.nodes.iter().map(|node| node.machine.applied().len());
        let applied = applied.max().unwrap_or(0);
        let node = &mut self.nodes[at];
        let asked = node.model.confirm(number);
        let modelled = asked.is_some();
        node.sends(&asked.unwrap_or_default());
        let (tell, answer) = oneshot::channel();
        let raft = node.raft.clone();
        tokio::spawn(async move {
            // Only an answer or the loss of the lead ends the wait.
            let option =
                LinearizerOption::from(ReadPolicy::ReadIndex).with_wait_timeout(READ_TIMEOUT);
            let confirmed = raft.get_read_log_id(option).await.ok();
            // The receiver is gone once the history has ended.
            let _ = tell.send(confirmed.map(|(read, _)| read.index() as usize + 1));
        });
        node.reads.push(Read {
            number,
            modelled,
            applied,
            answer,
        });
    }

    /// Checks a node's finished reads. openraft may confirm only reads that the model has confirmed. The model may be
    /// ahead, because it dates a reply by when its request was sent, and openraft by when it was built.
    pub(super) fn answer_reads(&mut self, at: usize) {
        let seed = self.seed;
        let node = &mut self.nodes[at];
        node.confirmed.extend(node.model.confirmed());
        for mut read in std::mem::take(&mut node.reads) {
            let number = read.number;
            let modelled = node.confirmed.get(&number).copied();
            let answer = match read.answer.try_recv() {
                Ok(answer) => answer,
                Err(TryRecvError::Closed) => None,
                Err(TryRecvError::Empty) => {
                    node.reads.push(read);
                    continue;
                }
            };
            match (answer, modelled) {
                (Some(entries), Some(model)) => {
                    assert_eq!(
                        model, entries,
                        "seed {seed}: read {number} of n{at}, the model and openraft"
                    );
                    self.seen.note("reads confirmed");
                }
                (Some(_), None) => {
                    assert!(
                        !read.modelled,
                        "seed {seed}: openraft confirms read {number} of n{at}, the model does not"
                    );
                    self.seen.note("reads that wait for a first entry");
                }
                (None, Some(_)) => self.seen.note("reads confirmed by the model alone"),
                (None, None) => self.seen.note("reads refused"),
            }
            for entries in [answer, modelled].into_iter().flatten() {
                let log = node.model.log.iter().take(entries);
                let commands = log.filter(|entry| entry.command.is_some()).count();
                assert!(
                    commands >= read.applied,
                    "seed {seed}: read {number} of n{at} sees {commands} commands, {} were applied when it was asked",
                    read.applied
                );
            }
        }
    }

    /// Checks that the leader of a healthy cluster confirms a read.
    pub(super) async fn last_read(&mut self) {
        let leads = |node: &Node| node.model.role == Role::Leader;
        let last = (0..self.nodes.len())
            .filter(|&at| leads(&self.nodes[at]))
            .max_by_key(|&at| self.nodes[at].model.vote);
        let at = last.expect("a leader");
        let before = self.seen.count("reads confirmed");
        self.read(at);
        self.settle().await;
        for _ in 0..CALM_ROUNDS {
            while self.network.with(|calls| !calls.is_empty()) {
                self.deliver(0, false, true).await;
                self.settle().await;
            }
            if self.nodes[at].reads.is_empty() {
                break;
            }
            self.heartbeat().await;
            self.settle().await;
        }
        assert!(
            self.seen.count("reads confirmed") > before,
            "seed {}: n{at} leads and cannot say so",
            self.seed
        );
    }
}
