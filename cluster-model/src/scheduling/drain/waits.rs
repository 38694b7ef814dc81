//! Explains what a drain is waiting for, and limits each wait.
//!
//! A wait is counted from the drain's last progress, which is in the log, so a new leader keeps the count. The status of
//! a drain and the decision to give up use the same list.

use crate::ids::{MigrationId, VmId};
use crate::replicated::command::Command;
use crate::replicated::rejection::Rejection;
use crate::replicated::state::remotes::ExportState;
use crate::replicated::state::{ClusterState, Desired, Drain, Migration, MigrationState, Vm};
use crate::scheduling::moves::temporary_obstacle;
use crate::text::worded;

/// The time that a drain waits without progress: far longer than a start or a snapshot normally takes.
pub(super) const WAIT_MS_MAX: u64 = 600_000;
/// Enough to transfer 400 GiB at 1 Gbit/s. The log does not record the progress of post-copy.
const POST_COPY_MS_MAX: u64 = 3_600_000;

/// Something that keeps a drain from ending.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Wait {
    /// The VM's name, or the migration's ID if the VM has left the cluster.
    pub subject: String,
    pub reason: String,
    /// When the drain gives up, in ms since the Unix epoch; `None` while migrations make progress.
    pub ends_at_ms: Option<u64>,
    /// The VM that then stays on the node; `None` if it has left, and the wait cannot be abandoned.
    stays: Option<VmId>,
    queued: Option<MigrationId>,
}

impl Wait {
    /// Whether the limit has passed although the node is still needed for a VM that has left it.
    pub fn is_stalled(&self, now_ms: u64) -> bool {
        self.stays.is_none() && self.is_over(now_ms)
    }

    fn is_over(&self, now_ms: u64) -> bool {
        self.ends_at_ms.is_some_and(|end_ms| end_ms <= now_ms)
    }
}

/// Lists everything that a running drain waits for, other than active migrations.
pub fn waits(state: &ClusterState, drain: &Drain) -> Vec<Wait> {
    if drain.ended_at_ms != 0 {
        return Vec::new();
    }
    let node = drain.node;
    let own_limit = limit_ms(state, drain, |it| it.from == node);
    // Migrations of other nodes can occupy the slots and the capacity that a VM waits for.
    let shared_limit = limit_ms(state, drain, |_| true);
    let remaining: Vec<&Vm> = if state.remotes.drains.contains_key(&node) {
        state.leaving_with(node).collect()
    } else {
        state.owned_by(node).collect()
    };
    let of_vm = |vm: &Vm| {
        let open = state.open_migration(vm.id);
        if open.map_or(drain.stuck.contains_key(&vm.id), Migration::is_active) {
            return None;
        }
        let (reason, ends_at_ms) = match obstacle(state, drain, vm) {
            Some(reason) => (reason, own_limit.map(|ms| ms.saturating_add(extra_ms(vm)))),
            None => (queue_reason(state, vm, open), shared_limit),
        };
        Some(Wait {
            subject: vm.name.to_string(),
            reason,
            ends_at_ms,
            stays: Some(vm.id),
            queued: open.map(|it| it.id),
        })
    };
    let departed = |subject, reason, ends_at_ms| Wait {
        subject,
        reason,
        ends_at_ms,
        stays: None,
        queued: None,
    };
    let mut waits: Vec<Wait> = remaining.into_iter().filter_map(of_vm).collect();
    waits.extend(state.served_by(node).map(|vm| {
        let reason = "post-copy is still fetching its memory from this node";
        let ends_at_ms = own_limit.map(|ms| ms.saturating_add(extra_ms(vm)));
        departed(vm.name.to_string(), reason.to_owned(), ends_at_ms)
    }));
    for (id, export) in &state.remotes.exports {
        if state.remotes.drains.contains_key(&node)
            && matches!(export.state, ExportState::Committed { .. })
            && state.migrations.get(id).is_some_and(|it| it.from == node)
        {
            let remote = state.remotes.label(&export.target.cluster);
            let cause = export.obstacle.as_deref().map(worded);
            let cause = cause.map(|why| format!(" ({why})")).unwrap_or_default();
            let reason = format!(
                "{remote} has not acknowledged the move{cause}; see: clusterctl migration show {id}"
            );
            waits.push(departed(id.to_string(), reason, own_limit));
        }
    }
    waits
}

