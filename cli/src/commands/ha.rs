//! `clusterctl ha`: shows the failure tolerance and failover reports, simulates failures, and disarms failover.

use std::process::ExitCode;
use std::time::Duration;

use clap::Subcommand;
use proto::admin::{
    FailoverView, HaArmRequest, HaDisarmRequest, HaSimulateReply, HaSimulateRequest, HaStatusReply,
    HaStatusRequest, VmOutcome,
};

use crate::client::{CliError, Connection, exit};
use crate::{Context, output, span};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The reports that `ha status` summarizes.
const SUMMARIES_MAX: usize = 3;

/// Subcommands of `ha`.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Show which failures the cluster tolerates, and whether failover is armed.
    Status,
    /// Show what the loss of nodes would do. Changes nothing.
    ///
    /// The exit code is 5 if the quorum or storage would be lost, or a VM would not restart.
    #[command(after_help = "\
Examples:
  clusterctl ha simulate --lose n2,n3
  clusterctl ha simulate --lose-domain rack-1")]
    Simulate {
        /// Comma-separated nodes that fail at the same time.
        #[arg(
            long,
            value_name = "NODES",
            value_delimiter = ',',
            required_unless_present = "lose_domain"
        )]
        lose: Vec<String>,
        /// Comma-separated fault domains whose nodes all fail.
        #[arg(long, value_name = "DOMAINS", value_delimiter = ',')]
        lose_domain: Vec<String>,
    },
    /// Show what happened to each VM in recent failovers.
    Report {
        /// Show only the failovers of this node.
        node: Option<String>,
    },
    /// Suspend failover for network maintenance. VMs keep running without a quorum, and no node
    /// is declared lost.
    #[command(after_help = "\
Examples:
  clusterctl ha disarm --for 30m --reason 'switch upgrade'")]
    Disarm {
        /// Time until failover arms itself again, from 1s to 1d.
        #[arg(long = "for", value_name = "DURATION", default_value = "1h", value_parser = span::timeout_s)]
        duration_s: u32,
    },
    /// Resume failover.
    Arm,
}

pub async fn run(c: &Context, command: Command) -> Result<ExitCode, CliError> {
    let mut connection = c.connect().await?;
    match command {
        Command::Status => {
            let status = status(&mut connection).await?;
            c.print(&status, status_text(&status))
        }
        Command::Simulate { lose, lose_domain } => {
            let request = HaSimulateRequest {
                nodes: lose,
                domains: lose_domain,
            };
            print_simulation(c, &connection.api.ha_simulate(request).await?.into_inner())
        }
        Command::Report { node } => {
            let mut reports = status(&mut connection).await?.failovers;
            reports.retain(|report| node.as_ref().is_none_or(|node| report.node == *node));
            let texts: Vec<String> = reports.iter().map(report_text).collect();
            if texts.is_empty() {
                c.print(
                    &reports,
                    format!(
                        "no failover{} is recorded",
                        node.map(|node| format!(" of a node named {node}"))
                            .unwrap_or_default()
                    ),
                )
            } else {
                c.print(&reports, texts.join("\n\n"))
            }
        }
        Command::Disarm { duration_s } => {
            connection
                .api
                .ha_disarm(HaDisarmRequest {
                    change: c.change(),
                    duration_s,
                })
                .await?;
            await_acknowledgements(c, &mut connection).await
        }
        Command::Arm => {
            connection
                .api
                .ha_arm(HaArmRequest { change: c.change() })
                .await?;
            await_acknowledgements(c, &mut connection).await
        }
    }
}

async fn status(connection: &mut Connection) -> Result<HaStatusReply, CliError> {
    Ok(connection
        .api
        .ha_status(HaStatusRequest {})
        .await?
        .into_inner())
}

