//! `clusterctl balance`: runs the load balancer and shows its status.

use std::process::ExitCode;

use clap::Subcommand;
use proto::admin::{
    BalanceMove, BalancePlan, BalanceRemoteRequest, BalanceRunRequest, BalanceStatusRequest,
};

use crate::Context;
use crate::client::CliError;
use crate::commands::remote::moves::{self, RemoteMoveArgs};
use crate::output::{self, Format};

/// Subcommands of `balance`.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Compute a balancing plan and run it now.
    #[command(after_help = "Examples:
  clusterctl balance run --dry-run
  clusterctl balance run --across site-a,site-b --dry-run")]
    Run {
        /// Show the plan without running it.
        #[arg(long)]
        dry_run: bool,
        /// Even out the memory use of these comma-separated clusters, by moving VMs that have the
        /// tag `movable`. Name this cluster and its remotes.
        #[arg(long = "across", value_name = "CLUSTERS", value_delimiter = ',')]
        remote: Vec<String>,
        /// Also move VMs whose disks have to be copied to the other cluster.
        #[arg(long, requires = "remote")]
        with_storage: bool,
        /// Volume and network mappings.
        #[command(flatten)]
        mapping: RemoteMoveArgs,
    },
    /// Show the cluster's load balance and whether automatic balancing is enabled.
    Status,
}

pub async fn run(c: &Context, command: Command) -> Result<ExitCode, CliError> {
    let mut connection = c.connect().await?;
    let plan = match command {
        Command::Run {
            dry_run,
            remote,
            with_storage,
            mapping,
        } if !remote.is_empty() => {
            let request = BalanceRemoteRequest {
                change: c.change(),
                clusters: remote.iter().map(|name| name.trim().to_owned()).collect(),
                mapping: mapping.mapping(with_storage)?,
                dry_run,
            };
            return moves::balance(c, request).await;
        }
        Command::Run { dry_run, .. } => connection
            .api
            .balance_run(BalanceRunRequest {
                change: c.change(),
                dry_run,
            })
            .await?
            .into_inner(),
        Command::Status => connection
            .api
            .balance_status(BalanceStatusRequest {})
            .await?
            .into_inner(),
    };
    match c.output {
        Format::Json => output::json(&plan)?,
        Format::Table => output::text(text(&plan))?,
    }
    Ok(ExitCode::SUCCESS)
}

pub(super) fn text(plan: &BalancePlan) -> String {
    let mode = if plan.automatic {
        "automatic"
    } else {
        "manual (to automate: clusterctl cluster set balance_auto=true)"
    };
    let mut lines = vec![
        format!("Balancer  {mode} · level {}", plan.level),
        format!(
            "Imbalance {:.3} now, {:.3} after this plan · {}",
            plan.imbalance_before, plan.imbalance_after, plan.verdict
        ),
    ];
    let moves = |moves: &[BalanceMove]| {
        let rows = moves
            .iter()
            .map(|m| {
                let way = if m.to.is_empty() {
                    m.from.clone()
                } else {
                    format!("{} → {}", m.from, m.to)
                };
                vec![
                    m.vm.clone(),
                    way,
                    format!("{:.3}", m.gain),
                    output::millis(m.cost_ms),
                    m.why.clone(),
                ]
            })
            .collect();
        output::table_string(&["VM", "MOVE", "GAIN", "COST", "WHY"], rows)
    };
    if !plan.moves.is_empty() {
        lines.push(moves(&plan.moves));
    }
    if !plan.left_alone.is_empty() {
        lines.push("Not moved:".into());
        lines.push(moves(&plan.left_alone));
    }
    if plan.started {
        lines.push("✔ queued; watch: clusterctl migration list".into());
    }
    lines.join("\n")
}
