//! `clusterctl migration`: lists, follows, limits and cancels live migrations.
//!
//! `migrate`, moves between clusters and the demo share its progress display. The cluster runs each migration, so
//! ending this process never cancels one. The *cutover* is the log entry that transfers the VM to the destination, and
//! the API's *blackout* is the downtime.

use std::process::ExitCode;
use std::time::Duration;

use clap::Subcommand;
use indicatif::{ProgressBar, ProgressStyle};
use proto::admin::{
    DiskCopyView, MigrationCancelRequest, MigrationLimitRequest, MigrationListRequest,
    MigrationResolveRequest, MigrationState, MigrationView, MigrationWatchRequest, Transport,
};

use crate::Context;
use crate::client::{CliError, Connection, exit};
use crate::output::{self, Format};

/// Subcommands of `migration`.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// List queued and active migrations.
    List {
        /// Include recently ended migrations.
        #[arg(long)]
        all: bool,
        /// List only this VM's migrations.
        #[arg(long, default_value = "")]
        vm: String,
    },
    /// Show a migration's details.
    Show {
        /// The migration's ID, from `migration list`.
        id: String,
    },
    /// Show a migration's progress until it ends.
    Watch {
        /// The migration's ID, from `migration list`.
        id: String,
    },
    /// Change the bandwidth limit of a queued or active migration.
    Limit {
        /// The migration's ID, from `migration list`.
        id: String,
        /// Maximum rate, such as 50MiB/s or 1Gbit/s. With 0, only the node's limit applies.
        #[arg(long, value_parser = user_text::quantity::bytes_s)]
        bandwidth: u64,
    },
    /// Cancel a migration and leave the VM on its source node. Refused once the cutover is
    /// committed.
    Cancel {
        /// The migration's ID, from `migration list`.
        id: String,
    },
    /// Decide an unfinished move between clusters, when the other cluster is permanently gone or has
    /// lost its record of the move.
    #[command(group = clap::ArgGroup::new("decision").required(true), after_help = "\
Examples:
  clusterctl migration resolve m-42 --keep")]
    Resolve {
        /// The migration's ID, from `migration list`.
        id: String,
        /// Keep the VM in this cluster. If it was running, it restarts from its disks.
        #[arg(long, group = "decision")]
        keep: bool,
        /// Leave the VM to the other cluster. A destination deletes its copy of the disks.
        #[arg(long, group = "decision")]
        discard: bool,
        /// Keep the VM although its disks are not known to be complete.
        #[arg(long, conflicts_with = "discard")]
        force: bool,
    },
}

pub async fn run(c: &Context, command: Command) -> Result<ExitCode, CliError> {
    let mut connection = c.connect().await?;
    match command {
        Command::List { all, vm } => {
            let list = proto::pages::all(async |page| {
                let vm = vm.clone();
                let request = MigrationListRequest { all, vm, page };
                let reply = connection.api.migration_list(request).await?.into_inner();
                Ok::<_, CliError>((reply.migrations, reply.next_page))
            })
            .await?;
            match c.output {
                Format::Json => output::json(&list)?,
                Format::Table => output::table_with(
                    &[
                        "ID", "VM", "FROM", "TO", "STATE", "STAGE", "LEFT", "RATE", "TOTAL",
                        "DOWNTIME", "CAUSE",
                    ],
                    &["RATE", "CAUSE", "STAGE", "LEFT"],
                    list.iter().map(row).collect(),
                )?,
            }
            if list.is_empty() && !all && output::interactive() {
                eprintln!(
                    "no migration is queued or active; to include ended ones: clusterctl migration list --all"
                );
            }
            Ok(ExitCode::SUCCESS)
        }
        Command::Show { id } => {
            let view = first(&mut connection, &id).await?;
            match c.output {
                Format::Json => output::json(&view)?,
                Format::Table => output::text(describe(&view))?,
            }
            Ok(ExitCode::SUCCESS)
        }
        Command::Watch { id } => {
            if c.output == Format::Json {
                let mut views = connection
                    .api
                    .migration_watch(MigrationWatchRequest { migration: id })
                    .await?
                    .into_inner();
                let mut done = false;
                while let Some(view) = views.message().await? {
                    output::json_line(&view)?;
                    done = view.state() == MigrationState::CutOver;
                }
                return Ok(if done {
                    ExitCode::SUCCESS
                } else {
                    ExitCode::FAILURE
                });
            }
            let end = follow(&mut connection, &id, c.timeout).await?;
            print_end(c, &end)
        }
        Command::Limit { id, bandwidth } => {
            let request = MigrationLimitRequest {
                change: c.change(),
                migration: id,
                bandwidth_max_bytes_s: bandwidth,
            };
            let view = connection.api.migration_limit(request).await?.into_inner();
            match c.output {
                Format::Json => output::json(&view)?,
                Format::Table if bandwidth == 0 => {
                    output::text(format!("✔ removed the bandwidth limit of {}", view.id))?
                }
                Format::Table => output::text(format!(
                    "✔ limited {} to {}/s",
                    view.id,
                    output::bytes(bandwidth)
                ))?,
            }
            Ok(ExitCode::SUCCESS)
        }
        Command::Cancel { id } => {
            let view = connection
                .api
                .migration_cancel(MigrationCancelRequest {
                    change: c.change(),
                    migration: id,
                })
                .await?
                .into_inner();
            match c.output {
                Format::Json => output::json(&view)?,
                Format::Table if view.state() == MigrationState::Active => output::text(format!(
                    "✔ the move of {} will be aborted, unless {} has already committed it",
                    view.vm, view.remote
                ))?,
                Format::Table => output::text(format!("✔ {} stays on {}", view.vm, view.from))?,
            }
            Ok(ExitCode::SUCCESS)
        }
        Command::Resolve {
            id, keep, force, ..
        } => {
            let MigrationView { vm, remote, .. } = first(&mut connection, &id).await?;
            let (question, result) = if keep {
                (
                    format!(
                        "Is it certain that {remote} does not run {vm}, and never will? Otherwise the VM would run twice."
                    ),
                    format!("✔ {vm} belongs to this cluster"),
                )
            } else {
                (
                    format!("Give up {vm}? If {remote} does not have it either, it is lost."),
                    format!("✔ this cluster no longer has {vm}"),
                )
            };
            if !remote.is_empty() && !output::confirm(c.yes, &question)? {
                return Ok(ExitCode::FAILURE);
            }
            let request = MigrationResolveRequest {
                change: c.change(),
                migration: id,
                keep,
                force,
            };
            c.print(
                &connection
                    .remotes
                    .migration_resolve(request)
                    .await?
                    .into_inner(),
                result,
            )
        }
    }
}