/// Waits until every node has acknowledged the disarming or arming. Only then is it safe to take the network down.
async fn await_acknowledgements(
    c: &Context,
    connection: &mut Connection,
) -> Result<ExitCode, CliError> {
    let deadline = tokio::time::Instant::now() + c.timeout;
    loop {
        let status = status(connection).await?;
        if status.pending_nodes.is_empty() || c.no_wait {
            return c.print(&status, format!("✔ failover is {}", armed_text(&status)));
        }
        if tokio::time::Instant::now() > deadline {
            let nodes = status.pending_nodes.join(", ");
            return Err(CliError::timed_out(format!(
                "still waiting for {nodes}; if a node is powered off, confirm that: clusterctl node confirm-off NODE"
            )));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn armed_text(status: &HaStatusReply) -> String {
    let state = if status.armed {
        "armed".to_owned()
    } else {
        format!(
            "disarmed until {}; to end that earlier: clusterctl ha arm",
            output::utc(status.rearms_at_ms)
        )
    };
    match status.pending_nodes.as_slice() {
        [] => state,
        nodes => format!("{state} (waiting for {})", nodes.join(", ")),
    }
}

pub(super) fn status_text(status: &HaStatusReply) -> String {
    let verdict = |failure: &str, why_not: &str| match why_not {
        "" => format!("✔ tolerates the loss of {failure}"),
        _ => format!("✘ does NOT tolerate the loss of {failure}: {why_not}"),
    };
    let mut reserve = match status.admission_nodes {
        1 => "any one node".to_owned(),
        count => format!("any {count} nodes"),
    };
    if status.admission_domain {
        reserve += " or any fault domain";
    }
    let mut lines = vec![
        ("Failover", armed_text(status)),
        (
            "Admission",
            format!(
                "{} · reserves capacity for the loss of {reserve}",
                status.admission_policy
            ),
        ),
        (
            "Tolerance",
            verdict("any one node", &status.one_loss_why_not),
        ),
    ];
    if status.admission_nodes > 1 || status.admission_domain {
        lines.push(("", verdict(&reserve, &status.reserve_why_not)));
    }
    if !status.osd_reserve_mib.is_empty() {
        let nodes =
            (status.osd_reserve_mib.iter()).map(|(node, mib)| format!("{mib} MiB on {node}"));
        let nodes = Vec::from_iter(nodes).join(", ");
        lines.push(("Ceph OSDs", format!("reserved memory: {nodes}")));
    }
    lines.push((
        "No quorum",
        match (status.storage_leases, status.pausing.len()) {
            (false, _) => {
                "all VMs pause; to keep them running: clusterctl cluster upgrade finalize"
                    .to_owned()
            }
            (true, 0) => "✔ all VMs keep running".to_owned(),
            (true, _) => "VMs keep running, except for these, which pause:".to_owned(),
        },
    ));
    lines.extend((status.pausing.iter()).map(|it| ("", format!("{}: {}", it.vm, it.reason))));
    for (at, report) in status.failovers.iter().take(SUMMARIES_MAX).enumerate() {
        lines.push((if at == 0 { "Failovers" } else { "" }, heading(report)));
    }
    let lines = lines
        .iter()
        .map(|(name, text)| format!("{name:<11}{}", output::hanging(text, 11)));
    lines.collect::<Vec<_>>().join("\n")
}

fn heading(report: &FailoverView) -> String {
    let progress = if report.in_progress {
        " (in progress)"
    } else {
        ""
    };
    format!(
        "{} {} {}: {}{progress}",
        output::utc(report.at_ms),
        report.node,
        report.cause,
        report.summary
    )
}

fn report_text(report: &FailoverView) -> String {
    let row = |vm: &VmOutcome| {
        let (outcome, after) = match vm.outcome.as_str() {
            "restarts" => ("restarted", output::millis(vm.after_ms)),
            other => (other, String::new()),
        };
        vec![
            vm.vm.clone(),
            outcome.into(),
            vm.node.clone(),
            after,
            vm.reason.clone(),
        ]
    };
    let table = output::table_string(
        &["VM", "OUTCOME", "NODE", "AFTER", "WHY"],
        report.vms.iter().map(row).collect(),
    );
    format!("{}\n{table}", heading(report))
}

pub(super) fn print_simulation(c: &Context, reply: &HaSimulateReply) -> Result<ExitCode, CliError> {
    let nodes = reply.nodes.join(", ");
    let mut lines = vec![if reply.tolerated {
        format!("✔ the cluster tolerates the loss of {nodes}")
    } else {
        format!("✘ the cluster does NOT tolerate the loss of {nodes}")
    }];
    if !reply.quorum_lost.is_empty() {
        lines.push(format!(
            "! {}; the plan below applies only once there is a quorum",
            reply.quorum_lost
        ));
    }
    if !reply.storage_problem.is_empty() {
        lines.push(format!("! {}", reply.storage_problem));
    }
    if !reply.vms.is_empty() {
        let row = |vm: &VmOutcome| {
            vec![
                vm.vm.clone(),
                vm.outcome.clone(),
                vm.node.clone(),
                vm.reason.clone(),
            ]
        };
        lines.push(output::table_string(
            &["VM", "OUTCOME", "NODE", "WHY"],
            reply.vms.iter().map(row).collect(),
        ));
    }
    c.show(reply, lines.join("\n"))?;
    Ok(if reply.tolerated {
        ExitCode::SUCCESS
    } else {
        ExitCode::from(exit::IN_PART)
    })
}
