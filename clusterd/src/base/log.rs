//! The daemon's interface to the Raft log: the latest state, and proposals that return after this node has applied
//! them.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use cluster_model::{
    AuditContext, ClusterState, Command, Envelope, LogIndex, Name, Outcome, Rejection, Reply,
    RequestId,
};

use crate::base::clock::Clock;
use crate::raft::{ProposeError, RaftHandle, WaitError};

/// After this time, which may span leader changes, a proposal's outcome is unknown.
pub const PROPOSE_TIMEOUT: Duration = Duration::from_secs(8);
/// The time allowed for this replica to apply an entry after the leader has.
const APPLY_TIMEOUT: Duration = Duration::from_secs(8);

/// A member's log. Clones share the state.
#[derive(Clone, Debug)]
pub struct Log {
    pub raft: RaftHandle,
    name: Name,
    clock: Clock,
    cluster: Arc<OnceLock<String>>,
}

#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum CommandError {
    #[error(transparent)]
    Rejected(#[from] Rejection),
    /// The command may or may not have been applied.
    #[error(transparent)]
    Propose(#[from] ProposeError),
    /// The leader applied the command, but this replica has not yet.
    #[error(transparent)]
    Behind(#[from] WaitError),
}

impl Log {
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

    /// Returns this node's name in the cluster. The configured name applies only until this replica has its record.
    pub(crate) fn node_name(&self) -> Name {
        let state = self.state();
        let own = state.nodes.get(&self.raft.node());
        own.map_or(&self.name, |node| &node.name).clone()
    }

    /// Returns this node's actor name for events.
    pub fn actor(&self) -> String {
        format!("node/{}", self.node_name())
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
    pub async fn propose(
        &self,
        actor: &str,
        request: RequestId,
        command: Command,
    ) -> Result<(LogIndex, Outcome), CommandError> {
        self.submit(self.envelope(actor, request, command)).await
    }

    /// Like [`Log::propose`], for a request that the audit log records.
    pub(crate) async fn propose_audited(
        &self,
        actor: &str,
        request: RequestId,
        asked: Option<AuditContext>,
        command: Command,
    ) -> Result<(LogIndex, Outcome), CommandError> {
        let envelope = self.envelope(actor, request, command);
        self.submit(Envelope { asked, ..envelope }).await
    }

    async fn submit(&self, envelope: Envelope) -> Result<(LogIndex, Outcome), CommandError> {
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

    /// Proposes a command only if this node is still the leader of `term`. A successor knows more and decides for
    /// itself.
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

    /// Proposes a command as this node, under a new request ID. Commands that must apply only once compare the fencing
    /// token.
    pub async fn propose_own(&self, command: Command) -> Result<(LogIndex, Outcome), CommandError> {
        let request = RequestId(format!("{}/{}", self.raft.node(), uuid::Uuid::new_v4()));
        self.propose(&self.actor(), request, command).await
    }
}
