//! `clusterctl drain` and `uncordon`: empty a node for maintenance, and return it to service.

use std::collections::{BTreeMap, BTreeSet};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressStyle};
use proto::admin::{
    CpuReportRequest, DrainPlan, DrainState, DrainStatus, MigrationListRequest, MigrationView,
    NodeDrainRemoteRequest, NodeDrainRequest, NodeDrainStatusRequest, NodeState,
    NodeUncordonRequest,
};

use super::drain_text::{
    drain_line, each_plan, limited_waits, moves_table, plan_text, progress_text, retry_text,
    wait_text,
};
use super::storage_wait;
use crate::client::{CliError, Connection, exit};
use crate::commands::remote::moves::{self, RemoteMoveArgs};
use crate::output::{self, Format};
use crate::{Context, span};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The longest wait for the measurements of the last migration.
const SUMMARY_TIMEOUT: Duration = Duration::from_secs(2);
/// A shorter wait is normal, and is not reported.
const BRIEF_WAIT: Duration = Duration::from_secs(3);

/// `drain`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  clusterctl drain n1 --dry-run
  clusterctl drain n1 --with-storage
  clusterctl drain n1 --to-cluster host-b --with-storage
  clusterctl drain n1 n2 --deadline 20m --on-deadline shutdown")]
pub struct DrainArgs {
    /// The nodes to drain in one plan. `drain node NAME` is accepted too.
    #[arg(value_name = "NODE", value_delimiter = ',', required = true)]
    nodes: Vec<String>,
    #[command(flatten)]
    options: DrainOptions,
    /// Move the node's VMs to this paired cluster, including stopped VMs that no other node could
    /// start.
    #[arg(
        long = "to-cluster",
        value_name = "REMOTE",
        conflicts_with = "deadline"
    )]
    remote: Option<String>,
    #[command(flatten)]
    mapping: RemoteMoveArgs,
    /// Show the plan without running it.
    #[arg(long)]
    dry_run: bool,
}

/// The options that `drain` and `node maintain` share.
#[derive(Debug, clap::Args)]
pub(super) struct DrainOptions {
    /// Also migrate disks that no other node can access.
    #[arg(long)]
    with_storage: bool,
    /// Stop waiting for migrations after this time, such as 20m.
    #[arg(long, value_name = "DURATION", value_parser = span::timeout_s)]
    deadline: Option<u32>,
    /// What happens to the VMs that are still on the node at the deadline.
    #[arg(
        long,
        value_enum,
        value_name = "ACTION",
        default_value = "stay",
        requires = "deadline"
    )]
    on_deadline: OnDeadline,
    /// Continue even if the storage that the node serves cannot spare it. Powering it off can then block guests' disks.
    #[arg(long)]
    pub(super) skip_storage_check: bool,
    /// Continue even if the cluster would lose its quorum without the node.
    #[arg(long)]
    pub(super) allow_quorum_loss: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum OnDeadline {
    /// They keep running there, and the drain is incomplete.
    Stay,
    /// They shut down and restart on other nodes.
    Shutdown,
}

impl DrainOptions {
    /// The request for a dry run, without its change record.
    pub(super) fn request(&self, node: &str, other_nodes: &[String]) -> NodeDrainRequest {
        NodeDrainRequest {
            change: None,
            node: node.to_owned(),
            other_nodes: other_nodes.to_vec(),
            with_storage: self.with_storage,
            dry_run: true,
            deadline_s: self.deadline.unwrap_or(0),
            shutdown_at_deadline: self.on_deadline == OnDeadline::Shutdown,
            allow_quorum_loss: self.allow_quorum_loss,
        }
    }

