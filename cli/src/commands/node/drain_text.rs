//! Formats the plan, the progress and the result of a drain.

use proto::admin::{
    DrainMove, DrainPlan, DrainState, DrainStatus, DrainWait, MigrationState, MigrationView,
};

use super::storage_wait::objection;
use crate::output;

pub(super) fn progress_text(status: &DrainStatus) -> String {
    let mut words: Vec<String> = status
        .moving
        .iter()
        .map(|migration| {
            let percent = match migration.memory_total_bytes {
                0 => 0,
                all => 100 - 100 * migration.remaining_bytes.min(all) / all,
            };
            format!("{} → {} {percent}%", migration.vm, migration.to)
        })
        .collect();
    if !status.waiting.is_empty() {
        words.push(format!("{} waiting", status.waiting.len()));
    }
    words.join(", ")
}

/// Explains a repeated migration with the latest aborted one in the VM's `history`.
pub(super) fn retry_text(history: &[MigrationView], retry: &MigrationView) -> Option<String> {
    let is_earlier =
        |it: &&MigrationView| it.state() == MigrationState::Aborted && it.id != retry.id;
    let aborted = history.iter().filter(is_earlier);
    let failed = aborted.max_by_key(|it| it.ended_at_ms)?;
    let next = if failed.to == retry.to {
        "again"
    } else {
        retry.to.as_str()
    };
    Some(format!(
        "{} did not move to {}: {}; trying {next}",
        retry.vm, failed.to, failed.reason
    ))
}

/// The waits whose time limit is running.
pub(super) fn limited_waits(status: &DrainStatus) -> impl Iterator<Item = &DrainWait> {
    status.waits.iter().filter(|wait| wait.left_ms > 0)
}

pub(super) fn wait_text(wait: &DrainWait) -> String {
    let limit = match wait.left_ms {
        0 => String::new(),
        ms => format!(" for at most {} min", ms.div_ceil(60_000)),
    };
    format!("waiting for {}{limit}: {}", wait.subject, wait.why)
}

/// The plan of the named node, and then those of the nodes that are drained with it.
pub(super) fn each_plan(plan: &DrainPlan) -> impl Iterator<Item = &DrainPlan> {
    std::iter::once(plan).chain(&plan.others)
}

/// The plan as a table for each node.
pub fn plan_text(plan: &DrainPlan) -> String {
    let texts = each_plan(plan).map(|plan| match plan.power_off.as_str() {
        "" => moves_text(plan),
        why => format!("{}\n! {why}", moves_text(plan).trim_end()),
    });
    texts.collect::<Vec<_>>().join("\n\n")
}

fn moves_text(plan: &DrainPlan) -> String {
    if plan.moves.is_empty() {
        return format!("Plan for {}: no VM is running on it", plan.node);
    }
    let shutdowns = plan
        .moves
        .iter()
        .filter(|planned| planned.how == "shutdown")
        .count();
    let migrations = plan
        .moves
        .len()
        .saturating_sub(plan.cannot_move as usize + shutdowns);
    let mut text = format!(
        "Plan for {}: {} to migrate, ",
        plan.node,
        output::counted(migrations as u64, "VM")
    );
    if shutdowns > 0 {
        text += &format!("{shutdowns} to shut down, ");
    }
    text += &format!(
        "{} cannot move · predicted {}",
        plan.cannot_move,
        output::millis(plan.predicted_ms)
    );
    if plan.predicted_max_ms > plan.predicted_min_ms {
        text += &format!(
            ", likely {} to {}",
            output::millis(plan.predicted_min_ms),
            output::millis(plan.predicted_max_ms)
        );
    }
    text += &format!(" ({})", plan.predicted_from);
    text = format!(
        "{}\n{}",
        output::hanging(&text, 0),
        moves_table(&plan.moves)
    );
    if !plan.making_room.is_empty() {
        text += &format!(
            "\nThese VMs of other nodes migrate first, to make room:\n{}",
            moves_table(&plan.making_room)
        );
    }
    text
}

