//! Performs the agent's steps for a move from another cluster: copying a stopped VM, and asking for the commit.
//!
//! The source cluster's log decides whether the move commits or aborts. This node asks for a commit only after it has
//! claimed the disks for its fencing token, and never assumes the answer, so the VM cannot run in both clusters.

use cluster_model::remote::protocol::{self, Outgoing};
use cluster_model::remote::{RemoteCommand, Request, Response};
use cluster_model::{MigrationId, Token};
use host_util::failpoint;

use super::executor::Executor;
use super::step_error::StepError;
use crate::tasks::remote::client::exchange;
use crate::tasks::remote::files::Fetch;

impl Executor {
    pub(super) async fn fetch_files(&self, migration: MigrationId) -> Result<(), StepError> {
        let fetch = Fetch {
            log: &self.context.log,
            host: &self.context.host,
            dialer: &self.context.dialer,
            lease: &self.context.lease,
            migration,
        };
        Ok(fetch.run().await?)
    }

    /// Asks the source's log for its decision, and records it. Until that succeeds, the guest stays paused.
    pub(super) async fn ask_commit(
        &self,
        migration: MigrationId,
        token: Token,
    ) -> Result<(), StepError> {
        let context = &self.context;
        let Some(import) = self.state.remotes.imports.get(&migration) else {
            return Ok(());
        };
        let (key, is_claimed) = (import.key, token != Token::NONE);
        let request = if is_claimed {
            Request::Commit { key, token }
        } else {
            Request::Abort {
                key,
                reason: "its daemon restarted, or its storage did not acknowledge the claim".into(),
            }
        };
        let asked = Outgoing {
            cluster: import.cluster.clone(),
            migration: Some(migration),
            request,
        };
        failpoint::reach("agent.before_cutover").await?;
        let proposed_ns = context.host.clock.monotonic_ns();
        let response = exchange(&context.dialer, &self.state, &asked.cluster, &asked.request).await;
        let response = response.map_err(|error| error.to_string());
        let is_decided = matches!(response, Ok(Response::Decision(_)));
        if is_decided {
            failpoint::reach("remote.before_record").await?;
        } else if !import.is_complete {
            // An administrator who has to decide the move needs to know that the disks are usable.
            let complete = RemoteCommand::Complete { migration };
            context.log.propose_own(complete.into()).await?;
        }
        if let Some(command) = protocol::outcome(&context.log.state(), &asked, response) {
            context.log.propose_own(command).await?;
        }
        if !is_decided {
            return Err(StepError::Undecided);
        }
        let applied_ns = context.host.clock.monotonic_ns();
        context.measured.note(migration, |measured| {
            measured.handover.proposed_ns = proposed_ns;
            measured.handover.applied_ns = applied_ns;
        });
        Ok(failpoint::reach("agent.after_cutover").await?)
    }
}