async fn first(connection: &mut Connection, id: &str) -> Result<MigrationView, CliError> {
    connection
        .api
        .migration_watch(MigrationWatchRequest {
            migration: id.to_owned(),
        })
        .await?
        .into_inner()
        .message()
        .await?
        .ok_or_else(|| CliError::Local(format!("the node returned no status for {id}")))
}

fn row(m: &MigrationView) -> Vec<String> {
    let active = m.state() == MigrationState::Active;
    vec![
        m.id.clone(),
        m.vm.clone(),
        m.from.clone(),
        m.to.clone(),
        m.state().to_string(),
        if m.obstacle.is_empty() {
            m.stage.clone()
        } else {
            format!("waiting for {}", m.remote)
        },
        if let Some(disks) = pending_disk_copy(m) {
            output::bytes(disks.left_bytes)
        } else if active {
            output::bytes(m.remaining_bytes)
        } else {
            String::new()
        },
        if let Some(disks) = pending_disk_copy(m) {
            format!("{}/s", output::bytes(disks.rate_bytes_s))
        } else if active {
            format!("{}/s", output::bytes(m.rate_bytes_s))
        } else {
            String::new()
        },
        if m.total_us > 0 {
            output::micros(m.total_us)
        } else {
            String::new()
        },
        if m.blackout_us > 0 {
            output::micros(m.blackout_us)
        } else {
            String::new()
        },
        m.cause.clone(),
    ]
}

/// Follows a migration until it ends, with a progress bar on a terminal and one line per stage elsewhere. Reconnects if
/// the node fails. After Ctrl-C or the timeout, the migration continues.
pub async fn follow(
    connection: &mut Connection,
    id: &str,
    timeout: Duration,
) -> Result<MigrationView, CliError> {
    let interactive = output::interactive();
    let bar = if interactive {
        ProgressBar::new(1)
    } else {
        ProgressBar::hidden()
    };
    bar.set_style(
        ProgressStyle::with_template("{prefix}  {bar:20}  {percent:>3}%  {wide_msg}")
            .unwrap_or_else(|_| ProgressStyle::default_bar()),
    );
    let mut last: Option<MigrationView> = None;
    let mut shown = |view: &MigrationView, last: Option<&MigrationView>| {
        let route = if view.in_place {
            format!("storage move on {}", view.from)
        } else {
            format!("{} → {}", view.from, view.to)
        };
        bar.set_prefix(format!("{}  {route}", view.vm));
        if let Some(disks) = pending_disk_copy(view) {
            bar.set_length(disks.total_bytes);
            bar.set_position(disks.total_bytes.saturating_sub(disks.left_bytes));
        } else if view.memory_total_bytes > 0 {
            bar.set_length(view.memory_total_bytes);
            bar.set_position(view.memory_total_bytes.saturating_sub(view.remaining_bytes));
        }
        bar.set_message(user_text::escape::lines(&progress_text(view)));
        let changed =
            last.is_none_or(|last| (&last.stage, &last.state) != (&view.stage, &view.state));
        if !interactive && changed && !output::is_brief() {
            eprintln!("{} {route}: {}", view.vm, stage(view));
        }
    };
    let watching = async {
        loop {
            match watch_once(connection, id, &mut last, &mut shown).await {
                Err(error) if error.is_connection_error() => connection.open_again().await?,
                outcome => return outcome,
            }
        }
    };
    let watching = output::unless_interrupted(watching, || {
        format!(
            "the migration continues; watch it: clusterctl migration watch {id}; cancel it: clusterctl migration cancel {id}"
        )
    });
    let outcome = tokio::time::timeout(timeout, watching).await;
    bar.finish_and_clear();
    match outcome {
        Err(_) => Err(CliError::timed_out(format!(
            "{id} is still in progress after {} s; watch it: clusterctl migration watch {id}",
            timeout.as_secs()
        ))),
        Ok(Err(error)) => Err(error),
        Ok(Ok(())) => {
            last.ok_or_else(|| CliError::Local(format!("the node returned no status for {id}")))
        }
    }
}

