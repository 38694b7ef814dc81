//! Plans the next steps of a drain to another cluster.

use crate::replicated::command::Command;
use crate::replicated::command::remote::RemoteCommand;
use crate::replicated::rejection::Rejection;
use crate::replicated::state::remotes::Target;
use crate::replicated::state::{
    ClusterState, Desired, Drain, MigrationCause, MigrationOptions, MigrationState, Vm,
};
use crate::scheduling::moves::{isolation_obstacle, live_migration_obstacle};
use crate::text::worded;

/// Queues the VMs that can leave, records failures, and ends the drain when the peer has acknowledged every move.
pub(crate) fn next(state: &ClusterState, drain: &Drain, target: &Target) -> Vec<Command> {
    let node = drain.node;
    let remaining = state.leaving_with(node);
    let remaining: Vec<&Vm> = remaining
        .filter(|vm| !drain.stuck.contains_key(&vm.id))
        .collect();
    let is_awaited = |id| {
        let known = state.migrations.get(id);
        known.is_some_and(|it| {
            it.from == node && !matches!(it.state, MigrationState::Aborted { .. })
        })
    };
    if remaining.is_empty() && !state.remotes.exports.keys().any(is_awaited) {
        return vec![Command::EndDrain { node }];
    }
    let idle = remaining.into_iter();
    let idle = idle.filter(|vm| state.open_migration(vm.id).is_none());
    idle.filter_map(|vm| step(state, drain, target, vm))
        .collect()
}

fn step(state: &ClusterState, drain: &Drain, target: &Target, vm: &Vm) -> Option<Command> {
    let cause = MigrationCause::Drain(drain.node);
    let trouble = |reason: String, stuck| Command::DrainTrouble {
        node: drain.node,
        vm: vm.id,
        reason,
        stuck,
    };
    let counted = drain.counted.get(&vm.id).copied().unwrap_or(drain.since);
    let mut attempts = state.migrations.values().rev();
    let failed = attempts.find_map(|known| match &known.state {
        MigrationState::Aborted { reason, .. }
            if known.vm == vm.id && known.cause == cause && known.id.0 > counted.0 =>
        {
            Some(worded(reason))
        }
        _ => None,
    });
    if let Some(reason) = failed {
        return Some(trouble(reason, false));
    }
    if let Some(why) = isolation_obstacle(state, vm) {
        return Some(trouble(
            format!("{why}; drain the node again when it is back"),
            true,
        ));
    }
    if let Some(why) = live_migration_obstacle(vm).filter(|_| vm.desired == Desired::Running) {
        return Some(trouble(format!("{why}; stop it, then drain again"), true));
    }
    match state.may_export(vm, target) {
        Err(Rejection::RemoteBusy { .. }) => None,
        Err(rejection) => Some(trouble(rejection.in_words(state), true)),
        Ok(_) => {
            let export = RemoteCommand::Export {
                vm: vm.id,
                target: target.clone(),
                options: MigrationOptions::default(),
                cause,
            };
            let export = export.into();
            match state.may_write(&export) {
                Ok(()) => Some(export),
                Err(rejection) => Some(trouble(rejection.in_words(state), true)),
            }
        }
    }
}
