//! Sends notifications about alerts to a webhook.
//!
//! The leader reports the cluster's alerts, and a node without a quorum reports that itself. Nothing about deliveries is
//! replicated. Instead every node tracks the alerts, so that a new leader can repeat what its predecessor may not have
//! delivered.

mod outbox;
mod restarts;
pub(crate) mod tracker;

use std::sync::Mutex;
use std::time::{Duration, Instant};

use host_util::lock::MutexExt;
use tokio::sync::Notify;

use self::outbox::{Outbox, Outcome};
use self::tracker::{Notification, Role, Tracker};
use crate::api::admin::{NodeBackend, alerts};
use crate::base::faults::OptionalPart;
use crate::base::option_types;
use crate::member::{Member, NodeHandle};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Each check of a follower costs the leader two calls. This is still often enough to see every alert that is sent.
const FOLLOWER_CHECK_INTERVAL: Duration = Duration::from_secs(4);
const RETRY_PAUSE_MIN: Duration = Duration::from_secs(1);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(60);
/// Limits the pause that a receiver asks for, so that a notification gets several attempts before it is dropped.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(600);
/// A shorter outage of the receiver, such as a restart, is no fault.
const OUTAGE_TOLERATED: Duration = Duration::from_secs(60);
const FILE_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// The outbox, and a signal that it has new entries.
#[derive(Default)]
struct Queue {
    outbox: Mutex<Outbox>,
    filled: Notify,
    /// The cause, while deliveries keep failing.
    failure: Mutex<Option<String>>,
}

impl Queue {
    fn update<T>(&self, change: impl FnOnce(&mut Outbox) -> T) -> T {
        let mut outbox = self.outbox.locked();
        let result = change(&mut outbox);
        if let dropped @ 1.. = outbox.take_dropped() {
            tracing::warn!(dropped, "dropped alert notifications");
            count("dropped", dropped);
        }
        result
    }
}

fn count(result: &'static str, notifications: u64) {
    metrics::counter!("clusterd_webhook_notifications_total", "result" => result)
        .increment(notifications);
}

/// Sends notifications until it is dropped.
pub async fn run(node: NodeHandle, config: option_types::WebhookConfig) {
    let queue = Queue::default();
    tokio::join!(
        watch(&node, &queue),
        deliver(&node, &config, &queue),
        report_faults(&node, &config, &queue)
    );
}

/// Reports unusable files before a notification needs them, and failing deliveries.
async fn report_faults(node: &NodeHandle, config: &option_types::WebhookConfig, queue: &Queue) {
    loop {
        let config = config.clone();
        let checked = host_util::spawn_blocking(move || (config.check(), config.ca_pem()));
        if let Ok((checked, ca_pem)) = checked.await {
            let cause = checked.err().or_else(|| queue.failure.locked().clone());
            let faults = node.faults();
            faults.set(OptionalPart::Webhook, cause);
            faults.certificate("alert-webhook ca-file", ca_pem.as_deref());
        }
        tokio::time::sleep(FILE_CHECK_INTERVAL).await;
    }
}

async fn watch(node: &NodeHandle, queue: &Queue) {
    let backend = NodeBackend::new(node.clone());
    let mut tracker = Tracker::default();
    loop {
        let Some(member) = node.member() else {
            tokio::time::sleep(CHECK_INTERVAL).await;
            continue;
        };
        let (role, due) = observe(&backend, &member, &mut tracker).await;
        let now = Instant::now();
        queue.update(|outbox| outbox.add(role, due, now));
        queue.filled.notify_one();
        // A follower sends nothing more, so no delivery would ever end its fault.
        if matches!(role, Role::Follower) && queue.update(|outbox| outbox.oldest(now).is_none()) {
            *queue.failure.locked() = None;
        }
        drop(member);
        tokio::time::sleep(check_interval(role)).await;
    }
}

