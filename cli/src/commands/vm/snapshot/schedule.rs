//! `clusterctl vm snapshot schedule`: defines and lists snapshot schedules.

use std::process::ExitCode;

use proto::admin::{
    Retention, SnapshotScheduleListRequest, SnapshotScheduleSetRequest, SnapshotScheduleSpec,
    SnapshotScheduleView,
};

use crate::Context;
use crate::client::{CliError, Connection};
use crate::commands::backup::schedule::retention_rules;
use crate::commands::backup::schedule::times::{TimeArgs, interval};
use crate::output::{self, Format};
use crate::update::{list_or, not_found};

/// `vm snapshot schedule`.
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Create a schedule. If it exists, omitted options keep their values.
    ///
    /// A new schedule needs --vm or --tag, and a retention rule. It deletes only the snapshots that it has taken itself.
    #[command(after_help = "\
Examples:
  clusterctl vm snapshot schedule set hourly --tag prod --every 1h --keep-last 12 --keep-daily 7")]
    Set(SetArgs),
    /// Change a schedule. Omitted options keep their values, and a count of 0 removes a retention rule.
    #[command(after_help = "\
Examples:
  clusterctl vm snapshot schedule update hourly --keep-weekly 4")]
    Update(SetArgs),
    /// List the schedules, and the VMs whose snapshots were refused.
    List,
    /// Remove a schedule. Its snapshots are kept.
    Remove {
        /// The schedule.
        name: String,
    },
}

/// `vm snapshot schedule set` and `update`.
#[derive(Debug, clap::Args)]
pub struct SetArgs {
    /// The schedule's name.
    name: String,
    /// Take snapshots of these comma-separated VMs. A list replaces the previous one, and an empty value clears it.
    #[arg(long, value_delimiter = ',')]
    vm: Option<Vec<String>>,
    /// Take snapshots of every VM with one of these comma-separated tags, including future ones.
    #[arg(long, value_delimiter = ',')]
    tag: Option<Vec<String>>,
    #[command(flatten)]
    times: TimeArgs,
    #[command(flatten)]
    keep: KeepArgs,
    /// Allow a lower retention, which permanently deletes the snapshots that it no longer keeps.
    #[arg(long)]
    prune: bool,
}

#[derive(Debug, clap::Args)]
struct KeepArgs {
    /// Keep the newest N snapshots.
    #[arg(long, value_name = "N")]
    keep_last: Option<u32>,
    /// Keep the newest snapshot of each of the last N days that have one (UTC).
    #[arg(long, value_name = "N")]
    keep_daily: Option<u32>,
    /// Keep the newest snapshot of each of the last N weeks that have one.
    #[arg(long, value_name = "N")]
    keep_weekly: Option<u32>,
    /// Keep the newest snapshot of each of the last N months that have one.
    #[arg(long, value_name = "N")]
    keep_monthly: Option<u32>,
}

impl KeepArgs {
    fn over(&self, before: Retention) -> Retention {
        Retention {
            last: self.keep_last.unwrap_or(before.last),
            daily: self.keep_daily.unwrap_or(before.daily),
            weekly: self.keep_weekly.unwrap_or(before.weekly),
            monthly: self.keep_monthly.unwrap_or(before.monthly),
        }
    }
}

pub(super) async fn run(
    c: &Context,
    connection: &mut Connection,
    command: Command,
) -> Result<ExitCode, CliError> {
    let schedules = list(connection).await?;
    let (mut keep_absent_vms, mut prune) = (false, false);
    let must_exist = matches!(command, Command::Update(_));
    let (name, spec) = match command {
        Command::List => return print(c, &schedules),
        Command::Remove { name } => (name, None),
        Command::Set(args) | Command::Update(args) => {
            let old = schedules.iter().find(|it| it.name == args.name);
            if must_exist && old.is_none() {
                let object = format!("snapshot schedule {}", args.name);
                return Err(not_found(&object, "vm snapshot schedule"));
            }
            let has_retention = args.keep.over(Retention::default()) != Retention::default();
            if old.is_none() && !(has_retention && (args.vm.is_some() || args.tag.is_some())) {
                return Err(CliError::local(
                    "a new schedule needs --vm or --tag, and a retention rule such as --keep-last 1",
                ));
            }
            keep_absent_vms = args.vm.is_none() && old.is_some_and(|it| !it.absent_vms.is_empty());
            prune = args.prune;
            let before = old.and_then(|it| it.spec.clone());
            let before = before.unwrap_or_else(|| SnapshotScheduleSpec {
                every_s: args.times.default_every_s(),
                ..SnapshotScheduleSpec::default()
            });
            let (every_s, offset_s) = args.times.over(before.every_s, before.offset_s)?;
            let spec = SnapshotScheduleSpec {
                vms: list_or(args.vm, before.vms),
                tags: list_or(args.tag, before.tags),
                every_s,
                offset_s,
                retention: Some(args.keep.over(before.retention.unwrap_or_default())),
            };
            (args.name, Some(spec))
        }
    };
    let request = SnapshotScheduleSetRequest {
        create_only: false,
        prune,
        keep_absent_vms,
        change: c.replacement(),
        name: name.clone(),
        spec,
    };
    let done = connection.templates.snapshot_schedule_set(request).await?;
    match list(connection).await?.iter().find(|it| it.name == name) {
        None => {
            let words = format!("✔ removed schedule {name}; its snapshots are kept");
            c.print(&done.into_inner(), words)
        }
        Some(schedule) => {
            let vms = output::counted(schedule.results.len() as u64, "VM");
            let next = output::utc(schedule.next_at_ms);
            let words = format!("✔ schedule {name} covers {vms} with data; next run: {next}");
            c.print(schedule, words)
        }
    }
}

async fn list(connection: &mut Connection) -> Result<Vec<SnapshotScheduleView>, CliError> {
    let request = SnapshotScheduleListRequest {};
    let reply = connection.templates.snapshot_schedule_list(request).await?;
    Ok(reply.into_inner().schedules)
}

fn row(schedule: &SnapshotScheduleView) -> Vec<String> {
    let spec = schedule.spec.clone().unwrap_or_default();
    let tags = spec.tags.iter().map(|tag| format!("tag {tag}"));
    let vms = spec.vms.iter().chain(&schedule.absent_vms);
    let covers: Vec<String> = vms.cloned().chain(tags).collect();
    vec![
        schedule.name.clone(),
        covers.join(", "),
        interval(spec.every_s),
        retention_rules(spec.retention),
        output::utc(schedule.next_at_ms),
    ]
}

fn print(c: &Context, schedules: &[SnapshotScheduleView]) -> Result<ExitCode, CliError> {
    if c.output == Format::Json || schedules.is_empty() {
        return c.print(&schedules, "no snapshot schedules");
    }
    let rows = schedules.iter().map(row).collect();
    output::table(&["NAME", "VMS", "EVERY", "KEEP", "NEXT"], rows)?;
    for schedule in schedules {
        let name = &schedule.name;
        for vm in &schedule.absent_vms {
            output::text(format!("! {name}: {vm} was deleted or moved away"))?;
        }
        for result in schedule.results.iter().filter(|it| !it.error.is_empty()) {
            let (vm, error) = (&result.vm, &result.error);
            output::text(format!("! {name}: the snapshot of {vm} failed: {error}"))?;
        }
    }
    Ok(ExitCode::SUCCESS)
}
