//! Batches concurrent proposals into one round of writing, syncing and replying.
//!
//! A round costs about the same for one command as for sixteen. Its proposers return microseconds apart, so starting
//! the next round with the first of them would make the others wait for two rounds. A new round therefore starts when
//! the previous one ends, after yielding until as many proposals have arrived as that one had. It waits only for
//! runnable tasks, never for a timer. Both rules are hints: a slow round (a slow link, no quorum) blocks no other
//! proposal.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::BoxStream;
use openraft::errors::{ClientWriteError, Fatal};
use openraft::raft::WriteOption;
use openraft::raft::WriteResult;
use tokio::sync::{mpsc, oneshot};

use super::error::{ProposeError, leader_of, stopped};
use super::machine::Machine;
use super::service::Raft;
use super::types::{CommandBytes, TypeConfig};

/// The capacity of the proposal queue. Further proposers wait.
const WAITING_MAX: usize = 4_096;
/// The largest group.
const GROUP_MAX: usize = 512;
/// The number of yields before an incomplete batch is proposed.
const YIELDS_MAX: usize = 32;
/// A round that takes longer no longer keeps the next one from beginning.
const ROUND_MAX: Duration = Duration::from_millis(5);

/// A proposal's result: the entry's index and the encoded reply.
pub(super) type Written = Result<(u64, Bytes), ProposeError>;

/// An encoded command on its way into the log.
pub(super) struct Proposal {
    pub(super) command: Bytes,
    pub(super) answer: oneshot::Sender<Written>,
}

/// Starts the task that proposes; it ends when the sender is dropped. A round's answers are awaited for
/// `patience`.
pub(super) fn start<M: Machine>(raft: Raft<M>, patience: Duration) -> mpsc::Sender<Proposal> {
    let (proposals, waiting) = mpsc::channel(WAITING_MAX);
    host_util::spawn(run(raft, waiting, patience));
    proposals
}

async fn run<M: Machine>(raft: Raft<M>, mut waiting: mpsc::Receiver<Proposal>, patience: Duration) {
    let mut last_group = 1;
    let mut group = Vec::new();
    while waiting.recv_many(&mut group, GROUP_MAX).await > 0 {
        gather(&mut group, &mut waiting, last_group).await;
        last_group = group.len();
        // A proposer that gave up has reported an unknown outcome. Not writing its command is the safer one.
        group.retain(|proposal| !proposal.answer.is_closed());
        let (commands, answers): (Vec<_>, VecDeque<_>) = group
            .drain(..)
            .map(|proposal| (CommandBytes(proposal.command), proposal.answer))
            .unzip();
        if commands.is_empty() {
            continue;
        }
        match raft
            .client_write_many(commands, WriteOption::default())
            .await
        {
            Ok(results) => {
                let round = host_util::spawn(async move {
                    // After this the proposers have given up, too.
                    let _ = tokio::time::timeout(patience, answer(results, answers)).await;
                });
                // Whether the round ended or takes long, the next one begins.
                let _ = tokio::time::timeout(ROUND_MAX, round).await;
            }
            Err(fatal) => refuse(answers, &fatal),
        }
    }
}

/// Yields until `group` has `expected` proposals, at most [`YIELDS_MAX`] times.
async fn gather(
    group: &mut Vec<Proposal>,
    waiting: &mut mpsc::Receiver<Proposal>,
    expected: usize,
) {
    for _ in 0..YIELDS_MAX {
        if group.len() >= expected {
            return;
        }
        tokio::task::yield_now().await;
        while group.len() < GROUP_MAX
            && let Ok(proposal) = waiting.try_recv()
        {
            group.push(proposal);
        }
    }
}

/// Hands out the results, which come in the proposals' order.
async fn answer(
    mut results: BoxStream<'static, Result<WriteResult<TypeConfig>, Fatal<TypeConfig>>>,
    mut answers: VecDeque<oneshot::Sender<Written>>,
) {
    while let Some(result) = results.next().await {
        let written = match result {
            Ok(Ok(written)) => Ok((written.log_id.index, written.response.0)),
            Ok(Err(ClientWriteError::ForwardToLeader(to))) => Err(ProposeError::NotLeader {
                leader: leader_of(&to),
            }),
            Ok(Err(other)) => Err(ProposeError::Unknown {
                why: other.to_string(),
            }),
            Err(fatal) => return refuse(answers, &fatal),
        };
        if let Some(answer) = answers.pop_front() {
            // The proposer may have timed out.
            let _ = answer.send(written);
        }
    }
    refuse(answers, &Fatal::Stopped);
}

fn refuse(answers: VecDeque<oneshot::Sender<Written>>, fatal: &Fatal<TypeConfig>) {
    for answer in answers {
        // The proposer may have timed out.
        let _ = answer.send(Err(stopped(fatal)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn proposal() -> Proposal {
        let (answer, _) = oneshot::channel();
        Proposal {
            command: Bytes::new(),
            answer,
        }
    }

    #[tokio::test]
    async fn batch_includes_all_ready_proposers() {
        let (proposals, mut waiting) = mpsc::channel(WAITING_MAX);
        let proposers: Vec<_> = (0..15)
            .map(|_| {
                let proposals = proposals.clone();
                tokio::spawn(async move { proposals.send(proposal()).await.is_ok() })
            })
            .collect();
        let mut group = vec![proposal()];
        gather(&mut group, &mut waiting, 16).await;
        assert_eq!(group.len(), 16);
        for proposer in proposers {
            assert!(proposer.await.unwrap());
        }
    }

    #[tokio::test]
    async fn batch_does_not_wait_for_absent_proposers() {
        let (proposals, mut waiting) = mpsc::channel(WAITING_MAX);
        let mut group = vec![proposal()];
        gather(&mut group, &mut waiting, 16).await;
        assert_eq!(group.len(), 1);
        tokio::spawn(async move { proposals.send(proposal()).await.is_ok() });
        gather(&mut group, &mut waiting, 1).await;
        assert_eq!(group.len(), 1);
    }
}
