//! `clusterctl backup schedule`: defines and lists backup schedules.

mod definition;
pub(crate) mod times;

use std::process::ExitCode;

use proto::admin::{
    OperationView, ScheduleListReply, ScheduleListRequest, ScheduleResult, ScheduleSetRequest,
    ScheduleView,
};

use self::definition::SetArgs;
use self::times::interval;
use super::progress;
use crate::client::{self, CliError, Connection};
use crate::output::{self, Format};
use crate::{Context, update};

/// `backup schedule`.
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Create a schedule. If it exists, omitted options keep their values.
    ///
    /// A new schedule needs --to-volume, a selection of VMs and a retention rule.
    #[command(after_help = "\
Examples:
  clusterctl backup schedule set nightly --tag prod --to-volume backups --at 02:00 --keep-daily 7 --keep-weekly 4
  clusterctl backup schedule set db --vm db --to-volume backups --every 1h --keep-last 24")]
    Set(Box<SetArgs>),
    /// Change a schedule. Omitted options keep their values.
    ///
    /// A list replaces the previous one, and an empty value clears it. 0 removes a retention rule or the bandwidth limit,
    /// and restores the weekly verification.
    #[command(after_help = "\
Examples:
  clusterctl backup schedule update nightly --verify-every 7d
  clusterctl backup schedule update nightly --at 01:30 --time-zone Europe/Berlin --compress")]
    Update(Box<SetArgs>),
    /// List the schedules, and the VMs whose backups are missing, have failed or are overdue.
    List,
    /// Remove a schedule. Its backups are kept.
    Remove {
        /// The schedule.
        name: String,
    },
}

pub(super) async fn run(c: &Context, command: Command) -> Result<ExitCode, CliError> {
    let mut connection = c.connect().await?;
    let mut request = ScheduleSetRequest {
        change: c.replacement(),
        ..ScheduleSetRequest::default()
    };
    let must_exist = matches!(command, Command::Update(_));
    match command {
        Command::List => return print(c, &mut connection).await,
        Command::Remove { name } => request.name = name,
        Command::Set(args) | Command::Update(args) => {
            let old = find(&mut connection, &args.name).await?;
            if must_exist && old.is_none() {
                let object = format!("schedule {}", args.name);
                return Err(update::not_found(&object, "backup schedule"));
            }
            request.keep_absent_vms =
                args.keeps_vms() && old.iter().any(|it| !it.absent_vms.is_empty());
            request.spec = Some(args.over(old.and_then(|it| it.spec))?);
            (request.prune, request.name) = (args.prune, args.name);
        }
    }
    let name = request.name.clone();
    let done = connection
        .operations
        .schedule_set(request)
        .await?
        .into_inner();
    match &find(&mut connection, &name).await? {
        None => c.print(
            &done,
            format!("✔ removed schedule {name}; its backups are kept"),
        ),
        Some(schedule) => {
            let vms = output::counted(schedule.results.len() as u64, "VM");
            let next = output::utc(schedule.next_at_ms);
            c.print(
                schedule,
                format!("✔ schedule {name} covers {vms} with data; next run: {next}"),
            )
        }
    }
}

async fn list(connection: &mut Connection) -> Result<ScheduleListReply, CliError> {
    let reply = connection
        .operations
        .schedule_list(ScheduleListRequest {})
        .await?;
    Ok(reply.into_inner())
}

async fn find(connection: &mut Connection, name: &str) -> Result<Option<ScheduleView>, CliError> {
    let schedules = list(connection).await?.schedules;
    Ok(schedules.into_iter().find(|it| it.name == name))
}

/// Formats a retention, such as `3 last, 7 daily`.
pub(crate) fn retention_rules(retention: Option<proto::admin::Retention>) -> String {
    let keep = retention.unwrap_or_default();
    let rules = [
        (keep.last, "last"),
        (keep.daily, "daily"),
        (keep.weekly, "weekly"),
        (keep.monthly, "monthly"),
    ];
    let rules = rules.iter().filter(|(count, _)| *count > 0);
    let rules: Vec<String> = rules
        .map(|(count, rule)| format!("{count} {rule}"))
        .collect();
    rules.join(", ")
}

