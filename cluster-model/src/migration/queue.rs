//! Decides which queued migrations start now, and which must be aborted.

#[cfg(test)]
mod tests;

use std::cmp::Reverse;

use crate::ids::{MigrationId, Token};
use crate::replicated::rejection::Rejection;
use crate::replicated::state::{
    ClusterState, Desired, Liveness, Migration, MigrationCause, MigrationState, Vm,
};
use crate::scheduling::fairness::TeamSlots;
use crate::scheduling::fleet::{Count, Fleet, Observed};
use crate::scheduling::moves::isolation_obstacle;
use crate::scheduling::placement::{compatible, may_arrive_in};

/// The leader's decision on a queued migration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Next {
    /// Propose [`crate::Command::StartMigration`], with a ticket drawn by the proposer.
    Start {
        migration: MigrationId,
        /// The source's token.
        expects: Token,
    },
    /// Propose [`crate::Command::AbortMigration`].
    Abort {
        migration: MigrationId,
        reason: String,
    },
}

/// Returns the decisions in order of VM priority, omitting migrations that must wait.
///
/// A lower-priority migration with free slots may overtake one that waits for a slot.
pub fn next(state: &ClusterState, observed: &Observed) -> Vec<Next> {
    let mut queued: Vec<(&Migration, Option<&Vm>)> = state
        .migrations
        .values()
        .filter(|migration| migration.state == MigrationState::Queued && !migration.is_export())
        .map(|migration| (migration, state.vms.get(&migration.vm)))
        .collect();
    if queued.is_empty() {
        return Vec::new();
    }
    queued.sort_by_key(|(migration, vm)| (Reverse(vm.map(|vm| vm.spec.priority)), migration.id));
    let mut fleet = Fleet::new(state, observed, Count::Active);
    let mut steps = Vec::new();
    let mut shares = Shares::new(state);
    for (migration, vm) in queued {
        let verdict = match vm {
            Some(vm) => judge(&fleet, migration, vm),
            None => Verdict::Never("the VM was deleted".into()),
        };
        match (verdict, vm) {
            (Verdict::Now, Some(vm)) if shares.has_room(state, migration, vm) => {
                shares.take(migration, vm);
                fleet.promise_migration(vm, migration);
                steps.push(Next::Start {
                    migration: migration.id,
                    expects: vm.ownership.token,
                });
            }
            (Verdict::Never(reason), _) => steps.push(Next::Abort {
                migration: migration.id,
                reason,
            }),
            (Verdict::Wait | Verdict::Now, _) => {}
        }
    }
    steps
}

/// The slots that the requested migrations of teams' VMs hold. Drains and other plans may use all slots.
struct Shares<'s> {
    outgoing: TeamSlots<'s>,
    incoming: TeamSlots<'s>,
}

impl<'s> Shares<'s> {
    fn new(state: &'s ClusterState) -> Shares<'s> {
        let mut shares = Shares {
            outgoing: TeamSlots::new(state),
            incoming: TeamSlots::new(state),
        };
        for migration in state.migrations.values().filter(|it| it.is_active()) {
            if let Some(vm) = state.vms.get(&migration.vm) {
                shares.take(migration, vm);
            }
        }
        shares
    }

    fn has_room(&self, state: &ClusterState, migration: &Migration, vm: &Vm) -> bool {
        let (from, to, tags) = (migration.from, migration.to, &vm.spec.tags);
        let slots = |node, out| state.migrations_max(node, out) as usize;
        migration.cause != MigrationCause::Asked
            || (self.outgoing.has_room(from, tags, slots(from, true))
                && self.incoming.has_room(to, tags, slots(to, false)))
    }

    fn take(&mut self, migration: &Migration, vm: &Vm) {
        if migration.cause == MigrationCause::Asked {
            self.outgoing.take(migration.from, &vm.spec.tags);
            self.incoming.take(migration.to, &vm.spec.tags);
        }
    }
}

enum Verdict {
    Now,
    Wait,
    Never(String),
}

fn judge(fleet: &Fleet<'_>, migration: &Migration, vm: &Vm) -> Verdict {
    let state = fleet.state;
    if vm.ownership.owner != Some(migration.from) {
        return Verdict::Never("the VM is no longer on the source".into());
    }
    if vm.desired == Desired::Stopped {
        return Verdict::Never("the VM is being stopped".into());
    }
    let (Some(source), Some(destination)) = (
        state.nodes.get(&migration.from),
        state.nodes.get(&migration.to),
    ) else {
        return Verdict::Never("the source or destination left the cluster".into());
    };
    if let Some(reason) = isolation_obstacle(state, vm) {
        return Verdict::Never(reason.into());
    }
    if !vm.ownership.activated || vm.remainder.is_some() || source.liveness != Liveness::Up {
        return Verdict::Wait;
    }
    if vm.hotplug.attaching.is_some() {
        return Verdict::Wait;
    }
    let storage = migration.options.storage.as_ref();
    if storage.is_some() && vm.snapshots.iter().any(crate::Snapshot::is_passing) {
        return Verdict::Wait;
    }
    let along = state.along(vm, destination, storage, migration.id);
    if source.id == destination.id && along.disks_made() {
        return Verdict::Never("its disks are already on that volume".into());
    }
    let fits = compatible(vm, source, destination)
        .and_then(|()| may_arrive_in(fleet, &along, destination));
    match fits {
        Ok(()) => {}
        Err(Rejection::NoRoom { .. }) if migration.options.is_in_place() => {}
        // Wait for capacity, except within one node: there the VM itself occupies the capacity that it needs.
        Err(Rejection::NoRoom { .. }) if source.id != destination.id => return Verdict::Wait,
        // A path that is down may come back; a volume that the node never had does not.
        Err(Rejection::VolumeUnreachable { volume, .. })
            if fleet.volume_down(destination.id, volume) =>
        {
            return Verdict::Wait;
        }
        Err(never) => return Verdict::Never(never.to_string()),
    }
    let slots_left = fleet.used(source.id).moves_out < state.migrations_max(source.id, true)
        && fleet.used(destination.id).moves_in < state.migrations_max(destination.id, false);
    if slots_left {
        Verdict::Now
    } else {
        Verdict::Wait
    }
}
