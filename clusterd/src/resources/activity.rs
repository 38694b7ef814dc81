//! Audits the requests that have no log entry of their own: refusals, consoles and downloads.
//!
//! Each one is written to the daemon log at once, and queued. One task sends the queue to the cluster in batches, so
//! that a flood of refusals costs one log entry every few seconds.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use cluster_model::access::{ACTIVITY_REPORTS_MAX, Activity, ActivityReport, OWN_ENTRY_BYTES_MAX};
use cluster_model::replicated::level::{AUDIT_DETAILS, AUDIT_TARGETS};
use cluster_model::{ClusterState, Command, RequestId};
use host_util::lock::MutexExt;
use tokio::sync::Notify;

use crate::base::log::{CommandError, Log};
use crate::raft::ProposeError;

/// The pause after each log entry, during which repeated requests are merged.
const BATCH_INTERVAL: Duration = Duration::from_secs(3);
/// With the proposal's timeout, a batch waits about ten minutes for a quorum. It is then only in the daemon log.
const ATTEMPTS_MAX: u32 = 60;
/// The reports of one entry, as JSON. The rest of a learner's limit is for the envelope.
const BATCH_BYTES_MAX: usize = OWN_ENTRY_BYTES_MAX - 2_048;
/// The different consoles and downloads that wait, which is enough for a long loss of quorum.
const ACCESSES_MAX: usize = 1_024;
/// The different refusals that wait, for callers with a token and again for those without. Both fit in one entry.
const REFUSALS_MAX: usize = 16;
/// Replaces the fields of the activities that did not fit in the queue, which are only counted.
const VARIOUS: &str = "(various)";

/// The activities that this node has yet to report. Clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct ActivityQueue {
    waiting: Arc<Mutex<Waiting>>,
    added: Arc<Notify>,
}

/// Each class has its own limit, so that a flood of one displaces nothing of the others.
#[derive(Debug, Default)]
struct Waiting {
    accesses: Vec<ActivityReport>,
    refusals: Vec<ActivityReport>,
    anonymous_refusals: Vec<ActivityReport>,
}

impl ActivityQueue {
    /// Logs an activity and, from level 4, queues it for the cluster's audit log.
    pub(crate) fn record(&self, state: &ClusterState, at_ms: u64, activity: Activity) {
        let (person, token) = state.attribute_token(&activity.token);
        let mut activity = Activity { token, ..activity }.shortened();
        tracing::info!(
            target: "audit",
            actor = activity.actor,
            person,
            token = activity.token,
            from = activity.from,
            call = activity.method,
            object = activity.object,
            reason = activity.reason,
            refused = activity.refused,
            "activity"
        );
        if state.level < AUDIT_DETAILS {
            return;
        }
        activity.target = activity.target.filter(|_| state.level >= AUDIT_TARGETS);
        // Each connection has another port, which would keep repeated requests apart.
        if let Ok(address) = activity.from.parse::<SocketAddr>() {
            activity.from = address.ip().to_string();
        }
        self.waiting.locked().add(ActivityReport {
            activity,
            person,
            at_ms,
            repeats: 0,
        });
        self.added.notify_one();
    }

    /// Reports the queued activities until the task is dropped.
    pub(crate) async fn report(self, log: Log) {
        loop {
            let reports = self.waiting.locked().take_batch();
            if reports.is_empty() {
                self.added.notified().await;
                continue;
            }
            let count = reports.len();
            if let Err(error) = propose(&log, reports).await {
                tracing::warn!(%error, count, "some audit records are only in this node's log");
            }
            tokio::time::sleep(BATCH_INTERVAL).await;
        }
    }
}

/// Retries under one request ID, so that a batch is stored once.
async fn propose(log: &Log, reports: Vec<ActivityReport>) -> Result<(), CommandError> {
    let node = log.raft.node();
    let request = RequestId(format!("{node}/{}", uuid::Uuid::new_v4()));
    let command = Command::ReportActivity { node, reports };
    let mut attempts = 1;
    loop {
        let actor = log.actor();
        match log.propose(&actor, request.clone(), command.clone()).await {
            Ok(_) | Err(CommandError::Behind(_)) => return Ok(()),
            Err(CommandError::Propose(
                ProposeError::NotLeader { .. } | ProposeError::Unknown { .. },
            )) if attempts < ATTEMPTS_MAX => attempts += 1,
            Err(error) => return Err(error),
        }
        tokio::time::sleep(BATCH_INTERVAL).await;
    }
}

