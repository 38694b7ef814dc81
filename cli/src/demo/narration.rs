//! Prints the demo's progress on standard error.

use proto::admin::{MigrationState, MigrationView};

use crate::commands::migration;
use crate::output;

pub(super) fn narrate(line: &str) {
    eprintln!("{line}");
}

/// Prints a line that only `--verbose` shows.
pub(super) fn detail(line: &str) {
    if !output::is_brief() {
        narrate(line);
    }
}

/// Prints how a migration has ended: in one line if it succeeded, unless `--verbose` is given.
pub(super) fn narrate_migration(end: &MigrationView) {
    if !output::is_brief() || end.state() != MigrationState::CutOver {
        return narrate(&indent(&migration::describe(end)));
    }
    let moved = match (end.in_place, end.disks.is_some()) {
        (true, _) => format!("{} stayed on {} while its disk moved", end.vm, end.to),
        (false, true) => format!(
            "{} and its disk moved from {} to {}",
            end.vm, end.from, end.to
        ),
        (false, false) => format!("{} moved from {} to {}", end.vm, end.from, end.to),
    };
    // The measurements can arrive after the cutover.
    narrate(&match end.blackout_us {
        0 => format!("  {moved}"),
        us => format!(
            "  {moved} in {}, with {} of downtime",
            output::micros(end.total_us),
            output::micros(us)
        ),
    });
}

pub(super) fn heading(number: u32, line: &str) {
    eprintln!("\n{number}. {line}");
}

pub(super) fn indent(text: &str) -> String {
    text.lines()
        .map(|line| format!("  {line}"))
        .collect::<Vec<_>>()
        .join("\n")
}
