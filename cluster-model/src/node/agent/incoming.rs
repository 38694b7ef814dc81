//! Decides the node agent's next action as a migration's destination: prepare, claim, then cut over or abort.
//!
//! The destination *claims* the disks (sets its reserved fencing token on them) only after the source reports *quiet*:
//! guest paused, disks flushed. The *cutover*, the log entry that transfers ownership, requires an acknowledged claim
//! and complete VM state. A token is *burnt* if a claim with it may have started but was not acknowledged, and is never
//! claimed again. An *import* is a migration from another cluster.

use super::{Act, Arrival, MonitorPhase, MonitorView, NodeView};
use crate::RENEWALS_MAX;
use crate::ids::{LogIndex, Token};
use crate::replicated::command::ReleaseReason;
use crate::replicated::state::remotes::Import;
use crate::replicated::state::{Migration, MigrationState};

/// Returns the next action for an active migration. This daemon run registered at `session_since`.
pub(super) fn receive(
    view: &NodeView,
    session_since: LogIndex,
    migration: &Migration,
    monitor: Option<&MonitorView>,
) -> Option<Act> {
    let MigrationState::Active {
        expects,
        reserved,
        reserved_at,
        renewals,
        ..
    } = &migration.state
    else {
        return None;
    };
    let (vm, id, reserved) = (migration.vm, migration.id, *reserved);
    let abort = |reason: String| {
        Some(Act::ProposeAbort {
            vm,
            migration: id,
            reason,
        })
    };
    // An import's token cannot be renewed, so copying the rest would be in vain.
    let is_complete = monitor.is_some_and(|it| it.phase == MonitorPhase::Complete);
    if migration.is_import() && *reserved_at <= session_since && !is_complete {
        return abort("the destination's daemon restarted".into());
    }
    let Some(monitor) = monitor else {
        return if view.prepared.contains(&id) {
            abort(match view.start_failures.get(&(vm, reserved)) {
                Some(ReleaseReason::StartFailed(why)) => format!("the destination failed: {why}"),
                _ => "the destination's monitor exited or could not be started".into(),
            })
        } else {
            Some(Act::PrepareIncoming {
                vm,
                migration: id,
                reserved,
            })
        };
    };
    let part = monitor.migration.as_ref();
    if let Some(failed) = part.and_then(|part| part.failed.as_ref()) {
        return abort(format!("the destination failed: {failed}"));
    }
    let complete = match monitor.phase {
        MonitorPhase::Incoming => false,
        MonitorPhase::Complete => true,
        MonitorPhase::Failed => {
            let how = monitor.failure.as_deref().unwrap_or("no reason given");
            return abort(format!("the destination's monitor failed: {how}"));
        }
        // The source has not connected yet.
        MonitorPhase::Ready => return None,
        MonitorPhase::Running
        | MonitorPhase::Frozen
        | MonitorPhase::Refused
        | MonitorPhase::Quiet
        | MonitorPhase::Stopped => {
            return abort(format!(
                "the destination's monitor is in the unexpected phase {:?}",
                monitor.phase
            ));
        }
    };
    if !complete && !part.is_some_and(|part| part.quiet_received) {
        return None;
    }
    if view.claimed.contains(&(vm, reserved)) {
        return complete.then_some(Act::ProposeCutover {
            vm,
            migration: id,
            expects: *expects,
            claimed: reserved,
            post_copy: part.is_some_and(|part| part.memory != Arrival::Whole),
        });
    }
    let burnt = view.begun.contains(&(vm, reserved)) || *reserved_at <= session_since;
    if !burnt {
        Some(Act::ClaimForCutover {
            vm,
            migration: id,
            reserved,
        })
    } else if migration.is_import() {
        // The source fences out only the token that its log has recorded, so there is no renewal. An earlier run of this
        // daemon may have asked for the commit: without a claim, the request is for an abort, and its answer tells.
        complete.then_some(Act::ProposeCutover {
            vm,
            migration: id,
            expects: *expects,
            claimed: Token::NONE,
            post_copy: false,
        })
    } else if *renewals < RENEWALS_MAX {
        Some(Act::RenewToken {
            vm,
            migration: id,
            burnt: reserved,
        })
    } else {
        abort("the destination's storage did not acknowledge its claims".into())
    }
}

/// The destination's side of a stopped VM's move from another cluster. After a restart of the daemon, the copy begins again.
pub(super) fn receive_stopped(
    view: &NodeView,
    migration: &Migration,
    import: &Import,
) -> Option<Act> {
    let (vm, id) = (migration.vm, migration.id);
    Some(if import.is_complete {
        Act::ProposeCutover {
            vm,
            migration: id,
            expects: import.expects,
            claimed: import.reserved,
            post_copy: false,
        }
    } else if view.prepared.contains(&id) {
        Act::ProposeAbort {
            vm,
            migration: id,
            reason: "the destination could not copy the disks".into(),
        }
    } else {
        Act::PrepareIncoming {
            vm,
            migration: id,
            reserved: import.reserved,
        }
    })
}
