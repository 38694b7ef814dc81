//! Classifies each monitor (VM process) for the node agent: live, incoming, obsolete or ahead of this replica.
//!
//! A monitor is live only if this node owns the VM and the monitor's token is no older than the *image* token, that of
//! the VM's last start or cutover. Stale memory must never run against newer disks.

use super::{MonitorMigration, MonitorView, Side};
use crate::ids::{MigrationId, NodeId, Token};
use crate::replicated::state::{ClusterState, Migration, MigrationState};
use crate::safeguards::{Safeguard, Safeguards};

/// The role of a monitor according to the log.
pub(super) enum MonitorRole<'s> {
    /// Holds the VM's current memory, under the token `image`.
    Live { image: Token },
    /// Receives an active migration.
    Incoming,
    /// Serves the remaining memory to a post-copy destination.
    Serves,
    /// Was receiving a migration that has been aborted.
    Discard(MigrationId),
    /// Must never run again, for the given reason.
    Void(&'s str),
    /// Belongs to a log entry that this replica has not applied.
    Ahead,
}

pub(super) fn classify(
    state: &ClusterState,
    me: NodeId,
    monitor: &MonitorView,
    incoming: Option<&Migration>,
    safeguards: Safeguards,
) -> MonitorRole<'static> {
    let applied = state.applied.0;
    let Some(vm) = state.vms.get(&monitor.vm) else {
        return if monitor.vm.0 > applied {
            MonitorRole::Ahead
        } else {
            MonitorRole::Void("its VM was deleted")
        };
    };
    let mut image = monitor.token;
    if let Some(part) = &monitor.migration
        && part.side == Side::Destination
    {
        match state.migrations.get(&part.id).map(|known| &known.state) {
            Some(MigrationState::Active { .. }) => return MonitorRole::Incoming,
            Some(MigrationState::Aborted { .. }) => return MonitorRole::Discard(part.id),
            Some(MigrationState::CutOver { token, .. }) => image = image.max(*token),
            Some(MigrationState::Queued) => return MonitorRole::Ahead,
            None if part.id.0 > applied => return MonitorRole::Ahead,
            // The migration's record was pruned, so the token decides.
            None => {}
        }
    }
    let ownership = &vm.ownership;
    let serves = |part: &MonitorMigration| {
        let left = vm.remainder.as_ref().filter(|left| left.lost.is_none());
        part.side == Side::Source && left.is_some_and(|left| left.migration == part.id)
    };
    if image > state.token_last {
        MonitorRole::Ahead
    } else if monitor.migration.as_ref().is_some_and(serves)
        && safeguards.hold(Safeguard::ServesToTheEnd)
    {
        MonitorRole::Serves
    } else if image > ownership.token {
        // A token that was never granted is reserved for a migration, which may have ended.
        match incoming {
            Some(_) => MonitorRole::Incoming,
            None => {
                MonitorRole::Void("its fencing token was reserved for a migration that has ended")
            }
        }
    } else if ownership.owner != Some(me) {
        MonitorRole::Void("this node does not own the VM under that fencing token")
    } else if image < ownership.image {
        MonitorRole::Void("the VM has restarted or moved since, so this monitor's memory is stale")
    } else {
        MonitorRole::Live { image }
    }
}

/// Returns whether the monitor has migrated its VM to another monitor on this node that is about to run. The source is
/// paused and flushed, so its termination, which takes time, can wait until the successor runs.
pub(super) fn has_successor_here(state: &ClusterState, me: NodeId, monitor: &MonitorView) -> bool {
    let part = monitor.migration.as_ref();
    let sent = part.filter(|part| part.side == Side::Source && monitor.said_quiet);
    let migration = sent.and_then(|part| state.migrations.get(&part.id));
    let ownership = state.vms.get(&monitor.vm).map(|vm| &vm.ownership);
    migration.zip(ownership).is_some_and(|(migration, record)| {
        migration.to == me
            && !record.activated
            && matches!(migration.state, MigrationState::CutOver { token, .. } if token == record.token)
    })
}
