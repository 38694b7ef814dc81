//! Derives the traces of drains, failovers and aborted migrations from the replicated state.
//!
//! These workflows can outlast a leader, so no process could hold their spans open. The state records their times, and
//! each trace is built when its last event appears.

use std::collections::BTreeMap;

use cluster_model::replicated::state::FailoverReport;
use cluster_model::{
    ClusterState, Drain, Event, LogIndex, Migration, MigrationCause, MigrationId, MigrationState,
    NodeId, Object, worded,
};

/// The exporter queues 2,048 spans and drops the rest.
const CHILDREN_MAX: usize = 1_000;

/// A finished span.
#[derive(Debug, Default)]
pub struct Record {
    pub name: &'static str,
    pub start_ms: u64,
    pub end_ms: u64,
    pub attributes: Vec<(&'static str, String)>,
    pub error: Option<String>,
    /// For a root, the migration whose trace it completes. For a child, the one whose trace it links to.
    pub migration: Option<MigrationId>,
    pub children: Vec<Record>,
}

/// Follows the events of successive states.
#[derive(Debug)]
pub struct Workflows {
    /// Earlier events are being replayed from the log, and were traced before the daemon started.
    started_at_ms: u64,
    seen: Option<(LogIndex, u32)>,
    /// The running drains and their nodes' names. The state forgets a drain that is cancelled.
    drains: BTreeMap<NodeId, (Drain, String)>,
}

impl Workflows {
    pub fn new(started_at_ms: u64) -> Workflows {
        Workflows {
            started_at_ms,
            seen: None,
            drains: BTreeMap::new(),
        }
    }

    /// The root spans of the workflows that have ended since the last call.
    pub fn ended(&mut self, state: &ClusterState) -> Vec<Record> {
        let position = |event: &Event| Some((event.index, event.sequence));
        let first = state.events.partition_point(|it| position(it) <= self.seen);
        self.seen = state.events.back().and_then(|event| position(event));
        let mut roots = Vec::new();
        for event in state.events.range(first..) {
            let root = self.root(state, event);
            roots.extend(root.filter(|_| event.at_ms >= self.started_at_ms));
        }
        let running = state.drains.values().filter(|it| it.ended_at_ms == 0);
        self.drains = running
            .map(|it| (it.node, (it.clone(), state.node_label(it.node))))
            .collect();
        roots
    }

    fn root(&mut self, state: &ClusterState, event: &Event) -> Option<Record> {
        match (event.kind.as_str(), event.objects.first()?) {
            ("migration.aborted", Object::Migration(id)) => {
                Some(migration(state, state.migrations.get(id)?))
            }
            ("failover.done", Object::Node(node)) => {
                let mut reports = state.scheduling.failovers.iter().rev();
                let report = reports.find(|it| it.node == *node && it.closed)?;
                Some(failover(state, report, event.at_ms))
            }
            ("drain.done" | "drain.incomplete", Object::Node(node)) => {
                let current = state.drains.get(node).filter(|it| it.since <= event.index);
                let current = current.map(|it| (it.clone(), state.node_label(*node)));
                let ended = self.drains.remove(node).or(current)?;
                let error = (event.kind != "drain.done").then(|| worded(&event.detail));
                Some(drain(state, ended, event.at_ms, error))
            }
            ("node.uncordoned" | "node.removed" | "drain.started", Object::Node(node)) => {
                let error = format!("cancelled by {}", event.actor);
                let cancelled = self.drains.remove(node)?;
                Some(drain(state, cancelled, event.at_ms, Some(error)))
            }
            _ => None,
        }
    }
}

/// The attributes that identify a migration.
pub fn migration_attributes(
    state: &ClusterState,
    migration: &Migration,
) -> Vec<(&'static str, String)> {
    let [vm, from, to] = state.migration_labels(migration);
    let cause = match migration.cause {
        MigrationCause::Asked => "request",
        MigrationCause::Drain(_) => "drain",
        MigrationCause::Balance => "balance",
        MigrationCause::Failback(_) => "failback",
        MigrationCause::MakeRoom(_) => "make-room",
        MigrationCause::Repair => "repair",
    };
    vec![
        ("migration", migration.id.to_string()),
        ("vm", vm),
        ("from", from),
        ("to", to),
        ("cause", cause.to_owned()),
    ]
}

fn migration(state: &ClusterState, migration: &Migration) -> Record {
    Record {
        name: "migration",
        start_ms: migration.started_at_ms.max(migration.queued_at_ms),
        end_ms: migration.ended_at_ms,
        attributes: migration_attributes(state, migration),
        error: match &migration.state {
            MigrationState::Aborted { reason, .. } => Some(worded(reason)),
            _ => None,
        },
        migration: Some(migration.id),
        children: Vec::new(),
    }
}

fn drain(
    state: &ClusterState,
    (drain, node): (Drain, String),
    end_ms: u64,
    error: Option<String>,
) -> Record {
    let migrations = state.migrations.values();
    let migrations = migrations
        .filter(|it| it.cause == MigrationCause::Drain(drain.node) && it.id.0 > drain.since.0);
    let child = |it: &Migration| Record {
        name: "migrate VM",
        end_ms: if it.is_open() { end_ms } else { it.ended_at_ms },
        ..migration(state, it)
    };
    Record {
        name: "drain",
        start_ms: drain.started_at_ms,
        end_ms,
        children: migrations.take(CHILDREN_MAX).map(child).collect(),
        attributes: vec![
            ("node", node),
            ("actor", drain.actor),
            ("reason", drain.reason),
        ],
        error,
        migration: None,
    }
}

fn failover(state: &ClusterState, report: &FailoverReport, closed_at_ms: u64) -> Record {
    let children = report.vms.iter().map(|(vm, restart)| {
        let mut attributes = vec![("vm", state.vm_label(*vm))];
        attributes.extend(restart.map(|it| ("to", state.node_label(it.node))));
        Record {
            name: "restart VM",
            start_ms: report.at_ms,
            end_ms: restart.map_or(closed_at_ms, |it| report.at_ms + it.after_ms),
            attributes,
            error: restart.is_none().then(|| "not restarted".to_owned()),
            ..Record::default()
        }
    });
    let end_ms = children.clone().map(|child| child.end_ms).max();
    let is_complete = report.vms.values().all(Option::is_some);
    let cause = if report.rebooted { "rebooted" } else { "lost" };
    Record {
        name: "failover",
        start_ms: report.at_ms,
        end_ms: end_ms.unwrap_or(closed_at_ms),
        attributes: vec![
            ("node", report.node_name.to_string()),
            ("cause", cause.to_owned()),
        ],
        error: (!is_complete).then(|| state.failover_summary(report)),
        migration: None,
        children: children.take(CHILDREN_MAX).collect(),
    }
}

#[cfg(test)]
mod tests {
    use cluster_model::replicated::state::Restarted;
    use cluster_model::{Name, Severity, VmId};

