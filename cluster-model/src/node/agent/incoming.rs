//! Decides the destination's next action in a live migration: prepare, claim, then cut over or abort.

use super::{Act, Arrival, MonitorPhase, MonitorView, NodeView};
use crate::RENEWALS_MAX;
use crate::ids::LogIndex;
use crate::replicated::command::ReleaseReason;
use crate::replicated::state::{Migration, MigrationState};

/// The destination's side of a migration under way.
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
        // Built; its source has not called yet.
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
