//! Takes back the capacity that the requested migrations of teams reserve, if a failover needs it.
//!
//! A migrating VM counts on two nodes, and a team decides how long its migrations last.

use std::collections::BTreeSet;

use crate::ids::NodeId;
use crate::replicated::command::Command;
use crate::replicated::state::{ClusterState, Migration, MigrationCause, Teams, Vm};
use crate::scheduling::fleet::{Count, Fleet, Observed};

/// Aborts those migrations to one node that keep one of the `blocked` VMs from starting there.
pub(super) fn reclaim(state: &ClusterState, observed: &Observed, blocked: &[&Vm]) -> Vec<Command> {
    let teams = Teams::new(state);
    let yields = |it: &&Migration| {
        it.is_open()
            && it.cause == MigrationCause::Asked
            && it.remote.is_none()
            && !it.options.is_in_place()
            && state
                .tags_of(it.vm)
                .is_some_and(|tags| !teams.of(tags).is_empty())
    };
    let migrations: Vec<&Migration> = state.migrations.values().filter(yields).collect();
    if blocked.is_empty() || migrations.is_empty() {
        return Vec::new();
    }
    let mut without = state.clone();
    for migration in &migrations {
        without.migrations.remove(&migration.id);
    }
    let [now, freed] = [state, &without].map(|it| Fleet::new(it, observed, Count::Open));
    let nodes: BTreeSet<NodeId> = migrations.iter().map(|it| it.to).collect();
    let needed = nodes.into_iter().find(|&node| {
        blocked
            .iter()
            .any(|vm| can_start(&freed, vm, node) && !can_start(&now, vm, node))
    });
    let in_the_way = migrations.iter().filter(|it| Some(it.to) == needed);
    in_the_way
        .map(|it| Command::AbortMigration {
            migration: it.id,
            reason: "a failover needs the destination's capacity; migrate the VM again later"
                .into(),
        })
        .collect()
}

fn can_start(fleet: &Fleet<'_>, vm: &Vm, node: NodeId) -> bool {
    let host = fleet.position(node);
    host.is_some_and(|at| fleet.fits(&fleet.item(vm), at))
}
