//! `clusterctl backup schedule`: defines and lists backup schedules.

use std::process::ExitCode;

use proto::admin::{
    OperationView, ScheduleListRequest, ScheduleResult, ScheduleSetRequest, ScheduleSpec,
    ScheduleView,
};

use super::{RetentionArgs, progress};
use crate::client::{CliError, Connection};
use crate::output::{self, Format};
use crate::value_error::ValueError;
use crate::{Context, span};

const DAY_S: u32 = 86_400;
const WEEK_S: u32 = 7 * DAY_S;

/// From the Unix epoch on, which was a Thursday.
const WEEKDAYS: [&str; 7] = [
    "thursday",
    "friday",
    "saturday",
    "sunday",
    "monday",
    "tuesday",
    "wednesday",
];

/// `backup schedule`.
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Create or replace a schedule.
    #[command(
        aliases = ["add", "create"],
        after_help = "\
Examples:
  clusterctl backup schedule set nightly --tag prod --to-volume backups --at 02:00 --keep-daily 7 --keep-weekly 4
  clusterctl backup schedule set db --vm db --to-volume backups --every 1h --keep-last 24"
    )]
    Set(SetArgs),
    /// List the schedules, and the VMs whose backups have failed or are overdue.
    #[command(alias = "ls")]
    List,
    /// Remove a schedule. Its backups are kept.
    #[command(alias = "rm")]
    Remove {
        /// The schedule.
        name: String,
    },
}

/// `backup schedule set`.
#[derive(Debug, clap::Args)]
pub struct SetArgs {
    /// The schedule's name.
    name: String,
    /// Back up this VM. May be repeated.
    #[arg(long, value_delimiter = ',', required_unless_present = "tag")]
    vm: Vec<String>,
    /// Back up every VM with this tag, including future ones. May be repeated.
    #[arg(long, value_delimiter = ',')]
    tag: Vec<String>,
    /// The volume that receives the backups.
    #[arg(long, alias = "volume", value_name = "VOLUME")]
    to_volume: String,
    #[command(flatten)]
    times: TimeArgs,
    /// Also read and verify all backups of each VM on the volume at this interval, such as 7d.
    #[arg(long, value_name = "INTERVAL", value_parser = interval_s)]
    verify_every: Option<u32>,
    #[command(flatten)]
    keep: RetentionArgs,
}

/// The times at which a schedule runs.
#[derive(Debug, clap::Args)]
pub(crate) struct TimeArgs {
    /// The interval, such as 6h. Default: 1d, or 7d with --on.
    #[arg(long, value_name = "INTERVAL", value_parser = interval_s)]
    every: Option<u32>,
    /// The time of day, in UTC.
    #[arg(long, value_name = "HH:MM", default_value = "00:00", value_parser = time_of_day_s)]
    at: u32,
    /// The day of the week, such as sun.
    #[arg(long, value_name = "DAY", value_parser = weekday)]
    on: Option<u32>,
}

impl TimeArgs {
    pub(crate) fn interval_and_offset_s(&self) -> Result<(u32, u32), CliError> {
        let every_s = self.every.unwrap_or(self.on.map_or(DAY_S, |_| WEEK_S));
        if self.on.is_some() && !every_s.is_multiple_of(WEEK_S) {
            return Err(CliError::local(
                "--on needs an interval of whole weeks, such as 7d",
            ));
        }
        Ok((every_s, self.on.unwrap_or(0) * DAY_S + self.at))
    }
}

fn interval_s(text: &str) -> Result<u32, ValueError> {
    let seconds = span::lifetime_s(text.trim())?;
    u32::try_from(seconds).map_err(|_| ValueError::IntervalTooLong)
}

fn time_of_day_s(text: &str) -> Result<u32, ValueError> {
    let parse = || {
        let (hours, minutes) = text.trim().split_once(':')?;
        let (hours, minutes): (u32, u32) = (hours.parse().ok()?, minutes.parse().ok()?);
        (hours < 24 && minutes < 60).then(|| hours * 3_600 + minutes * 60)
    };
    parse().ok_or(ValueError::Expected("a time from 00:00 to 23:59, in UTC"))
}

fn weekday(text: &str) -> Result<u32, ValueError> {
    let text = text.trim().to_lowercase();
    let day = WEEKDAYS
        .iter()
        .position(|day| text.len() >= 2 && day.starts_with(&text));
    day.map(|day| day as u32)
        .ok_or(ValueError::Expected("a day, such as mon or sunday"))
}

pub(super) async fn run(c: &Context, command: Command) -> Result<ExitCode, CliError> {
    let mut connection = c.connect().await?;
    let (name, spec) = match command {
        Command::List => return print(c, &mut connection).await,
        Command::Remove { name } => (name, None),
        Command::Set(args) => {
            // An older server would ignore the field.
            if args.verify_every.is_some()
                && !crate::operations::has_level(&mut connection, 4).await?
            {
                return Err(CliError::local(
                    "--verify-every needs format level 4; see: clusterctl cluster upgrade status",
                ));
            }
            let (every_s, offset_s) = args.times.interval_and_offset_s()?;
            let spec = ScheduleSpec {
                vms: args.vm,
                tags: args.tag,
                volume: args.to_volume,
                every_s,
                offset_s,
                retention: Some(args.keep.retention()?),
                verify_every_s: args.verify_every.unwrap_or(0),
            };
            (args.name, Some(spec))
        }
    };
    let request = ScheduleSetRequest {
        change: c.change(),
        name: name.clone(),
        spec,
        create_only: false,
    };
    let done = connection
        .operations
        .schedule_set(request)
        .await?
        .into_inner();
    match list(&mut connection)
        .await?
        .iter()
        .find(|it| it.name == name)
    {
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

async fn list(connection: &mut Connection) -> Result<Vec<ScheduleView>, CliError> {
    let reply = connection
        .operations
        .schedule_list(ScheduleListRequest {})
        .await?;
    Ok(reply.into_inner().schedules)
}

pub(crate) fn interval(seconds: u32) -> String {
    let mut units = [(DAY_S, 'd'), (3_600, 'h'), (60, 'm')].into_iter();
    let (unit_s, unit) = units
        .find(|(unit_s, _)| seconds.is_multiple_of(*unit_s))
        .unwrap_or((1, 's'));
    format!("{}{unit}", seconds / unit_s)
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
    let covers: Vec<String> = vms.cloned().chain(tags).collect();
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
        interval(spec.every_s),
        retention_rules(spec.retention),
        output::utc(schedule.next_at_ms),
        format!("{} of {expected}", good.count()),
        match spec.verify_every_s {
            0 => String::new(),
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
    let schedules = list(connection).await?;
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

    #[test]
    fn times_and_weekdays_parse_leniently() {
        assert_eq!(time_of_day_s("2:30"), Ok(9_000));
        assert_eq!(time_of_day_s(" 02:30 "), Ok(9_000));
        assert!(
            ["24:00", "2", "2:60", "-1:00"]
                .iter()
                .all(|it| time_of_day_s(it).is_err())
        );
        assert_eq!([weekday("Sun"), weekday("thursday")], [Ok(3), Ok(0)]);
        assert!(["s", "", "sundae"].iter().all(|it| weekday(it).is_err()));
    }
}