impl Waiting {
    fn add(&mut self, mut report: ActivityReport) {
        let activity = &report.activity;
        let (list, max) = match (activity.refused.is_empty(), activity.token.is_empty()) {
            (true, _) => (&mut self.accesses, ACCESSES_MAX),
            (false, false) => (&mut self.refusals, REFUSALS_MAX),
            (false, true) => (&mut self.anonymous_refusals, REFUSALS_MAX),
        };
        let position = |list: &[ActivityReport], report: &ActivityReport| {
            let mut known = list.iter();
            known.position(|it| it.activity == report.activity && it.person == report.person)
        };
        if list.len() >= max && position(list, &report).is_none() {
            report.activity = summarized(report.activity);
            report.person.clear();
        }
        match position(list, &report) {
            Some(at) => list[at].repeats = list[at].repeats.saturating_add(1),
            None => list.push(report),
        }
    }

    /// Removes the reports for one log entry, the most important class first.
    fn take_batch(&mut self) -> Vec<ActivityReport> {
        let (mut batch, mut bytes) = (Vec::new(), 0_usize);
        for list in [
            &mut self.accesses,
            &mut self.refusals,
            &mut self.anonymous_refusals,
        ] {
            let candidates = list.iter().take(ACTIVITY_REPORTS_MAX - batch.len());
            let fitting = candidates.take_while(|report| {
                bytes += serde_json::to_vec(report).map_or(0, |json| json.len()) + 1;
                bytes <= BATCH_BYTES_MAX
            });
            let count = fitting.count();
            batch.extend(list.drain(..count));
        }
        batch.sort_by_key(|report| report.at_ms);
        batch
    }
}

/// Removes the details of an activity. An access keeps its call, of which there are only a few.
fn summarized(activity: Activity) -> Activity {
    let (method, refused) = if activity.refused.is_empty() {
        (activity.method, String::new())
    } else {
        (VARIOUS.to_owned(), VARIOUS.to_owned())
    };
    Activity {
        actor: VARIOUS.to_owned(),
        method,
        refused,
        ..Activity::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn state(level: u32) -> ClusterState {
        ClusterState {
            level,
            ..ClusterState::default()
        }
    }

    fn failed_sign_in(actor: &str, port: usize) -> Activity {
        Activity {
            actor: actor.into(),
            from: format!("192.0.2.7:{port}"),
            method: "SignIn".into(),
            refused: "wrong password".into(),
            ..Activity::default()
        }
    }

    #[test]
    fn a_report_fits_the_level_of_the_cluster() {
        for level in [AUDIT_DETAILS, AUDIT_TARGETS] {
            let (queue, node) = (ActivityQueue::default(), cluster_model::FIRST_NODE);
            let activity = Activity {
                target: Some(cluster_model::Object::Node(node)),
                ..Activity::default()
            };
            queue.record(&state(level), 1, activity);
            let reports = queue.waiting.locked().take_batch();
            assert_eq!(Command::ReportActivity { node, reports }.level(), level);
        }
    }

    #[test]
    fn a_flood_is_counted_in_one_batch_and_displaces_no_access() {
        let (queue, state) = (ActivityQueue::default(), state(AUDIT_DETAILS));
        for number in 0..500 {
            queue.record(&state, 1, failed_sign_in("ann", number));
            queue.record(&state, 1, failed_sign_in(&format!("u{number}"), 1));
        }
        let console = Activity {
            method: "VmConsole".into(),
            ..Activity::default()
        };
        queue.record(&state, 2, console.clone());
        let batch = queue.waiting.locked().take_batch();
        assert_eq!(batch.len(), REFUSALS_MAX + 2);
        assert_eq!(batch.iter().map(|it| it.repeats + 1).sum::<u32>(), 1_001);
        assert_eq!(batch[0].activity.from, "192.0.2.7");
        assert_eq!(batch[0].repeats, 499);
        assert_eq!(batch[REFUSALS_MAX + 1].activity, console);
        assert!(queue.waiting.locked().take_batch().is_empty());
    }

    #[test]
    fn every_batch_fits_in_a_learners_entry() {
        let (queue, state) = (ActivityQueue::default(), state(AUDIT_DETAILS));
        for number in 0..100 {
            let long = format!("{number}{}", "\u{1}".repeat(5_000));
            let download = Activity {
                actor: long.clone(),
                object: long.clone(),
                reason: long,
                ..Activity::default()
            };
            queue.record(&state, 1, download);
        }
        let mut reported = 0;
        while reported < 100 {
            let batch = queue.waiting.locked().take_batch();
            assert!(!batch.is_empty());
            assert!(serde_json::to_vec(&batch).unwrap().len() <= BATCH_BYTES_MAX + 1);
            reported += batch.len();
        }
    }

    #[test]
    fn below_level_4_nothing_is_queued() {
        let queue = ActivityQueue::default();
        queue.record(&state(AUDIT_DETAILS - 1), 1, failed_sign_in("ann", 1));
        assert!(queue.waiting.locked().take_batch().is_empty());
    }
}
