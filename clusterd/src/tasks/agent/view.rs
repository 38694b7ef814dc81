//! Collects the agent's view of this host, as the input of its decisions.

use cluster_model::node::agent::{
    Arrival, MonitorActivity, MonitorMigration, MonitorPhase, MonitorView, NodeObservation, Side,
};
use cluster_model::node::hotplug::MonitorDevices;
use cluster_model::replicated::state::Quiesce;
use cluster_model::{ClusterState, LogIndex, MigrationId, NodeId, SnapshotId};
use proto::monitor as wire;

use super::AgentContext;
use crate::resources::host::monitors::{Monitor, Table};

pub(super) fn sight(
    context: &AgentContext,
    state: &ClusterState,
    monitors: &Table,
) -> NodeObservation {
    let now_ns = context.host.clock.boottime_ns();
    NodeObservation {
        me: context.me.node,
        incarnation: context.me.incarnation,
        session_since: context.lease.session_since(),
        lease_valid: context.lease.is_valid(now_ns),
        monitors: monitors
            .values()
            .map(|monitor| monitor_view(context.me.node, state, monitor, now_ns))
            .collect(),
        now_ns,
    }
}

/// The write latency of the disks on which a write can outlast a claim. An older monitor reports only that of all disks.
fn late_write_latency_us(state: &ClusterState, status: &proto::monitor::MonitorStatus) -> u64 {
    let of_all = status
        .usage
        .as_ref()
        .map_or(0, |usage| usage.write_latency_p999_us);
    let drains = |url: &str| {
        state
            .volumes
            .values()
            .any(|it| it.url == url && it.claim_drains_writes())
    };
    let others = status.disk_io.iter().filter(|disk| !drains(&disk.volume));
    others
        .map(|disk| disk.write_latency_p999_us.unwrap_or(of_all))
        .max()
        .unwrap_or(of_all)
}

pub(super) fn monitor_view(
    me: NodeId,
    state: &ClusterState,
    monitor: &Monitor,
    now_ns: u64,
) -> MonitorView {
    let status = &monitor.status;
    let deadline = status.lease_deadline_ns;
    MonitorView {
        vm: monitor.vm(),
        token: monitor.token(),
        nonce: monitor.nonce(),
        phase: phase(status.phase()),
        said_quiet: status.said_quiet,
        writes_unanswered: status.writes_unanswered,
        write_latency_p999_us: late_write_latency_us(state, status),
        stop_asked: status.stop_asked,
        undrained: status.undrained,
        reboots: status.reboots,
        to_restart: status.to_restart,
        attends: MonitorActivity {
            wishes: status.wishes.map(LogIndex),
            saving: status.saving,
            saved: status.saved.map(SnapshotId),
            quiesce: status.quiesce.map(|quiesce| Quiesce {
                first: SnapshotId(quiesce.first),
                last: SnapshotId(quiesce.last),
                frozen: quiesce.frozen,
            }),
            shutdown_timeout_s: status.shutdown_timeout_s,
            shutdown_timed_out: status.shutdown_timed_out,
            resumes_snapshots: status.resumes_snapshots,
            follows_snapshot_layouts: status.follows_snapshot_layouts,
            storage_waits: status.storage_waits,
            devices: monitor.devices().map(|devices| {
                let select = |holds: fn(&wire::Device) -> bool| {
                    let selected = devices.clone().filter(|(_, report)| holds(report));
                    selected.map(|(device, _)| device).collect()
                };
                MonitorDevices {
                    open: select(|_| true),
                    unplugging: select(|report| report.unplugging),
                    unplugged: select(|report| report.unplugged),
                }
            }),
        },
        snapshots: status.snapshots.iter().copied().map(SnapshotId).collect(),
        migration: monitor.migration().map(|id| MonitorMigration {
            id,
            side: side(me, state, monitor, id),
            quiet_received: status
                .migration
                .as_ref()
                .and_then(|progress| progress.timings.as_ref())
                .is_some_and(|timings| timings.quiet_received_ns != 0),
            blackout_ms: status.migration.as_ref().map_or(0, |progress| {
                u32::try_from(progress.predicted_blackout_us / 1_000).unwrap_or(u32::MAX)
            }),
            failed: status
                .migration
                .as_ref()
                .filter(|progress| progress.stage() == wire::MigrationStage::Failed)
                .map(|progress| progress.failure.clone()),
            memory: match status.migration.as_ref().map(|progress| progress.rest()) {
                None | Some(wire::Rest::Whole) => Arrival::Whole,
                Some(wire::Rest::Follows) => Arrival::Follows,
                Some(wire::Rest::CutOff) => Arrival::CutOff,
            },
        }),
        failure: (!status.failure.is_empty()).then(|| status.failure.clone()),
        lease_deadline_passed: deadline != 0 && deadline <= now_ns,
    }
}

fn side(me: NodeId, state: &ClusterState, monitor: &Monitor, id: MigrationId) -> Side {
    match state.migrations.get(&id) {
        // A storage migration within one node has both sides here.
        Some(migration) if migration.to == me && migration.from != me => Side::Destination,
        Some(migration) if migration.to == me && monitor.incoming == Some(id) => Side::Destination,
        Some(_) => Side::Source,
        // The record is not applied yet or was pruned, so rely on how the monitor was started.
        None if monitor.incoming == Some(id) => Side::Destination,
        None => Side::Source,
    }
}

fn phase(phase: wire::Phase) -> MonitorPhase {
    match phase {
        // A monitor that reports no phase has no run permit yet.
        wire::Phase::Unspecified | wire::Phase::Ready => MonitorPhase::Ready,
        wire::Phase::Running => MonitorPhase::Running,
        wire::Phase::Frozen => MonitorPhase::Frozen,
        wire::Phase::Refused => MonitorPhase::Refused,
        wire::Phase::Quiet => MonitorPhase::Quiet,
        wire::Phase::Incoming => MonitorPhase::Incoming,
        wire::Phase::Complete => MonitorPhase::Complete,
        wire::Phase::Stopped => MonitorPhase::Stopped,
        wire::Phase::Failed => MonitorPhase::Failed,
    }
}