    /// Returns the time limit for following the drain. Without --timeout, it includes the deadline.
    pub(super) fn timeout(&self, c: &Context) -> Duration {
        let deadline_s = self.deadline.filter(|_| !c.timeout_given).unwrap_or(0);
        c.timeout + Duration::from_secs(deadline_s.into())
    }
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
    /// Also migrate back the VMs that were drained from the node or asked to start on it, in the background.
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

pub async fn drain(c: &Context, mut args: DrainArgs) -> Result<ExitCode, CliError> {
    if args.nodes.len() > 1 && args.nodes[0] == "node" {
        args.nodes.remove(0);
    }
    let mut connection = c.connect().await?;
    if let Some(remote) = args.remote.take() {
        let [node] = &args.nodes[..] else {
            return Err(CliError::local("--to-cluster drains one node at a time"));
        };
        let request = NodeDrainRemoteRequest {
            change: c.change(),
            node: node.clone(),
            remote,
            mapping: args.mapping.mapping(args.options.with_storage)?,
            dry_run: args.dry_run,
            allow_quorum_loss: args.options.allow_quorum_loss,
        };
        return match moves::begin_drain(c, &mut connection, request).await? {
            Some(code) => Ok(code),
            None => follow_drains(c, &mut connection, &args, [node.clone()]).await,
        };
    }
    let request = NodeDrainRequest {
        change: c.change(),
        ..args.options.request(&args.nodes[0], &args.nodes[1..])
    };
    let plan = preview(&mut connection, &request).await?;
    if args.dry_run {
        return print_plan(c, &plan);
    }
    if c.output == Format::Table {
        warn(&plan);
        eprintln!("{}", plan_text(&plan));
    }
    for plan in each_plan(&plan).filter(|plan| plan.cannot_move > 0) {
        let question = format!(
            "{} of its VMs cannot move. Drain {} anyway?",
            plan.cannot_move, plan.node
        );
        if !output::confirm(c.yes, &question)? {
            return Ok(ExitCode::FAILURE);
        }
    }
    let request = NodeDrainRequest {
        dry_run: false,
        ..request
    };
    let plan = connection.api.node_drain(request).await?.into_inner();
    if c.no_wait {
        if c.output == Format::Json {
            output::json(&plan)?;
        }
        return Ok(ExitCode::SUCCESS);
    }
    let nodes: Vec<String> = each_plan(&plan).map(|plan| plan.node.clone()).collect();
    follow_drains(c, &mut connection, &args, nodes).await
}

async fn follow_drains(
    c: &Context,
    connection: &mut Connection,
    args: &DrainArgs,
    nodes: impl IntoIterator<Item = String>,
) -> Result<ExitCode, CliError> {
    let mut statuses = Vec::new();
    for node in nodes {
        statuses.push(watch_drain(connection, &node, args.options.timeout(c)).await?);
    }
    let checks_storage = !args.options.skip_storage_check;
    if checks_storage {
        for status in &mut statuses {
            let node = status.node.clone();
            let waiting = storage_wait::for_consent(connection, status.clone(), c.timeout);
            *status = output::unless_interrupted(waiting, || {
                format!("{node} is drained, but the storage may need it; see: clusterctl node show {node}")
            })
            .await?;
        }
    }
    let text = statuses
        .iter()
        .map(drain_line)
        .collect::<Vec<_>>()
        .join("\n");
    match &statuses[..] {
        [only] if args.nodes.len() == 1 => c.show(only, text)?,
        all => c.show(&all, text)?,
    }
    let count = |state: DrainState| {
        statuses
            .iter()
            .filter(|status| status.state() == state)
            .count()
    };
    let objection = statuses.iter().find_map(storage_wait::objection);
    Ok(
        match (count(DrainState::Drained), count(DrainState::Incomplete)) {
            (drained, incomplete) if drained + incomplete < statuses.len() => ExitCode::FAILURE,
            (_, 0) => match objection.filter(|_| checks_storage) {
                None => ExitCode::SUCCESS,
                Some(storage) if storage.needs_action => ExitCode::from(exit::IN_PART),
                Some(_) => ExitCode::from(exit::TIMED_OUT),
            },
            _ => ExitCode::from(exit::IN_PART),
        },
    )
}

/// Sends the request for a dry run.
pub(super) async fn preview(
    connection: &mut Connection,
    request: &NodeDrainRequest,
) -> Result<DrainPlan, CliError> {
    Ok(connection
        .api
        .node_drain(request.clone())
        .await?
        .into_inner())
}

pub(super) fn warn(plan: &DrainPlan) {
    for warning in each_plan(plan).flat_map(|plan| &plan.warnings) {
        eprintln!("warning: {warning}");
    }
}

/// Prints the plan of a dry run.
pub(crate) fn print_plan(c: &Context, plan: &DrainPlan) -> Result<ExitCode, CliError> {
    if c.output == Format::Table {
        warn(plan);
    }
    c.show(plan, plan_text(plan))?;
    Ok(if each_plan(plan).any(|plan| plan.cannot_move > 0) {
        ExitCode::from(exit::IN_PART)
    } else {
        ExitCode::SUCCESS
    })
}

/// Follows a drain until it ends, with a progress bar on a terminal and one line per VM elsewhere. Reconnects if the
/// node fails. After Ctrl-C or the timeout, the drain continues.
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
    let mut printed = BTreeSet::new();
    let mut attempts: BTreeMap<String, String> = BTreeMap::new();
    let mut waiting: BTreeMap<String, Instant> = BTreeMap::new();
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
                Err(error) if error.is_connection_error() => {
                    connection.open_again().await?;
                    continue;
                }
                Err(error) => return Err(error),
            };
            bar.set_length(u64::from(status.machines));
            bar.set_position(u64::from(status.gone));
            bar.set_message(user_text::escape::lines(&progress_text(&status)));
            for migration in &status.moving {
                let earlier = attempts.insert(migration.vm.clone(), migration.id.clone());
                if earlier.is_some_and(|earlier| earlier != migration.id)
                    && let Some(text) = retry_reason(connection, migration).await
                {
                    let text = user_text::escape::line(&text);
                    bar.suspend(|| eprintln!("{node} draining: {text}"));
                }
            }
            for migration in status.moving.iter().filter(|_| !interactive) {
                if printed.insert(migration.id.clone()) && !output::is_brief() {
                    eprintln!(
                        "{node} draining: {} of {} moved, {} → {}",
                        status.gone, status.machines, migration.vm, migration.to
                    );
                }
            }
            let mut lasting = BTreeMap::new();
            for wait in limited_waits(&status) {
                let key = format!("{}: {}", wait.subject, wait.why);
                let since = waiting.remove(&key).unwrap_or_else(Instant::now);
                if since.elapsed() > BRIEF_WAIT && printed.insert(key.clone()) {
                    let text = user_text::escape::lines(&wait_text(wait));
                    bar.suspend(|| eprintln!("{node} draining: {text}"));
                }
                lasting.insert(key, since);
            }
            waiting = lasting;
            if status.state() != DrainState::Draining {
                // A migration's measurements arrive shortly after it ends.
                let ended = *ended.get_or_insert_with(Instant::now);
                let has_summary = status.gone <= status.shut_down || status.longest_blackout_us > 0;
                if has_summary || ended.elapsed() > SUMMARY_TIMEOUT {
                    return Ok(status);
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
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

/// Says why a VM needs another migration. The drain continues even if that cannot be looked up.
async fn retry_reason(connection: &mut Connection, retry: &MigrationView) -> Option<String> {
    let request = MigrationListRequest {
        all: true,
        vm: retry.vm.clone(),
        ..MigrationListRequest::default()
    };
    let reply = connection.api.migration_list(request).await.ok()?;
    retry_text(&reply.into_inner().migrations, retry)
}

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
            // The change is made, so a failed lookup must not fail the command.
            let cpus = connection.api.cpu_report(CpuReportRequest::default()).await;
            let without_kvm = cpus
                .map(|it| it.into_inner().nodes_without_kvm)
                .unwrap_or_default();
            output::text(uncordoned_line(&args.node, &without_kvm))?;
            let nodes = super::list(&mut connection).await.unwrap_or_default();
            if let Some(node) = nodes.iter().find(|node| node.name == args.node)
                && matches!(
                    node.state(),
                    NodeState::Suspect | NodeState::Lost | NodeState::Isolated
                )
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
            } else if args.failback {
                output::text(format!("no VM needs to return to {}", args.node))?;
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

fn uncordoned_line(node: &str, without_kvm: &[String]) -> String {
    if without_kvm.iter().any(|it| it == node) {
        format!(
            "{node} is uncordoned, but accepts no VMs because it lacks KVM; see: clusterctl node check {node}"
        )
    } else {
        format!("✔ {node} accepts VMs again")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uncordon_reports_a_node_without_kvm() {
        let without_kvm = ["n1".to_owned()];
        assert!(uncordoned_line("n1", &without_kvm).contains("lacks KVM"));
        assert!(uncordoned_line("n2", &without_kvm).contains("accepts VMs again"));
    }
}