fn row(schedule: &ScheduleView) -> Vec<String> {
    let spec = schedule.spec.clone().unwrap_or_default();
    let tags = spec.tags.iter().map(|tag| format!("tag {tag}"));
    let vms = spec.vms.iter().chain(&schedule.absent_vms);
    let all = spec.all_vms.then(|| "all VMs".to_owned());
    let excluded = spec
        .excluded_disks
        .iter()
        .map(|disk| format!("without {disk}"));
    let covers: Vec<String> = vms
        .cloned()
        .chain(tags)
        .chain(all)
        .chain(excluded)
        .collect();
    let expected = schedule.results.len() + schedule.absent_vms.len();
    let good = schedule
        .results
        .iter()
        .filter(|it| it.succeeded_at_ms > 0 && it.error.is_empty() && !it.overdue);
    let results = schedule.results.iter();
    let verified = results
        .filter(|it| it.verified_at_ms > 0 && it.verify_error.is_empty())
        .count();
    vec![
        schedule.name.clone(),
        covers.join(", "),
        spec.volume,
        match spec.time_zone.as_str() {
            "" => interval(spec.every_s),
            zone => format!("{} ({zone})", interval(spec.every_s)),
        },
        retention_rules(spec.retention),
        output::utc(schedule.next_at_ms),
        format!("{} of {expected}", good.count()),
        match spec.verify_every_s {
            0 => format!("{verified} of {expected}, weekly"),
            every_s => format!("{verified} of {expected}, every {}", interval(every_s)),
        },
    ]
}

/// Describes a VM's backup by the schedule `name`, if it is overdue or among the `open` ones.
fn pending_backup(name: &str, result: &ScheduleResult, open: &[OperationView]) -> Option<String> {
    let (vm, actor) = (&result.vm, format!("schedule/{name}"));
    let backup = open.iter().find(|it| it.vm == *vm && it.actor == actor);
    let subject = format!("{name}: the backup of {vm}");
    match (backup.map(progress::status), result.overdue) {
        (Some(status), true) => Some(format!("! {subject} is overdue, and still {status}")),
        (Some(status), false) => Some(format!("{subject} is {status}")),
        (None, true) => Some(format!("! {subject} is overdue")),
        (None, false) => None,
    }
}

async fn print(c: &Context, connection: &mut Connection) -> Result<ExitCode, CliError> {
    let ScheduleListReply {
        schedules,
        vms_without_backup,
    } = list(connection).await?;
    if c.output == Format::Table {
        for schedule in &schedules {
            for warning in &schedule.warnings {
                client::warn(format!("{}: {warning}", schedule.name));
            }
        }
        if !vms_without_backup.is_empty() {
            let vms = vms_without_backup.join(", ");
            client::warn(format!("no recent backup on another volume: {vms}"));
        }
    }
    if c.output == Format::Json || schedules.is_empty() {
        return c.print(&schedules, "no schedules");
    }
    let header = [
        "NAME",
        "VMS",
        "VOLUME",
        "EVERY",
        "KEEP",
        "NEXT",
        "BACKED UP",
        "VERIFIED",
    ];
    output::table_with(
        &header,
        &["NEXT", "VOLUME"],
        schedules.iter().map(row).collect(),
    )?;
    let open = progress::open_backups(connection).await;
    for schedule in &schedules {
        let name = &schedule.name;
        for vm in &schedule.absent_vms {
            output::text(format!("! {name}: {vm} was deleted or moved away"))?;
        }
        for result in &schedule.results {
            let vm = &result.vm;
            if !result.error.is_empty() {
                output::text(format!(
                    "! {name}: the backup of {vm} failed: {}",
                    result.error
                ))?;
            }
            if let Some(line) = pending_backup(name, result, &open) {
                output::text(line)?;
            }
            if !result.verify_error.is_empty() {
                output::text(format!(
                    "! {name}: the backups of {vm} failed verification: {}",
                    result.verify_error
                ))?;
            }
            if !result.prune_error.is_empty() {
                output::text(format!(
                    "! {name}: the expired backups of {vm} cannot be removed: {}",
                    result.prune_error
                ))?;
            }
        }
    }
    Ok(ExitCode::SUCCESS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_open_backup_is_shown_with_its_schedule() {
        let line = |name: &str, overdue: bool, state: &str, total_bytes: u64| {
            let result = ScheduleResult {
                vm: "db".into(),
                overdue,
                ..ScheduleResult::default()
            };
            let backup = OperationView {
                id: "op-7".into(),
                vm: "db".into(),
                actor: "schedule/nightly".into(),
                state: state.into(),
                done_bytes: total_bytes / 4,
                total_bytes,
                ..OperationView::default()
            };
            pending_backup(name, &result, &[backup]).unwrap_or_default()
        };
        assert_eq!(
            line("nightly", false, "queued", 0),
            "nightly: the backup of db is queued (op-7)"
        );
        assert_eq!(
            line("nightly", true, "running", 400),
            "! nightly: the backup of db is overdue, and still running: 25% of 400 B (op-7)"
        );
        assert_eq!(
            line("weekly", true, "running", 400),
            "! weekly: the backup of db is overdue"
        );
        assert_eq!(line("weekly", false, "running", 400), "");
    }
}