pub(super) fn moves_table(moves: &[DrainMove]) -> String {
    let row = |planned: &DrainMove| {
        let if_live = |text: String| {
            if planned.how == "live" {
                text
            } else {
                String::new()
            }
        };
        vec![
            planned.vm.clone(),
            if planned.how == "none" {
                "cannot move".into()
            } else {
                planned.how.clone()
            },
            planned.to.clone(),
            if_live(output::millis(planned.predicted_ms)),
            if_live(format!("{} ms", planned.predicted_blackout_ms)),
            planned.why.clone(),
        ]
    };
    let rows = moves.iter().map(row).collect();
    output::table_string(
        &["VM", "HOW", "TO", "PREDICTED", "DOWNTIME TARGET", "WHY"],
        rows,
    )
}

pub(super) fn drain_line(status: &DrainStatus) -> String {
    let summary = drain_summary(status);
    if status.stranded.is_empty() {
        return summary;
    }
    format!(
        "{}\n! stopped VMs cannot start without {} ({}); move each one: clusterctl vm move-storage VM --to-volume VOLUME",
        summary.trim_end(),
        status.node,
        status.stranded.join(", ")
    )
}

fn drain_summary(status: &DrainStatus) -> String {
    let node = &status.node;
    // VMs that have left for another cluster do not fail back.
    let failback = if status.returning.is_empty() && status.gone > status.shut_down {
        ""
    } else {
        " --failback"
    };
    // The quorum's conditions for a power-off would contradict a storage that forbids it.
    let warning = objection(status).map_or(&status.power_off, |it| &it.problem);
    match status.state() {
        DrainState::Drained => format!(
            "✔ {node} is drained{} · {} migrated{}{}{}\n  to return it to service: clusterctl uncordon {node}{failback}",
            if status.power_off.is_empty() {
                " and safe to power off"
            } else {
                ""
            },
            output::counted(status.gone.saturating_sub(status.shut_down), "VM"),
            match status.gone.saturating_sub(status.shut_down) {
                0 => String::new(),
                _ => format!(
                    " in {} · longest downtime {}",
                    output::millis(status.elapsed_ms),
                    output::micros(status.longest_blackout_us)
                ),
            },
            match status.shut_down {
                0 => String::new(),
                count => format!(" · {count} shut down"),
            },
            match warning.as_str() {
                "" => String::new(),
                why => format!("\n! {why}"),
            }
        ),
        DrainState::Incomplete => format!(
            "✘ {node} still runs {}; it accepts no others until you run: clusterctl uncordon {node}\n{}",
            output::counted(status.stuck.len() as u64, "VM"),
            moves_table(&status.stuck)
        ),
        DrainState::Draining => format!(
            "drain        {} of {} moved, {}{}",
            status.gone,
            status.machines,
            progress_text(status),
            (status.waits.iter())
                .flat_map(|wait| ["\n             ".to_owned(), wait_text(wait)])
                .collect::<String>()
        ),
        DrainState::NotDraining => format!("{node}: not-draining"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_destination_comes_with_the_latest_reason() {
        let attempt = |number: u64, to: &str, state: MigrationState, reason: &str| MigrationView {
            id: format!("m-{number}"),
            vm: "web".into(),
            to: to.into(),
            state: state.into(),
            reason: reason.into(),
            ended_at_ms: number,
            ..MigrationView::default()
        };
        let history = [
            attempt(9, "n3", MigrationState::Active, ""),
            attempt(8, "n2", MigrationState::Aborted, "it did not converge"),
            attempt(1, "n3", MigrationState::Aborted, "it was cancelled"),
        ];
        assert_eq!(
            retry_text(&history, &history[0]).unwrap(),
            "web did not move to n2: it did not converge; trying n3"
        );
        assert_eq!(retry_text(&history[..1], &history[0]), None);
    }

    #[test]
    fn the_storages_objection_replaces_the_quorums_advice() {
        let status = DrainStatus {
            state: DrainState::Drained.into(),
            power_off: "power it off only while n1 stays on; keep n2 powered on".into(),
            storage: Some(proto::admin::DrainStorage {
                problem: "keep n2 powered on".into(),
                ..Default::default()
            }),
            ..DrainStatus::default()
        };
        assert!(drain_line(&status).contains("\n! keep n2 powered on\n"));
    }
}
