//! The daemon's interface to the Raft log: the latest state, and proposals that return after this node has applied
//! them.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use cluster_model::{
    ClusterState, Command, Envelope, LogIndex, Name, Outcome, Rejection, Reply, RequestId,
};

use crate::clock::Clock;
use crate::raft::{ProposeError, RaftHandle, WaitError};

/// How long a proposal may take, over changes of the leader, before its outcome is called unknown.
pub const PROPOSE_TIMEOUT: Duration = Duration::from_secs(8);
/// How long an entry that the leader has applied may take to be applied here.
const APPLY_TIMEOUT: Duration = Duration::from_secs(8);

/// A member's log. Clones are the same one.
#[derive(Clone, Debug)]
pub struct Log {
    /// Its part in the Raft group.
    pub raft: RaftHandle,
    name: Name,
    clock: Clock,
    cluster: Arc<OnceLock<String>>,
}

/// Why a command has no outcome.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum CommandError {
    /// The log refused it.
    #[error(transparent)]
    Rejected(#[from] Rejection),
    /// It may or may not be applied, or nobody could be asked.
    #[error(transparent)]
    Propose(#[from] ProposeError),
    /// It was applied by the leader, and is not applied here yet.
    #[error(transparent)]
    Behind(#[from] WaitError),
}

impl Log {
    /// The log of the node called `name`.
    pub fn new(raft: RaftHandle, name: Name, clock: Clock) -> Log {
        Log {
            raft,
            name,
            clock,
            cluster: Arc::default(),
        }
    }

    /// The newest state applied here.
    pub fn state(&self) -> Arc<ClusterState> {
        self.raft.state().borrow().clone()
    }

    /// The cluster's id; empty before it is known here.
    pub fn cluster_id(&self) -> &str {
        if self.cluster.get().is_none()
            && let Some(cluster) = &self.state().cluster
        {
            let _ = self.cluster.set(cluster.id.clone());
        }
        self.cluster.get().map_or("", String::as_str)
    }

    /// What this node calls itself as an actor.
    pub fn actor(&self) -> String {
        format!("node/{}", self.name)
    }

    fn envelope(&self, actor: &str, request: RequestId, command: Command) -> Envelope {
        Envelope {
            request,
            actor: actor.to_owned(),
            at_ms: self.clock.wall_ms(),
            asked: None,
            command,
        }
        .sanitized()
    }

    /// Proposes a command under a request id and waits until its entry is applied here too.
    ///
    /// # Errors
    /// See [`CommandError`].
    pub async fn propose(
        &self,
        actor: &str,
        request: RequestId,
        command: Command,
    ) -> Result<(LogIndex, Outcome), CommandError> {
        let envelope = self.envelope(actor, request, command);
        let applied = self
            .raft
            .propose_or_forward(&envelope, PROPOSE_TIMEOUT)
            .await?;
        self.raft.wait_applied(applied.index, APPLY_TIMEOUT).await?;
        match applied.reply {
            Reply::Done { index, outcome } => Ok((index, outcome)),
            Reply::Rejected(rejection) => Err(rejection.into()),
        }
    }

    /// Proposes what this node decided as the leader of `term`, and nothing if it is that no longer: its
    /// successor knows more, and decides itself.
    ///
    /// # Errors
    /// See [`CommandError`].
    pub async fn propose_in_term(
        &self,
        term: u64,
        actor: &str,
        request: RequestId,
        command: Command,
    ) -> Result<(LogIndex, Outcome), CommandError> {
        let envelope = self.envelope(actor, request, command);
        match self.raft.propose_in_term(term, &envelope).await?.reply {
            Reply::Done { index, outcome } => Ok((index, outcome)),
            Reply::Rejected(rejection) => Err(rejection.into()),
        }
    }

    /// Proposes a command of this node's own. Each call has a request id of its own: what must happen
    /// once is a compare-and-set on the token.
    ///
    /// # Errors
    /// See [`CommandError`].
    pub async fn propose_own(&self, command: Command) -> Result<(LogIndex, Outcome), CommandError> {
        let request = RequestId(format!("{}/{}", self.raft.node(), uuid::Uuid::new_v4()));
        self.propose(&self.actor(), request, command).await
    }
}
