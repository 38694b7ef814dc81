//! Changes the Raft membership, one verified change at a time.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cluster_model::NodeId;
use openraft::ChangeMembers;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ClientWriteError, RaftError};

use super::error::leader_of;
use super::handle::RaftHandle;
use super::machine::Machine;
use super::reads::ReadError;
use super::types::{Member, TypeConfig};

/// The timeout for committing a membership change.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);
/// A learner this close to the leader's log may vote.
const LAG_MAX: u64 = 1_000;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MembershipError {
    #[error("this node is not the leader ({})", leader.map_or_else(|| "no leader is known".to_owned(), |leader| format!("{leader} is")))]
    NotLeader { leader: Option<NodeId> },
    /// The change may have happened. Check the membership and retry.
    #[error("the outcome of the membership change is unknown: {why}")]
    Unknown { why: String },
    #[error("cannot change the membership: {why}")]
    Refused { why: String },
    /// Another node won the election. A transfer is a single attempt, and a late message lets the others elect any
    /// node.
    #[error("{leader} became the leader instead of the requested node")]
    LedByAnother { leader: NodeId },
    /// The new voter has not caught up.
    #[error("{node} is still {lag} entries behind; it becomes a voter when it has caught up")]
    Behind {
        node: NodeId,
        /// The lag in entries; `u64::MAX` if the node has not responded.
        lag: u64,
    },
    #[error("this node's Raft log has stopped")]
    Stopped,
}

type Change = ChangeMembers<u64, Member>;

impl<M: Machine> RaftHandle<M> {
    /// Adds a non-voting member, and starts replicating to it. An existing member stays unchanged.
    pub async fn add_learner(
        &self,
        node: NodeId,
        name: &str,
        address: &str,
    ) -> Result<(), MembershipError> {
        let member = Member {
            name: name.to_owned(),
            address: address.to_owned(),
        };
        let _one = self.begin_change().await?;
        let known = self
            .metrics()
            .members
            .get(&node)
            .map(|known| known.address.clone());
        match known {
            Some(known) if known == address => Ok(()),
            Some(known) => Err(MembershipError::Refused {
                why: format!("{node} is already a member at {known}; remove it first"),
            }),
            None => {
                self.change(ChangeMembers::AddNodes(BTreeMap::from([(node.0, member)])))
                    .await
            }
        }
    }

    /// Changes a member's address.
    pub async fn readdress(
        &self,
        node: NodeId,
        name: &str,
        address: &str,
    ) -> Result<(), MembershipError> {
        let member = Member {
            name: name.to_owned(),
            address: address.to_owned(),
        };
        let _one = self.begin_change().await?;
        if !self.metrics().members.contains_key(&node) {
            return Err(MembershipError::Refused {
                why: format!("{node} is not a member"),
            });
        }
        self.change_keeping(
            ChangeMembers::SetNodes(BTreeMap::from([(node.0, member)])),
            true,
        )
        .await
    }

    /// Gives a learner a vote, once it has caught up (waits up to `within` for that).
    pub async fn promote(&self, node: NodeId, within: Duration) -> Result<(), MembershipError> {
        let _one = self.begin_change().await?;
        if self
            .metrics()
            .members
            .get(&node)
            .is_some_and(|member| member.voter)
        {
            return Ok(());
        }
        self.wait_caught_up(node, within).await?;
        self.change(ChangeMembers::AddVoterIds(BTreeSet::from([node.0])))
            .await
    }

    /// Turns a voter into a learner.
    pub async fn demote(&self, node: NodeId) -> Result<(), MembershipError> {
        let _one = self.begin_change().await?;
        if !self
            .metrics()
            .members
            .get(&node)
            .is_some_and(|member| member.voter)
        {
            return Ok(());
        }
        self.change_keeping(ChangeMembers::RemoveVoters(BTreeSet::from([node.0])), true)
            .await
    }

    /// Removes a node from the group.
    pub async fn remove(&self, node: NodeId) -> Result<(), MembershipError> {
        let _one = self.begin_change().await?;
        match self.metrics().members.get(&node) {
            None => Ok(()),
            Some(member) if member.voter => {
                self.change(ChangeMembers::RemoveVoters(BTreeSet::from([node.0])))
                    .await
            }
            Some(_) => {
                self.change(ChangeMembers::RemoveNodes(BTreeSet::from([node.0])))
                    .await
            }
        }
    }