/// Follows a migration that a request has just queued, unless --no-wait was given.
pub(super) async fn follow_new(
    c: &Context,
    connection: &mut Connection,
    queued: Option<MigrationView>,
) -> Result<ExitCode, CliError> {
    let Some(view) = queued else {
        return Err(CliError::Local(
            "the node accepted the migration but returned no ID".into(),
        ));
    };
    if c.no_wait {
        match c.output {
            Format::Json => output::json(&view)?,
            Format::Table => output::text(format!(
                "{} is queued: clusterctl migration watch {}",
                view.id, view.id
            ))?,
        }
        return Ok(ExitCode::SUCCESS);
    }
    let end = follow(connection, &view.id, c.timeout).await?;
    print_end(c, &end)
}

async fn watch_once(
    connection: &mut Connection,
    id: &str,
    last: &mut Option<MigrationView>,
    shown: &mut impl FnMut(&MigrationView, Option<&MigrationView>),
) -> Result<(), CliError> {
    let mut views = connection
        .api
        .migration_watch(MigrationWatchRequest {
            migration: id.to_owned(),
        })
        .await?
        .into_inner();
    while let Some(view) = views.message().await? {
        shown(&view, last.as_ref());
        *last = Some(view);
    }
    Ok(())
}

/// The stage of a migration, or how it ended, in a word or two.
fn stage(m: &MigrationView) -> &str {
    match m.state() {
        MigrationState::Active => &m.stage,
        other => other.word(),
    }
}

/// Returns the progress of a storage migration while the memory copy waits for it.
fn pending_disk_copy(m: &MigrationView) -> Option<&DiskCopyView> {
    let disks = m.disks.as_ref();
    disks.filter(|disks| !disks.mirrored && m.state() == MigrationState::Active)
}

fn progress_text(m: &MigrationView) -> String {
    if let Some(disks) = pending_disk_copy(m) {
        let left_ms = disks.left_bytes.saturating_mul(1_000);
        let eta = match left_ms.checked_div(disks.rate_bytes_s) {
            None | Some(0) => String::new(),
            Some(left_ms) => format!("eta {} · ", output::millis(left_ms)),
        };
        let waited = match disks.held_back_us {
            0 => String::new(),
            us => format!(" · guest writes delayed {}", output::micros(us)),
        };
        let rate = if m.stopped {
            String::new()
        } else {
            format!(" · {}/s", output::bytes(disks.rate_bytes_s))
        };
        return format!(
            "{eta}{} · left {} of {}{rate}{waited}",
            m.stage,
            output::bytes(disks.left_bytes),
            output::bytes(disks.total_bytes),
        );
    }
    match m.state() {
        MigrationState::Active if m.memory_total_bytes > 0 => {
            // The least important fields come last, because a narrow terminal truncates the line.
            let eta = match m
                .remaining_bytes
                .saturating_mul(1_000)
                .checked_div(m.rate_bytes_s)
            {
                None | Some(0) => String::new(),
                Some(left_ms) => format!("eta {} · ", output::millis(left_ms)),
            };
            let slowed = match m.slowed_percent {
                0 => String::new(),
                percent => format!("guest throttled {percent} % · "),
            };
            let away = if m.link_away { "link lost · " } else { "" };
            format!(
                "{eta}{away}{slowed}{} · round {} · left {} · {}/s · dirty {}/s",
                m.stage,
                m.round,
                output::bytes(m.remaining_bytes),
                output::bytes(m.rate_bytes_s),
                output::bytes(m.dirty_bytes_s)
            )
        }
        _ => stage(m).to_owned(),
    }
}

