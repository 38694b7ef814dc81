//! Runs the planners that react to changes of the state: VM starts, migrations, drains, storage paths and operations.

use std::collections::BTreeMap;
use std::time::Duration;

use cluster_model::cluster::alert;
use cluster_model::migration::queue::{self, Next};
use cluster_model::migration::supervisor::Supervisor;
use cluster_model::operations::control::Controller;
use cluster_model::scheduling::controller::{Proposals, Scheduler};
use cluster_model::scheduling::ladder::Ladder;
use cluster_model::storage::paths::redirects::Redirects;
use cluster_model::{ClusterState, Command, Observed};

use super::leads;
use super::proposals::Proposer;
use crate::base::clock::Clock;
use crate::base::faults;
use crate::base::log::Log;
use crate::resources::lease::leader::Leader;

/// The interval for reading migration progress from the reports.
const PROGRESS_EVERY_MS: u64 = 1_000;

/// The interval for parsing the certificates in the state.
const CERTIFICATES_EVERY_MS: u64 = 10_000;

/// Time alone makes some plans due.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// A pass that takes longer is followed by an equal pause, so that entries are handled in batches.
const QUICK: Duration = Duration::from_millis(2);

#[derive(Default)]
struct Planners {
    scheduler: Scheduler,
    supervisor: Supervisor,
    progress_due_ms: u64,
    operations: Controller,
    ladder: Ladder,
    redirects: Redirects,
    alerts: alert::Recorder,
    expiring_certificates: BTreeMap<String, String>,
    certificates_due_ms: u64,
}

/// Plans and proposes while this node leads.
pub async fn run(log: Log, leader: Leader, clock: Clock) {
    let mut state = log.raft.state();
    let mut leadership = log.raft.leadership();
    let (mut proposer, mut led) = (Proposer::<Planners>::default(), 0);
    loop {
        tokio::select! {
            changed = state.changed() => if changed.is_err() { return },
            changed = leadership.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(POLL_INTERVAL) => {}
        }
        let is_leader = leads(&log, &mut led).await;
        state.mark_unchanged();
        if !is_leader {
            leadership.mark_unchanged();
            proposer = Proposer::default();
            continue;
        }
        let (leader, own_clock) = (leader.clone(), clock.clone());
        let pass = proposer.pass((&log, led, &clock), move |planners, state, steady_ms| {
            // The alert `memory-pressure` depends on the memory that each VM uses.
            let with_vms =
                Scheduler::has_placements(state) || state.settings.memory_overcommit_percent > 100;
            let mut observed = leader.observed(state, &own_clock, with_vms);
            planners.note_certificates(state, &mut observed, steady_ms);
            planners.note_progress(state, &leader, &own_clock, steady_ms);
            planners.look(state, &observed, steady_ms)
        });
        let took;
        (proposer, took) = pass.await;
        if took > QUICK {
            tokio::time::sleep(took.min(POLL_INTERVAL)).await;
        }
    }
}

impl Planners {
    /// Adds the cluster's expiring certificates to the observations.
    fn note_certificates(&mut self, state: &ClusterState, observed: &mut Observed, steady_ms: u64) {
        if steady_ms >= self.certificates_due_ms {
            self.certificates_due_ms = steady_ms + CERTIFICATES_EVERY_MS;
            let expiring = faults::expiring_in_state(state, observed.at_ms);
            self.expiring_certificates = faults::by_subject(expiring);
        }
        (observed.expiring_certificates).clone_from(&self.expiring_certificates);
    }

    /// Passes the progress of each active migration to the supervisor.
    fn note_progress(
        &mut self,
        state: &ClusterState,
        leader: &Leader,
        clock: &Clock,
        steady_ms: u64,
    ) {
        if steady_ms < self.progress_due_ms || !state.migrations.values().any(|it| it.is_active()) {
            return;
        }
        self.progress_due_ms = steady_ms + PROGRESS_EVERY_MS;
        let reports = leader.detailed_reports(clock.boottime_ns(), Some(&Default::default()));
        for migration in state.migrations.values().filter(|it| it.is_active()) {
            let monitors = reports
                .get(&migration.from)
                .into_iter()
                .flat_map(|it| &it.monitors);
            let all = monitors.filter_map(|monitor| monitor.migration.as_ref());
            // Both sides of a storage move are on the same node.
            let figures = all
                .filter(|it| it.migration_id == migration.id.0)
                .map(|it| {
                    let disks = it.disks.as_ref().map_or(0, |disks| disks.left_bytes);
                    it.sent_bytes.wrapping_sub(disks)
                });
            if let Some(figure) = figures.reduce(u64::wrapping_add) {
                self.supervisor
                    .note_progress(migration.id, figure, steady_ms);
            }
        }
    }

    fn look(&mut self, state: &ClusterState, observed: &Observed, steady_ms: u64) -> Proposals {
        let wall_ms = observed.at_ms;
        let mut due = self.scheduler.look(state, observed);
        let mut add = |controller, commands: Vec<Command>| {
            due.extend(commands.into_iter().map(|command| (controller, command)))
        };
        let queued = queue::next(state, observed)
            .into_iter()
            .map(|next| match next {
                Next::Start { migration, expects } => Command::StartMigration {
                    migration,
                    expects,
                    ticket: ticket(),
                },
                Next::Abort { migration, reason } => Command::AbortMigration { migration, reason },
            });
        add("migrations", queued.collect());
        add(
            "supervision",
            self.supervisor.aborts(state, wall_ms, steady_ms),
        );
        add("health", self.ladder.look(state, observed, steady_ms));
        let changes = self.redirects.look(state, observed, steady_ms);
        add(
            "paths",
            changes
                .into_iter()
                .map(|change| change.command(ticket))
                .collect(),
        );

        add(
            "operations",
            self.operations.look(state, observed, wall_ms, steady_ms),
        );
        add("alerts", self.alerts.look(state, observed, steady_ms));
        due
    }
}

/// 32 random bytes in hex.
fn ticket() -> String {
    let bytes: [u8; 32] = rand::random();
    hex::encode(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tickets_are_unique_32_byte_hex() {
        let (a, b) = (ticket(), ticket());
        assert_eq!(a.len(), 64);
        assert!(a.bytes().all(|byte| byte.is_ascii_hexdigit()));
        assert_ne!(a, b);
    }
}