    /// Hands leadership to the voter `to` and waits for it to lead.
    ///
    /// # Errors
    /// `LedByAnother` when an election followed that `to` did not win; `Unknown` when there was none within `within`.
    pub async fn transfer_leadership(
        &self,
        to: NodeId,
        within: Duration,
    ) -> Result<(), MembershipError> {
        if self.leader() == Some(to) {
            return Ok(());
        }
        let leadership = self.inner.leadership.borrow().clone();
        if !leadership.is_me {
            return Err(MembershipError::NotLeader {
                leader: leadership.leader,
            });
        }
        if !self
            .metrics()
            .members
            .get(&to)
            .is_some_and(|member| member.voter)
        {
            return Err(MembershipError::Refused {
                why: format!("{to} is not a voter"),
            });
        }
        self.inner
            .raft
            .trigger()
            .transfer_leader(to.0)
            .await
            .map_err(|_| MembershipError::Stopped)?;
        let mut now = self.leadership();
        let elected = now.wait_for(|now| now.term > leadership.term && now.leader.is_some());
        match tokio::time::timeout(within, elected).await {
            Ok(Ok(now)) => match now.leader {
                Some(leader) if leader != to => Err(MembershipError::LedByAnother { leader }),
                _ => Ok(()),
            },
            Ok(Err(_)) => Err(MembershipError::Stopped),
            Err(_) => Err(MembershipError::Unknown {
                why: format!("{to} did not take over within {} ms", within.as_millis()),
            }),
        }
    }

    /// Takes the membership lock, and first finishes any change that a lost leader left incomplete.
    async fn begin_change(&self) -> Result<tokio::sync::MutexGuard<'_, ()>, MembershipError> {
        let one = tokio::time::timeout(CHANGE_TIMEOUT, self.inner.membership.lock())
            .await
            .map_err(|_| MembershipError::Refused {
                why: "another membership change is in progress".into(),
            })?;
        // A leader that has just been elected first commits what its predecessors left.
        self.read_index().await.map_err(|error| match error {
            ReadError::NotLeader { leader } => MembershipError::NotLeader { leader },
            ReadError::Stopped => MembershipError::Stopped,
            error => MembershipError::Refused {
                why: error.to_string(),
            },
        })?;
        let wanted = {
            let metrics = self.inner.raft.metrics();
            let metrics = metrics.borrow_watched();
            let configs = metrics.membership_config.membership().get_joint_config();
            (configs.len() > 1).then(|| configs.last().cloned().unwrap_or_default())
        };
        if let Some(voters) = wanted {
            tracing::warn!(?voters, "finishing an interrupted membership change");
            self.change_keeping(ChangeMembers::ReplaceAllVoters(voters), true)
                .await?;
        }
        Ok(one)
    }

    async fn change(&self, change: Change) -> Result<(), MembershipError> {
        self.change_keeping(change, false).await
    }

    async fn change_keeping(
        &self,
        change: Change,
        keep_as_learners: bool,
    ) -> Result<(), MembershipError> {
        let changing = self.inner.raft.change_membership(change, keep_as_learners);
        let changed = tokio::time::timeout(CHANGE_TIMEOUT, changing)
            .await
            .map_err(|_| MembershipError::Unknown {
                why: format!("no answer within {} s", CHANGE_TIMEOUT.as_secs()),
            })?;
        changed.map_err(refused)?;
        let metrics = self.inner.raft.metrics();
        let half_way = metrics
            .borrow_watched()
            .membership_config
            .membership()
            .get_joint_config()
            .len()
            > 1;
        if half_way {
            return Err(MembershipError::Unknown {
                why: "the change is incomplete; repeat it to finish".into(),
            });
        }
        Ok(())
    }

    async fn wait_caught_up(&self, node: NodeId, within: Duration) -> Result<(), MembershipError> {
        let mut metrics = self.inner.raft.metrics();
        let deadline = tokio::time::Instant::now() + within;
        loop {
            let status = self.metrics();
            if !status.leadership.is_me {
                return Err(MembershipError::NotLeader {
                    leader: status.leadership.leader,
                });
            }
            let Some(member) = status.members.get(&node) else {
                return Err(MembershipError::Refused {
                    why: format!("{node} is not a learner of this cluster"),
                });
            };
            let lag = match member.matched {
                Some(_) => member.lag.unwrap_or(u64::MAX),
                None => u64::MAX,
            };
            if lag <= LAG_MAX {
                return Ok(());
            }
            match tokio::time::timeout_at(deadline, metrics.changed()).await {
                Ok(Ok(())) => {}
                Ok(Err(_)) => return Err(MembershipError::Stopped),
                Err(_) => return Err(MembershipError::Behind { node, lag }),
            }
        }
    }
}

fn refused(error: RaftError<TypeConfig, ClientWriteError<TypeConfig>>) -> MembershipError {
    match error {
        RaftError::Fatal(_) => MembershipError::Stopped,
        RaftError::APIError(ClientWriteError::ForwardToLeader(to)) => MembershipError::NotLeader {
            leader: leader_of(&to),
        },
        RaftError::APIError(error @ ClientWriteError::LogEntryDiscarded(_)) => {
            MembershipError::Unknown {
                why: error.to_string(),
            }
        }
        RaftError::APIError(error) => MembershipError::Refused {
            why: error.to_string(),
        },
    }
}
