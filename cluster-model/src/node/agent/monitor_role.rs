//! Classifies each monitor on a node by comparing it with the log: live, incoming, obsolete or ahead of this replica.

use super::{MonitorMigration, MonitorView, Side};
use crate::ids::{MigrationId, NodeId, Token};
use crate::replicated::state::{ClusterState, Migration, MigrationState};
use crate::safeguards::{Safeguard, Safeguards};

/// The role of a monitor according to the log.
pub(super) enum MonitorRole<'s> {
    /// Its image is the machine's; `image` is the token that it stands under.
    Live { image: Token },
    /// It receives for a migration under way.
    Incoming,
    /// The machine runs elsewhere, and this one serves what is missing of its memory there.
    Serves,
    /// It received for a migration that was aborted.
    Discard(MigrationId),
    /// It may never run again.
    Void(&'s str),
    /// This replica has not applied what it belongs to.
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
            // Ended so long ago that it is forgotten: the token says whether it still counts.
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
        // Granted to nobody, so reserved for a migration; it waits for its source, or came too late.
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

/// Whether a monitor has sent its machine to another one of this node (its disks moved), which is to run now. It has said
/// *quiet*, so it stands beside it as it would on another node, and is ended afterwards: ending a process takes time.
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