/// Gives up on the VMs whose wait is over, so that the drain ends as incomplete.
pub(super) fn give_up(state: &ClusterState, drain: &Drain, now_ms: u64) -> Vec<Command> {
    // No wait ends before this limit.
    if limit_ms(state, drain, |it| it.from == drain.node).is_none_or(|ms| now_ms < ms) {
        return Vec::new();
    }
    let mut commands = Vec::new();
    for wait in waits(state, drain).iter().filter(|it| it.is_over(now_ms)) {
        let minutes = WAIT_MS_MAX / 60_000;
        let reason = format!("no progress for {minutes} minutes: {}", wait.reason);
        commands.extend(wait.queued.map(|migration| Command::AbortMigration {
            migration,
            reason: reason.clone(),
        }));
        commands.extend((wait.stays).map(|vm| super::trouble(drain.node, vm, &reason, true)));
    }
    commands
}

/// Returns the end of a wait that the chosen migrations prolong; `None` while one of them is active.
fn limit_ms(
    state: &ClusterState,
    drain: &Drain,
    is_progress: impl Fn(&Migration) -> bool,
) -> Option<u64> {
    // The drain's own deadline has its own consequences, and comes first.
    let deadline_ms = drain.deadline.map_or(0, |it| u64::from(it.after_s) * 1_000);
    let mut since_ms = drain.started_at_ms.saturating_add(deadline_ms);
    for migration in state.migrations.values().filter(|it| is_progress(it)) {
        match migration.state {
            MigrationState::Active { .. } => return None,
            MigrationState::Queued => {}
            MigrationState::CutOver { .. } | MigrationState::Aborted { .. } => {
                // One that never started has moved nothing.
                if migration.started_at_ms != 0 {
                    since_ms = since_ms.max(migration.ended_at_ms);
                }
            }
        }
    }
    Some(since_ms.saturating_add(WAIT_MS_MAX))
}

/// The time that post-copy or a stopping guest may take in addition.
fn extra_ms(vm: &Vm) -> u64 {
    if vm.remainder.is_some() {
        return POST_COPY_MS_MAX;
    }
    let is_stopping = vm.desired == Desired::Stopped && vm.ownership.owner.is_some();
    let timeout_s = vm.shutdown_timeout_s().filter(|_| is_stopping);
    u64::from(timeout_s.unwrap_or(0)) * 1_000
}

/// Describes what the VM is busy with, if anything.
fn obstacle(state: &ClusterState, drain: &Drain, vm: &Vm) -> Option<String> {
    let Some(remote) = state.remotes.drains.get(&drain.node) else {
        let attaching = vm.hotplug.attaching.as_ref();
        let attaching = attaching.map(|_| "it is attaching a device");
        return temporary_obstacle(vm).or(attaching).map(str::to_owned);
    };
    let Err(busy @ Rejection::RemoteBusy { .. }) = state.may_export(vm, &remote.target) else {
        return None;
    };
    // The advice to try again does not apply, because the drain does that.
    let refusal = busy.in_words(state);
    let cause = refusal.split(';').next().unwrap_or_default();
    let is_deleting = vm.ownership.activated && vm.snapshots.iter().any(|it| it.deleted);
    Some(if is_deleting {
        format!(
            "{cause}; a VM that has run since before an upgrade may finish a deletion only after a restart, or a migration within its cluster"
        )
    } else {
        cause.to_owned()
    })
}

/// Describes the wait of a VM that is ready to leave.
fn queue_reason(state: &ClusterState, vm: &Vm, queued: Option<&Migration>) -> String {
    let Some(queued) = queued else {
        return "it waits for other migrations to end".to_owned();
    };
    match &queued.remote {
        Some(remote) => format!(
            "{0} has not accepted it yet; see: clusterctl migrate {1} --to-cluster {0} --check",
            state.remotes.label(&remote.cluster),
            vm.name
        ),
        None => format!(
            "it waits for a migration slot, or for capacity or a storage path on {}",
            state.node_label(queued.to)
        ),
    }
}
