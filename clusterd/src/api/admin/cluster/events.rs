//! The event stream, and the explanations of `clusterctl why`.

use std::time::Duration;

use cluster_model::replicated::state::EVENTS_MAX;
use cluster_model::scheduling::{failback, failover, health};
use cluster_model::{ClusterState, Event, Failback, Object, Severity, counted};
use proto::admin::{
    Check, EventView, EventsRequest, MigrationState, MigrationView, WhyReply, WhyRequest,
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use crate::api::admin::error::invalid;
use crate::api::admin::node_backend::observed_health;
use crate::api::admin::pipeline::Recipient;
use crate::api::admin::principal::Principal;
use crate::api::admin::service::{AdminService, Answers, EXPIRY_CHECK, node_named, object_named};
use crate::api::admin::views;

/// The number of events buffered for a slow reader.
const QUEUE: usize = 256;
/// Events that `why` shows at most.
const CHAIN_MAX: usize = 20;
/// A reader that stalls for this long is disconnected.
const READER_TIMEOUT: Duration = Duration::from_secs(60);

/// The least time between two batches of a stream. Waking every stream for every log entry would slow commits down.
const BATCH_INTERVAL: Duration = Duration::from_millis(100);

/// Selects the events of a stream.
struct Filter {
    since_ms: u64,
    object: Option<Object>,
    severity: Severity,
    kind_prefix: String,
}

impl Filter {
    fn lets_through(&self, event: &Event) -> bool {
        event.at_ms >= self.since_ms
            && event.severity >= self.severity
            && event.kind.starts_with(&self.kind_prefix)
            && self
                .object
                .is_none_or(|object| event.objects.contains(&object))
    }
}

/// Returns a warning if events after `seen` have already been discarded.
fn gap(state: &ClusterState, seen: (u64, u32)) -> Option<EventView> {
    let oldest = state.events.front()?;
    let is_lost = state.events.len() >= EVENTS_MAX && (oldest.index.0, oldest.sequence) > seen;
    is_lost.then(|| EventView {
        index: oldest.index.0,
        at_ms: oldest.at_ms,
        severity: "warn".into(),
        kind: "events.gap".into(),
        detail: format!(
            "the events between #{} and {} are no longer retained; see the daemon log of the node that was the leader: journalctl -u clusterd",
            seen.0, oldest.index
        ),
        actor: "clusterd".into(),
        ..EventView::default()
    })
}

impl AdminService {
    pub(in crate::api::admin) async fn events(
        &self,
        principal: &Principal,
        request: EventsRequest,
    ) -> Result<Answers<EventView>, Status> {
        let mut states = self.backend.state();
        let state = self.cluster_state()?;
        let filter = Filter {
            since_ms: request.since_ms,
            object: match request.object.as_str() {
                "" => None,
                text => Some(object_named(principal, &state, text)?),
            },
            severity: match request.severity.as_str() {
                "" | "info" => Severity::Info,
                "warn" => Severity::Warn,
                "error" => Severity::Error,
                other => {
                    return Err(invalid(format!(
                        "severity `{other}`: use info, warn or error"
                    )));
                }
            },
            kind_prefix: request.kind_prefix,
        };
        let (sender, receiver) = mpsc::channel(QUEUE);
        let mut seen = (request.after_index, request.after_sequence);
        let mut everything = request.after_index == 0;
        let (principal, backend) = (principal.clone(), self.backend.clone());
        host_util::spawn(async move {
            loop {
                let state = states.borrow_and_update().clone();
                // Checked per batch here, because `while_authorized` would wake for every log entry.
                if let Err(refusal) = principal.recheck(&state, None, backend.wall_ms()) {
                    let _ = sender.send_timeout(Err(refusal), READER_TIMEOUT).await;
                    return;
                }
                let gap = (!everything).then(|| gap(&state, seen)).flatten();
                if let Some(view) = gap
                    && sender.send_timeout(Ok(view), READER_TIMEOUT).await.is_err()
                {
                    return;
                }
                let sent = state.events.partition_point(|event| {
                    !everything && (event.index.0, event.sequence) <= seen
                });
                for event in state.events.range(sent..) {
                    everything = false;
                    seen = (event.index.0, event.sequence);
                    if filter.lets_through(event)
                        && let Some(view) = Recipient::new(&state, principal.who()).event(event)
                        && sender.send_timeout(Ok(view), READER_TIMEOUT).await.is_err()
                    {
                        return;
                    }
                }
                if !request.follow {
                    return;
                }
                drop(state);
                tokio::time::sleep(BATCH_INTERVAL).await;
                tokio::select! {
                    changed = states.changed() => if changed.is_err() { return },
                    () = tokio::time::sleep(EXPIRY_CHECK) => {}
                    () = sender.closed() => return,
                }
            }
        });
        Ok(Box::pin(ReceiverStream::new(receiver)))
    }

    pub(in crate::api::admin) async fn why(
        &self,
        principal: &Principal,
        request: WhyRequest,
    ) -> Result<WhyReply, Status> {
        let state = self.cluster_state()?;
        let object = object_named(principal, &state, &request.object)?;
        if principal.narrowed_to().is_some() {
            principal.may_touch(match object {
                Object::Vm(vm) => state.vms.get(&vm),
                Object::Migration(id) => state
                    .migrations
                    .get(&id)
                    .and_then(|migration| state.vms.get(&migration.vm)),
                Object::Node(_) | Object::Volume(_) | Object::Cluster => None,
            })?;
        }
        let mut reply = WhyReply {
            object: views::object_label(&state, object),
            ..WhyReply::default()
        };
        let vm = match object {
            Object::Vm(id) => state.vms.get(&id),
            _ => None,
        };
        let mut chain: Vec<EventView> = vm
            .into_iter()
            .flat_map(|vm| &vm.retained_events)
            .chain(&state.events)
            .rev()
            .filter(|event| event.objects.contains(&object))
            .filter_map(|event| Recipient::new(&state, principal.who()).event(event))
            .take(CHAIN_MAX)
            .collect();
        chain.reverse();
        reply.chain = chain;
        match object {
            Object::Vm(id) => {
                let vm = state
                    .vms
                    .get(&id)
                    .ok_or_else(|| invalid("the VM no longer exists"))?;
                reply.summary = vm_summary(&state, vm);
                let soft = self.backend.soft_of(&[id]).await;
                if let Ok(node) = self.backend.node()
                    && soft.unknown.is_none()
                    && let Some(observed) = observed_health(&node).await
                    && let Some(cause) = health::impairment(&state, &observed, vm)
                {
                    reply.summary += &format!("; it is impaired: {cause}");
                }
                if let Some(error) = soft.retrying(vm) {
                    reply.summary += &format!("; its node is retrying after an error: {error}");
                }
                if let Some(says) = soft.storage_says(&state, vm) {
                    reply.summary += &format!("; its guest is waiting for storage: {says}");
                }
                let nodes: Vec<_> = match request.not_on.as_str() {
                    "" => state.nodes.values().collect(),
                    text => vec![node_named(&state, text)?],
                };
                for node in nodes {
                    let verdict = match vm.ownership.owner {
                        Some(owner) if owner == node.id => Ok(()),
                        Some(owner) => state.may_migrate(vm.id, owner, node.id, None),
                        None => cluster_model::scheduling::placement::may_run(&state, vm, node),
                    };
                    let here = vm.ownership.owner == Some(node.id);
                    reply.considered.push(Check {
                        name: node.name.to_string(),
                        passed: verdict.is_ok(),
                        detail: match verdict {
                            Ok(()) if here => "current node".into(),
                            Ok(()) => "eligible".into(),
                            Err(rejection) => rejection.in_words(&state),
                        },
                    });
                }
                reply.next = next_of(&state, vm);
            }
            Object::Node(id) => {
                let node = state
                    .nodes
                    .get(&id)
                    .ok_or_else(|| invalid("the node no longer exists"))?;
                reply.summary = format!(
                    "{} is {} with {}",
                    node.name,
                    views::state_in(&state, node, false),
                    counted(state.owned_by(id).count(), "VM")
                );
                if let Some(drain) = state.drains.get(&id) {
                    let reason = if drain.reason.is_empty() {
                        String::new()
                    } else {
                        format!(" ({})", drain.reason)
                    };
                    reply.next = format!(
                        "{} by {}{reason}; to undo: clusterctl uncordon {}",
                        if drain.ended_at_ms == 0 {
                            "being drained"
                        } else {
                            "drained"
                        },
                        drain.actor,
                        node.name
                    );
                }
                if let Some(record) = state.failbacks.get(&id) {
                    reply.next = returns(&state, record);
                }
            }
            Object::Migration(id) => {
                let soft = self.backend.soft_of(&[]).await;
                if let Some(migration) = state.migrations.get(&id) {
                    let view = views::migration(&state, &soft, migration);
                    reply.summary = migration_summary(&view);
                }
            }
            Object::Volume(_) | Object::Cluster => {
                reply.summary = views::object_label(&state, object);
            }
        }
        Ok(reply)
    }
}

/// Describes the progress of a failback.
fn returns(state: &ClusterState, failback: &Failback) -> String {
    let left = failback::away(state, failback);
    let names: Vec<&str> = left
        .iter()
        .take(CHAIN_MAX)
        .map(|vm| vm.name.as_str())
        .collect();
    format!(
        "{} to fail back to this node, as requested by {}: {}",
        counted(left.len(), "VM"),
        failback.actor,
        names.join(", ")
    )
}

fn migration_summary(view: &MigrationView) -> String {
    let what = format!("{} {} → {}", view.vm, view.from, view.to);
    let asked = format!("requested by {} ({})", view.actor, view.cause);
    match view.state() {
        MigrationState::CutOver if view.total_us > 0 => format!(
            "{what} completed in {:.1} s with a downtime of {:.1} ms, {asked}",
            view.total_us as f64 / 1e6,
            view.blackout_us as f64 / 1e3
        ),
        MigrationState::CutOver => format!("{what} completed, {asked}"),
        MigrationState::Aborted => format!("{what} was aborted: {}; {asked}", view.reason),
        MigrationState::Active => format!("{what} is in progress ({}), {asked}", view.stage),
        MigrationState::Queued | MigrationState::Unknown => {
            format!("{what} is queued, {asked}")
        }
    }
}

fn vm_summary(state: &ClusterState, vm: &cluster_model::Vm) -> String {
    let ownership = &vm.ownership;
    match ownership.owner {
        Some(owner) => format!(
            "{} is on {} under {} since entry {} ({}){}",
            vm.name,
            state.node_label(owner),
            ownership.token,
            ownership.since,
            views::ownership_cause(ownership.cause),
            if ownership.activated {
                ""
            } else if (vm.disks.iter()).any(|it| it.image.is_some() && it.backing.is_none()) {
                "; it starts when its image has been copied to its disk"
            } else if vm.reverts_to.is_some() {
                "; it starts when its disks have been reverted; if that takes long, check the free space: clusterctl volume list"
            } else {
                "; it is starting"
            }
        ),
        None => format!(
            "{} has no owner (token {}): {}",
            vm.name,
            ownership.token,
            failover::why_not_running(state, vm).unwrap_or_default()
        ),
    }
}

fn next_of(state: &ClusterState, vm: &cluster_model::Vm) -> String {
    if let Some(migration) = state.open_migration(vm.id) {
        return format!(
            "it is migrating to {} ({})",
            state.node_label(migration.to),
            migration.id
        );
    }
    if let Some(advice) = views::isolation_warning(state, vm) {
        return advice;
    }
    if let Some(advice) = state.stranded_advice(vm).or_else(|| vm.disk_mismatch()) {
        return format!("nothing until an administrator acts: {advice}");
    }
    if vm.held.is_some() {
        return format!(
            "nothing until an administrator starts it: clusterctl vm start {}",
            vm.name
        );
    }
    match vm.ownership.owner {
        Some(owner)
            if state
                .drains
                .get(&owner)
                .is_some_and(|drain| drain.ended_at_ms == 0) =>
        {
            "its node is being drained, so it will be migrated".into()
        }
        _ => String::new(),
    }
}
