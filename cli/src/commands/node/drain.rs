//! `clusterctl drain` and `uncordon`: empty a node for maintenance, and return it to service.

use std::collections::BTreeSet;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressStyle};
use proto::admin::{
    DrainMove, DrainPlan, DrainState, DrainStatus, NodeDrainRequest, NodeDrainStatusRequest,
    NodeState, NodeUncordonRequest,
};

use crate::Context;
use crate::client::{CliError, Connection, exit};
use crate::output::{self, Format};

/// How often a running drain is looked at.
const DRAIN_LOOK: Duration = Duration::from_millis(250);
/// How long what the last move measured is waited for.
const SUMMARY_PATIENCE: Duration = Duration::from_secs(2);

/// `drain`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  clusterctl drain n1 --dry-run
  clusterctl drain n1 --with-storage")]
pub struct DrainArgs {
    /// The node to drain. `drain node NAME` is accepted too.
    node: String,
    /// The name, in `drain node NAME`.
    #[arg(hide = true)]
    name: Option<String>,
    /// Also migrate disks that no other node can access.
    #[arg(long)]
    with_storage: bool,
    /// Show the plan without running it.
    #[arg(long)]
    dry_run: bool,
}

/// `uncordon`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  clusterctl uncordon n1
  clusterctl uncordon n1 --failback")]
pub struct UncordonArgs {
    /// The node to uncordon. `uncordon node NAME` is accepted too.
    node: String,
    /// The name, in `uncordon node NAME`.
    #[arg(hide = true)]
    name: Option<String>,
    /// Also migrate back the VMs that the node's last drain moved away.
    #[arg(long)]
    failback: bool,
}

/// Reads `NAME` or `node NAME`.
fn node_name(first: &str, second: Option<String>) -> Result<String, CliError> {
    match second {
        None => Ok(first.to_owned()),
        Some(name) if first == "node" => Ok(name),
        Some(other) => Err(CliError::Refused {
            code: "E-NAME".into(),
            message: format!(
                "expected one node, got `{first}` and `{other}`; run the command once for each"
            ),
        }),
    }
}

/// `clusterctl drain`.
///
/// # Errors
/// If the request fails.
pub async fn drain(c: &Context, mut args: DrainArgs) -> Result<ExitCode, CliError> {
    args.node = node_name(&args.node, args.name.take())?;
    let mut connection = c.connect().await?;
    let ask = |dry_run| NodeDrainRequest {
        change: c.change(),
        node: args.node.clone(),
        with_storage: args.with_storage,
        dry_run,
    };
    let plan = connection.api.node_drain(ask(true)).await?.into_inner();
    for warning in plan.warnings.iter().filter(|_| c.output == Format::Table) {
        eprintln!("warning: {warning}");
    }
    if args.dry_run {
        match c.output {
            Format::Json => output::json(&plan)?,
            Format::Table => output::text(plan_text(&plan))?,
        }
        return Ok(if plan.cannot_move > 0 {
            ExitCode::from(exit::IN_PART)
        } else {
            ExitCode::SUCCESS
        });
    }
    if c.output == Format::Table {
        eprintln!("{}", plan_text(&plan));
    }
    if plan.cannot_move > 0
        && !output::confirm(
            c.yes,
            &format!(
                "{} of its VMs cannot move. Drain {} anyway?",
                plan.cannot_move, args.node
            ),
        )?
    {
        return Ok(ExitCode::FAILURE);
    }
    let plan = connection.api.node_drain(ask(false)).await?.into_inner();
    if c.no_wait {
        if c.output == Format::Json {
            output::json(&plan)?;
        }
        return Ok(ExitCode::SUCCESS);
    }
    let status = watch_drain(&mut connection, &args.node, c.timeout).await?;
    match c.output {
        Format::Json => output::json(&status)?,
        Format::Table => output::text(drain_line(&status))?,
    }
    Ok(match status.state() {
        DrainState::Drained => ExitCode::SUCCESS,
        DrainState::Incomplete => ExitCode::from(exit::IN_PART),
        _ => ExitCode::FAILURE,
    })
}