/// Prints how a migration ended.
pub fn print_end(c: &Context, end: &MigrationView) -> Result<ExitCode, CliError> {
    match c.output {
        Format::Json => output::json(end)?,
        Format::Table => output::text(describe(end))?,
    }
    Ok(match end.state() {
        MigrationState::CutOver if end.unfinished => exit::IN_PART.into(),
        MigrationState::CutOver => ExitCode::SUCCESS,
        _ => ExitCode::FAILURE,
    })
}

/// Formats a migration's result or progress, with its measurements.
pub fn describe(m: &MigrationView) -> String {
    let mut lines = Vec::new();
    match m.state() {
        MigrationState::CutOver if m.unfinished => lines.push(format!(
            "! {} belongs to {} since log entry {}, but that cluster has not confirmed this yet",
            m.vm, m.remote, m.cutover_index
        )),
        MigrationState::CutOver if m.stopped => lines.push(format!(
            "✔ {} moved from {} to {}, and is stopped; cutover was log entry {}",
            m.vm, m.from, m.to, m.cutover_index
        )),
        MigrationState::CutOver if m.in_place => {
            lines.push(format!(
                "✔ {} runs on {} with its new disks, token t{} (was t{}); cutover was log entry {}",
                m.vm, m.to, m.token_after, m.token_before, m.cutover_index
            ));
            if m.total_us > 0 {
                let [total, downtime] = [m.total_us, m.blackout_us].map(output::micros);
                lines.push(format!(
                    "  {total} · no memory copied · downtime {downtime}"
                ));
            }
        }
        MigrationState::CutOver => {
            lines.push(format!(
                "✔ {} runs on {}, token t{} (was t{} on {}); cutover was log entry {}",
                m.vm, m.to, m.token_after, m.token_before, m.from, m.cutover_index
            ));
            if m.total_us > 0 {
                let how = match m.transport() {
                    Transport::Usual => String::new(),
                    how => format!(" · {how}"),
                };
                lines.push(format!(
                    "  {} · {} · sent {} for {} of memory{how}",
                    output::micros(m.total_us),
                    output::counted(m.rounds.len() as u64, "round"),
                    output::bytes(m.sent_bytes),
                    output::bytes(m.memory_total_bytes)
                ));
            }
            if m.blackout_us > 0 {
                let predicted = match m.predicted_blackout_us {
                    0 => String::new(),
                    us => format!(" (predicted {})", output::micros(us)),
                };
                let took = output::micros(m.blackout_us);
                let blackout = format!("  downtime {took}{predicted} = ");
                let indent = blackout.chars().count();
                lines.push(format!("{blackout}{}", output::hanging(&parts(m), indent)));
            }
            if !m.why_stopped_copying.is_empty() {
                let why = output::hanging(&m.why_stopped_copying, 2);
                lines.push(format!("  copying ended: {why}"));
            }
        }
        MigrationState::Aborted => {
            let stays = format!("✘ {} stays on {}: ", m.vm, m.from);
            lines.push(format!("{stays}{}", output::hanging(&m.reason, 2)));
        }
        _ => lines.push(format!(
            "{}  {} {} → {}: {}",
            m.id,
            m.vm,
            m.from,
            m.to,
            progress_text(m)
        )),
    }
    if !m.obstacle.is_empty() {
        lines.push(format!("  waiting: {}", output::hanging(&m.obstacle, 2)));
        lines.push(format!(
            "  This ends by itself when {} answers. If it never will: clusterctl migration resolve {} --help",
            m.remote, m.id
        ));
    }
    lines.push(format!(
        "  {} · {} · requested by {}",
        m.id, m.cause, m.actor
    ));
    if !m.rounds.is_empty() {
        let rows = m
            .rounds
            .iter()
            .map(|round| {
                vec![
                    format!("  {}", round.number),
                    round.pages.to_string(),
                    round.zero_pages.to_string(),
                    output::bytes(round.bytes),
                    output::micros(round.duration_us),
                    round.dirty_pages_after.to_string(),
                ]
            })
            .collect();
        lines.push(output::table_string(
            &[
                "  ROUND",
                "PAGES",
                "ZERO",
                "BYTES",
                "DURATION",
                "DIRTY AFTER",
            ],
            rows,
        ));
    }
    lines.join("\n")
}

/// Formats the parts of the downtime: `stop 0.4 ms + last copy 3.1 ms + …`.
pub fn parts(m: &MigrationView) -> String {
    m.parts
        .iter()
        .map(|part| format!("{} {}", part.name, output::micros(part.us)))
        .collect::<Vec<_>>()
        .join(" + ")
}