/// Looks at the cluster's alerts once. Returns this node's role, and the notifications that it should send.
pub(crate) async fn observe(
    backend: &NodeBackend,
    member: &Member,
    tracker: &mut Tracker,
) -> (Role, Vec<Notification>) {
    let soft = backend.confirmed_soft_state().await;
    let leadership = member.log.raft.leadership().borrow().clone();
    let role = match soft {
        None => Role::NoQuorum,
        Some(_) if leadership.is_me => Role::Leader(leadership.term),
        Some(_) => Role::Follower,
    };
    // Without the nodes' reports, some alerts would wrongly appear to have ended.
    let complete = soft.filter(|soft| soft.unknown.is_none());
    let observed = if complete.is_some() {
        backend.storage_observations().await
    } else {
        None
    };
    let (state, now_ms) = (member.state(), member.host.clock.wall_ms());
    let active = complete.zip(observed).map(|(soft, observed)| {
        let mut active = alerts::by_kind(&state, &soft, &observed);
        active.insert(alerts::VM_INTERRUPTED, restarts::recent(&state, now_ms));
        active
    });
    let silences = state.scheduling.silences_at(now_ms);
    tracker.silenced = silences.map(|(kind, _)| kind.to_owned()).collect();
    tracker.is_shut_down = state.scheduling.shutdown.is_some()
        && state.vms.records().all(|vm| vm.ownership.owner.is_none());
    let due = tracker.observe(role, active, Instant::now(), now_ms);
    (role, due)
}

/// The pause between two calls of [`observe`].
pub(crate) fn check_interval(role: Role) -> Duration {
    match role {
        Role::Follower => FOLLOWER_CHECK_INTERVAL,
        Role::Leader(_) | Role::NoQuorum => CHECK_INTERVAL,
    }
}

async fn deliver(node: &NodeHandle, config: &option_types::WebhookConfig, queue: &Queue) {
    let mut pause = RETRY_PAUSE_MIN;
    let mut failing_since = None;
    loop {
        let Some((id, notification)) = queue.update(|outbox| outbox.oldest(Instant::now())) else {
            failing_since = None;
            queue.filled.notified().await;
            continue;
        };
        let outcome = match config.post(body(node, id, &notification)).await {
            Ok(()) => {
                count("delivered", 1);
                failing_since = None;
                *queue.failure.locked() = None;
                Outcome::Delivered
            }
            Err(error) => {
                metrics::counter!("clusterd_webhook_failures_total").increment(1);
                tracing::warn!(kind = notification.kind, %error, "cannot notify the alert webhook");
                let outage = failing_since.get_or_insert_with(Instant::now).elapsed();
                if !error.is_temporary() || outage >= OUTAGE_TOLERATED {
                    *queue.failure.locked() = Some(error.to_string());
                }
                if error.is_temporary() {
                    let asked = error.retry_after().unwrap_or_default();
                    tokio::time::sleep(pause.max(asked.min(RETRY_AFTER_MAX))).await;
                    pause = (pause * 2).min(RETRY_PAUSE_MAX);
                    continue;
                }
                Outcome::Rejected
            }
        };
        pause = RETRY_PAUSE_MIN;
        queue.update(|outbox| outbox.finish(id, outcome));
    }
}

fn body(node: &NodeHandle, id: uuid::Uuid, notification: &Notification) -> String {
    let cluster = node.state().cluster.clone();
    let (cluster_id, cluster) = cluster.map(|it| (it.id, it.name.to_string())).unzip();
    let name = node.name();
    let (cluster, node) = (cluster.unwrap_or_default(), name.as_str());
    let (kind, messages) = (notification.kind, &notification.messages);
    let status = if notification.is_firing {
        "firing"
    } else {
        "resolved"
    };
    let (key, subject) = if notification.is_about_sender() {
        (format!("{kind}/{node}"), format!("{kind} on {node}"))
    } else {
        (kind.to_owned(), kind.to_owned())
    };
    let lines: String = messages.iter().map(|it| format!("\n{it}")).collect();
    let body = serde_json::json!({
        "id": id,
        "status": status,
        "key": key,
        "kind": kind,
        "count": notification.count,
        "messages": messages,
        "text": format!("{cluster}: {subject} is {status}{lines}"),
        "cluster": cluster,
        "cluster_id": cluster_id,
        "node": node,
        "started_at": proto::instant::utc(notification.started_at_ms),
        "at": proto::instant::utc(notification.at_ms),
    });
    body.to_string()
}