/// Follows a drain to its end, with a bar on a terminal and a line for each machine elsewhere. When the node
/// that was asked dies, another is.
///
/// # Errors
/// When no node can be asked any more, Ctrl-C was typed, or the time is over (the drain goes on).
pub async fn watch_drain(
    connection: &mut Connection,
    node: &str,
    timeout: Duration,
) -> Result<DrainStatus, CliError> {
    let interactive = output::interactive();
    let bar = if interactive {
        ProgressBar::new(1)
    } else {
        ProgressBar::hidden()
    };
    bar.set_style(
        ProgressStyle::with_template(
            "{prefix} draining  {bar:20}  {pos} of {len} moved  {elapsed}  {wide_msg}",
        )
        .unwrap_or_else(|_| ProgressStyle::default_bar()),
    );
    bar.set_prefix(node.to_owned());
    let mut told = BTreeSet::new();
    let mut ended: Option<Instant> = None;
    let watching = async {
        loop {
            let asked = connection
                .api
                .node_drain_status(NodeDrainStatusRequest {
                    node: node.to_owned(),
                })
                .await;
            let status = match asked.map_err(CliError::from) {
                Ok(status) => status.into_inner(),
                Err(error) if error.is_about_the_connection() => {
                    connection.open_again().await?;
                    continue;
                }
                Err(error) => return Err(error),
            };
            bar.set_length(u64::from(status.machines));
            bar.set_position(u64::from(status.gone));
            bar.set_message(moving_words(&status));
            for migration in status.moving.iter().filter(|_| !interactive) {
                if told.insert(migration.id.clone()) {
                    eprintln!(
                        "{node} draining: {} of {} moved, {} → {}",
                        status.gone, status.machines, migration.vm, migration.to
                    );
                }
            }
            if status.state() != DrainState::Draining {
                // What the last move measured comes a moment after it.
                let ended = *ended.get_or_insert_with(Instant::now);
                let told = status.gone == 0 || status.longest_blackout_us > 0;
                if told || ended.elapsed() > SUMMARY_PATIENCE {
                    return Ok(status);
                }
            }
            tokio::time::sleep(DRAIN_LOOK).await;
        }
    };
    let watching = output::unless_interrupted(watching, || {
        format!(
            "the drain continues; see: clusterctl node show {node}; cancel it: clusterctl uncordon {node}"
        )
    });
    let outcome = tokio::time::timeout(timeout, watching).await;
    bar.finish_and_clear();
    outcome.unwrap_or_else(|_| {
        Err(CliError::timed_out(format!(
            "{node} is still draining after {} s; see: clusterctl node show {node}",
            timeout.as_secs()
        )))
    })
}

fn moving_words(status: &DrainStatus) -> String {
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

/// The plan as a table.
pub fn plan_text(plan: &DrainPlan) -> String {
    match plan.power_off.as_str() {
        "" => moves_text(plan),
        why => format!("{}\n! {why}", moves_text(plan).trim_end()),
    }
}

fn moves_text(plan: &DrainPlan) -> String {
    let moves = plan.moves.len() - plan.cannot_move as usize;
    if plan.moves.is_empty() {
        return format!("Plan for {}: no VM is running on it", plan.node);
    }
    let leave = output::counted(moves as u64, "VM");
    let mut text = format!(
        "Plan for {}: {leave} to migrate, {} cannot move · predicted {} ({})",
        plan.node,
        plan.cannot_move,
        output::millis(plan.predicted_ms),
        plan.predicted_from,
    );
    text.push('\n');
    text.push_str(&moves_table(&plan.moves));
    text
}

fn moves_table(moves: &[DrainMove]) -> String {
    let rows = moves
        .iter()
        .map(|m| {
            let cannot = m.how == "none";
            vec![
                m.vm.clone(),
                if cannot {
                    "cannot move".into()
                } else {
                    m.how.clone()
                },
                m.to.clone(),
                if cannot {
                    String::new()
                } else {
                    output::millis(m.predicted_ms)
                },
                if cannot {
                    String::new()
                } else {
                    format!("{} ms", m.predicted_blackout_ms)
                },
                m.why.clone(),
            ]
        })
        .collect();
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
    match status.state() {
        DrainState::Drained => format!(
            "✔ {node} is drained{} · {} migrated{}{}\n  to return it to service: clusterctl uncordon {node} --failback",
            match status.power_off.is_empty() {
                true => " and safe to power off",
                false => "",
            },
            output::counted(status.gone, "VM"),
            match status.gone {
                0 => String::new(),
                _ => format!(
                    " in {} · longest downtime {}",
                    output::millis(status.elapsed_ms),
                    output::micros(status.longest_blackout_us)
                ),
            },
            match status.power_off.as_str() {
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
            "drain        {} of {} moved, {}",
            status.gone,
            status.machines,
            moving_words(status)
        ),
        DrainState::NotDraining => format!("{node}: not-draining"),
    }
}

/// `clusterctl uncordon`.
///
/// # Errors
/// If the request fails.
pub async fn uncordon(c: &Context, mut args: UncordonArgs) -> Result<ExitCode, CliError> {
    args.node = node_name(&args.node, args.name.take())?;
    let request = NodeUncordonRequest {
        change: c.change(),
        node: args.node.clone(),
        failback: args.failback,
    };
    let mut connection = c.connect().await?;
    let reply = connection.api.node_uncordon(request).await?.into_inner();
    match c.output {
        Format::Json => output::json(&reply)?,
        Format::Table => {
            output::text(format!("✔ {} accepts VMs again", args.node))?;
            // The change is made, so a failed lookup must not fail the command.
            let nodes = super::list(&mut connection).await.unwrap_or_default();
            if let Some(node) = nodes.iter().find(|node| node.name == args.node)
                && matches!(node.state(), NodeState::Suspect | NodeState::Lost)
            {
                eprintln!(
                    "warning: {} does not answer; no VM can run on it until it is back",
                    node.name
                );
            }
            if !reply.failback.is_empty() {
                output::text(moves_table(&reply.failback))?;
                output::text(format!(
                    "the VMs return a few at a time, highest priority first; watch: clusterctl why node/{}",
                    args.node
                ))?;
            }
        }
    }
    let stays = reply.failback.iter().any(|machine| machine.how == "none");
    Ok(if stays {
        ExitCode::from(exit::IN_PART)
    } else {
        ExitCode::SUCCESS
    })
}