    use super::*;

    const NODE: NodeId = NodeId(1);

    fn add_event(state: &mut ClusterState, kind: &str, at_ms: u64) {
        let event = Event {
            index: LogIndex(at_ms),
            sequence: 0,
            at_ms,
            actor: "ann".into(),
            severity: Severity::Info,
            objects: vec![Object::Node(NODE)],
            kind: kind.into(),
            detail: kind.into(),
            why: None,
            least_role: None,
        };
        state.events.push_back(event.into());
    }

    #[test]
    fn incomplete_failover_is_traced_once() {
        let mut state = ClusterState::default();
        let (node, after_ms) = (NodeId(2), 30);
        let restart = Some(Restarted { node, after_ms });
        state.scheduling.failovers.push(FailoverReport {
            index: LogIndex(100),
            node: NODE,
            node_name: Name::new("n1").unwrap(),
            rebooted: false,
            at_ms: 100,
            vms: [(VmId(1), restart), (VmId(2), None)].into(),
            closed: true,
        });
        add_event(&mut state, "failover.done", 500);
        assert!(Workflows::new(501).ended(&state).is_empty(), "a replay");
        let mut workflows = Workflows::new(0);
        let [root] = &workflows.ended(&state)[..] else {
            panic!("expected one trace");
        };
        assert!(root.error.as_ref().unwrap().starts_with("1 of 2 VMs"));
        let children = root.children.iter();
        let ends: Vec<_> = children.map(|it| (it.end_ms, it.error.is_some())).collect();
        assert_eq!(ends, [(130, false), (500, true)]);
        assert!(workflows.ended(&state).is_empty());
    }

    #[test]
    fn unfinished_drain_is_an_error() {
        for (kinds, error) in [
            (&["drain.done", "node.uncordoned"][..], None),
            (&["drain.incomplete"], Some("drain.incomplete")),
            (&["node.uncordoned"], Some("cancelled by ann")),
        ] {
            let (mut state, mut workflows) = (ClusterState::default(), Workflows::new(0));
            let drain = Drain {
                node: NODE,
                actor: "ann".into(),
                reason: String::new(),
                since: LogIndex(10),
                started_at_ms: 10,
                ended_at_ms: 0,
                failures: Default::default(),
                counted: Default::default(),
                stuck: Default::default(),
                machines: Default::default(),
                with_storage: false,
                deadline: None,
                by_node: false,
                first_since: None,
            };
            state.drains.insert(NODE, drain);
            add_event(&mut state, "drain.started", 10);
            assert!(workflows.ended(&state).is_empty());
            state.drains.clear();
            for (kind, at_ms) in kinds.iter().zip(20..) {
                add_event(&mut state, kind, at_ms);
            }
            let roots = workflows.ended(&state);
            let found: Vec<_> = (roots.iter())
                .map(|it| (it.start_ms, it.end_ms, it.error.as_deref()))
                .collect();
            assert_eq!(found, [(10, 20, error)]);
        }
    }
}
