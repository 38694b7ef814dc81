//! Runs a planner off the async runtime, and proposes its commands.

use std::time::{Duration, Instant};

use cluster_model::scheduling::backoff::Backoff;
use cluster_model::scheduling::controller::Proposals;
use cluster_model::scheduling::decision;
use cluster_model::{ClusterState, Command, MigrationState};

use super::{propose, propose_as};
use crate::base::clock::Clock;
use crate::base::log::Log;

/// The limit on concurrent proposals.
const TOGETHER: usize = 16;

/// A planner's memory, and the pauses after its rejected proposals.
#[derive(Default)]
pub(super) struct Proposer<P> {
    planner: P,
    backoff: Backoff,
}

impl<P: Send + 'static> Proposer<P> {
    /// Makes one pass over the latest state, and returns with the time that planning took.
    ///
    /// The state is released before anything is proposed, because a reader that holds it across commits forces a copy.
    pub(super) async fn pass(
        mut self,
        (log, term, clock): (&Log, u64, &Clock),
        plan: impl FnOnce(&mut P, &ClusterState, u64) -> Proposals + Send + 'static,
    ) -> (Self, Duration) {
        let steady_ms = || clock.boottime_ns() / 1_000_000;
        let (state, now_ms) = (log.state(), steady_ms());
        let planning = host_util::spawn_blocking(move || {
            let begun = Instant::now();
            let due = plan(&mut self.planner, &state, now_ms).into_iter();
            let due = due.filter(|(controller, command)| {
                self.backoff.allows(&state, controller, command, now_ms)
            });
            let due: Vec<_> = (due.inspect(|(_, command)| count(&state, command)))
                .map(|(controller, command)| {
                    (
                        controller,
                        decision::request_id(controller, &command, &state),
                        command,
                    )
                })
                .collect();
            (self, due, begun.elapsed())
        });
        let (mut proposer, due, took) = match planning
            .await
            .map_err(tokio::task::JoinError::try_into_panic)
        {
            Ok(planned) => planned,
            Err(Ok(panic)) => std::panic::resume_unwind(panic),
            // The runtime is shutting down.
            Err(Err(_)) => std::future::pending().await,
        };
        for batch in due.chunks(TOGETHER) {
            let proposals = batch.iter().map(|(controller, request, command)| {
                propose_as(log, term, controller, request.clone(), command.clone())
            });
            for ((controller, _, command), rejection) in
                batch.iter().zip(futures::future::join_all(proposals).await)
            {
                let report = proposer.backoff.answered(
                    &log.state(),
                    (controller, command),
                    rejection.as_ref(),
                    steady_ms(),
                );
                if let Some(report) = report {
                    propose(log, term, &log.state(), controller, report).await;
                }
            }
        }
        (proposer, took)
    }
}

fn count(state: &ClusterState, command: &Command) {
    match command {
        Command::StartMigration { .. } => {
            metrics::counter!("clusterd_migration_started_total").increment(1);
        }
        Command::AbortMigration { migration, .. } => {
            let known = state.migrations.get(migration);
            let is_queued = known.is_some_and(|known| known.state == MigrationState::Queued);
            let phase = if is_queued { "queued" } else { "active" };
            metrics::counter!("clusterd_migration_failed_total", "phase" => phase).increment(1);
        }
        _ => {}
    }
}
