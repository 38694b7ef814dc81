//! Runs the planners for VM starts, queued and overdue migrations, drains, failback and balancing.

use std::time::Duration;

use cluster_model::migration::queue::Next;
use cluster_model::migration::supervisor::Supervisor;
use cluster_model::operations::control::Controller;
use cluster_model::storage::paths::Paths;
use cluster_model::storage::paths::redirects::Redirects;
use cluster_model::{
    ClusterState, Command, Desired, MigrationState, Observed, cluster::alert, migration::queue,
    scheduling::balance, scheduling::drain, scheduling::failback, scheduling::failover,
};

use super::{leads, propose};
use crate::clock::Clock;
use crate::lease::leader::Leader;
use crate::lease::report;
use crate::log::Log;

/// Time alone makes some plans due.
const LOOK: Duration = Duration::from_millis(500);
/// Proposals of one plan that are under way at once.
const TOGETHER: usize = 16;

/// Plans and proposes while this node leads.
pub async fn run(log: Log, leader: Leader, clock: Clock) {
    let mut state = log.raft.state();
    let mut leadership = log.raft.leadership();
    let mut led = 0;
    let mut supervisor = Supervisor::default();
    let mut operations = Controller::default();
    let mut paths = Paths::default();
    let mut redirects = Redirects::default();
    // The first balance comes an interval after this node began to lead.
    let mut balanced_at = tokio::time::Instant::now();
    loop {
        tokio::select! {
            changed = state.changed() => if changed.is_err() { return },
            changed = leadership.changed() => {
                if changed.is_err() { return }
                balanced_at = tokio::time::Instant::now();
            }
            () = tokio::time::sleep(LOOK) => {}
        }
        if !leads(&log, &mut led).await {
            state.mark_unchanged();
            leadership.mark_unchanged();
            operations = Controller::default();
            continue;
        }
        let now = state.borrow_and_update().clone();
        let observed = report::observed(&now, &leader.reports().borrow());
        let mut due = plans(&now, &observed);
        let (wall_ms, steady_ms) = (clock.wall_ms(), clock.boottime_ns() / 1_000_000);
        due.extend(
            supervisor
                .aborts(&now, wall_ms, steady_ms)
                .into_iter()
                .map(|command| ("supervision", command)),
        );
        let leave = paths.look(&now, &observed, steady_ms);
        due.extend(leave.into_iter().map(|command| ("paths", command)));
        let changes = redirects.look(&now, &observed, steady_ms);
        let changes = changes.into_iter().map(|change| change.command(ticket));
        let leave = redirects.leave(&now, &observed, steady_ms);
        due.extend(changes.chain(leave).map(|command| ("paths", command)));
        let steps = operations.look(&now, &observed, wall_ms, steady_ms);
        due.extend(steps.into_iter().map(|command| ("operations", command)));
        let alerts = alert::due(&now, &observed, wall_ms);
        due.extend(alerts.into_iter().map(|command| ("alerts", command)));
        let interval = Duration::from_secs(u64::from(now.settings.balance_interval_s));
        if now.settings.balance_auto && balanced_at.elapsed() >= interval {
            balanced_at = tokio::time::Instant::now();
            let plan = balance::plan(&now, &observed, clock.wall_ms());
            due.extend(plan.moves.iter().map(|one| ("balance", one.command())));
        }
        carry_out(&log, led, &now, due).await;
    }
}

type Due = Vec<(&'static str, Command)>;

fn plans(state: &ClusterState, observed: &Observed) -> Due {
    let mut due = Due::new();
    if state
        .vms
        .values()
        .any(|vm| vm.desired == Desired::Running && vm.ownership.owner.is_none())
    {
        let commands = failover::plan(state, observed);
        due.extend(commands.into_iter().map(|command| ("failover", command)));
    }
    due.extend(queue::next(state, observed).into_iter().map(|next| {
        let command = match next {
            Next::Start { migration, expects } => Command::StartMigration {
                migration,
                expects,
                ticket: ticket(),
            },
            Next::Abort { migration, reason } => Command::AbortMigration { migration, reason },
        };
        ("migrations", command)
    }));
    let drains = drain::next(state, observed);
    due.extend(drains.into_iter().map(|command| ("drain", command)));
    let returns = failback::next(state, observed);
    due.extend(returns.into_iter().map(|command| ("failback", command)));
    due
}

async fn carry_out(log: &Log, term: u64, state: &ClusterState, due: Due) {
    for batch in due.chunks(TOGETHER) {
        let proposals = batch.iter().map(|(controller, command)| {
            count(state, command);
            propose(log, term, state, controller, command.clone())
        });
        futures::future::join_all(proposals).await;
    }
}

/// 32 random bytes in hex.
fn ticket() -> String {
    let bytes: [u8; 32] = rand::random();
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn count(state: &ClusterState, command: &Command) {
    match command {
        Command::StartMigration { .. } => {
            metrics::counter!("clusterd_migration_started_total").increment(1);
        }
        Command::AbortMigration { migration, .. } => {
            let queued = state
                .migrations
                .get(migration)
                .is_some_and(|known| known.state == MigrationState::Queued);
            let phase = if queued { "queued" } else { "active" };
            metrics::counter!("clusterd_migration_failed_total", "phase" => phase).increment(1);
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_ticket_is_32_bytes_in_hex_and_another() {
        let (a, b) = (ticket(), ticket());
        assert_eq!(a.len(), 64);
        assert!(a.bytes().all(|byte| byte.is_ascii_hexdigit()));
        assert_ne!(a, b);
    }
}
