//! Sets and clears Ceph's `noout` flag for the hosts in maintenance, as [`cluster_model::storage::noout`] decides.

use std::sync::Arc;
use std::time::Duration;

use cluster_model::ceph::{CephAnswer, CephRequest};
use cluster_model::replicated::command::VolumeChange;
use cluster_model::storage::noout::{NooutPlanner, NooutStep, has_work};
use cluster_model::{Command, VolumeId};

use super::{leads, propose};
use crate::member::Member;

/// The pause between passes. A flag takes two.
const PAUSE: Duration = Duration::from_secs(1);
/// Keeps a lasting refusal from flooding Ceph's audit log and the daemon log.
const RETRY_PAUSE: Duration = Duration::from_secs(5);

/// Reconciles the flags while this node leads.
pub(crate) async fn run(member: Arc<Member>) {
    let (mut led, mut planner) = (0, NooutPlanner::default());
    loop {
        tokio::time::sleep(PAUSE).await;
        if !has_work(&member.state()) || !leads(&member.log, &mut led).await {
            planner = NooutPlanner::default();
            continue;
        }
        let state = member.state();
        let now_ns = member.host.clock.boottime_ns();
        let polled = member.leader.ceph.observations(&state, now_ns);
        for (volume, observation) in polled {
            // The polled report only shows that there is work. It may lack a flag that was set since.
            let steps = planner.steps(&state, volume, &observation.report, now_ms(&member));
            if !steps.is_empty() {
                reconcile(&member, led, &mut planner, volume).await;
            }
        }
    }
}

async fn reconcile(member: &Member, term: u64, planner: &mut NooutPlanner, volume: VolumeId) {
    let CephAnswer::Report(report) = member.ask_ceph(volume, &CephRequest::Report).await else {
        return;
    };
    // Ceph checks no term, so a deposed leader must not act on its old state.
    if member.log.raft.read_index().await.is_err()
        || member.log.raft.leadership().borrow().term != term
    {
        return;
    }
    let state = member.state();
    let mut has_failed = false;
    for (flag, step) in planner.steps(&state, volume, &report, now_ms(member)) {
        let set = matches!(step, NooutStep::Record | NooutStep::Set);
        match step {
            NooutStep::Record | NooutStep::Forget => {
                let change = VolumeChange::Noout { flag, set };
                let command = Command::Volume { volume, change };
                propose(&member.log, term, &state, "noout", command).await;
            }
            NooutStep::Set | NooutStep::Clear => {
                let crush_host = flag.crush_host;
                let request = CephRequest::Noout { crush_host, set };
                let answer = member.ask_ceph(volume, &request).await;
                if answer != CephAnswer::Yes {
                    tracing::warn!(?request, ?answer, "cannot change Ceph's noout flag");
                    has_failed = true;
                }
            }
        }
    }
    if has_failed {
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

fn now_ms(member: &Member) -> u64 {
    member.host.clock.monotonic_ns() / 1_000_000
}
