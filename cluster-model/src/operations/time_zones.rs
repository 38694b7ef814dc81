//! Keeps the time zones of backup schedules equal to those of the leader's database.

use std::collections::BTreeSet;

use super::{OperationCommand, TimeZone};
use crate::feature_levels::SAFE_DEFAULTS;
use crate::replicated::command::Command;
use crate::replicated::state::ClusterState;

/// Returns a command for each zone that has other offsets by now. A zone that `read` does not find keeps its offsets.
pub fn updates(state: &ClusterState, read: impl Fn(&str) -> Option<TimeZone>) -> Vec<Command> {
    let schedules = state.operations.schedules.values();
    let stored = schedules.filter_map(|it| it.spec.options.time_zone.as_ref());
    let stored: Vec<&TimeZone> = stored.filter(|_| state.level >= SAFE_DEFAULTS).collect();
    let names: BTreeSet<&str> = stored.iter().map(|it| it.name.as_str()).collect();
    let current = names.into_iter().filter_map(read);
    current
        .filter(|zone| stored.iter().any(|it| it.name == zone.name && *it != zone))
        .map(|zone| Command::Operation(Box::new(OperationCommand::SetTimeZone { zone })))
        .collect()
}
