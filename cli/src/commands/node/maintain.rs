//! `clusterctl node maintain`: rolling maintenance, one node at a time.
//!
//! The client drives the sequence, because it runs the administrator's command. Each step is a server-side operation,
//! so an interruption leaves at most one node drained.

use std::process::{ExitCode, Stdio};
use std::time::Duration;

use proto::admin::{
    ClusterStatusRequest, DrainState, NodeDrainRequest, NodeDrainStatusRequest, NodeState,
    NodeUncordonRequest, NodeView,
};
use serde::Serialize;

use super::drain::{DrainOptions, preview, warn, watch_drain};
use super::drain_text::{drain_line, plan_text};
use super::{list, named, storage_wait};
use crate::client::{self, CliError, Connection, Server};
use crate::{Context, output};

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// `node maintain`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
The command runs on this host, through sh, with the node's name in BATON_NODE and its IP address in
BATON_NODE_HOST. --timeout limits each wait for the cluster, but not the command.

Examples:
  clusterctl node maintain --all --reboot --run 'ssh root@$BATON_NODE_HOST \"apt-get -y upgrade && shutdown -r +1\"'
  clusterctl node maintain n1 n2 --run ./patch.sh")]
pub struct MaintainArgs {
    /// The nodes, in order.
    #[arg(
        value_name = "NODE",
        value_delimiter = ',',
        required_unless_present = "all"
    )]
    nodes: Vec<String>,
    /// Maintain every node, the leader last.
    #[arg(long, conflicts_with = "nodes")]
    all: bool,
    /// The shell command to run for each node once it is drained.
    #[arg(long, value_name = "COMMAND")]
    run: String,
    /// The command reboots the node: wait until the node has booted again.
    #[arg(long)]
    reboot: bool,
    /// Take the next node without waiting for Ceph to recover from this one's absence.
    #[arg(long)]
    no_recovery_wait: bool,
    #[command(flatten)]
    drain: DrainOptions,
}

/// The result for one node.
#[derive(Serialize)]
struct Maintained {
    node: String,
    /// The VMs that the drain moved.
    moved: u32,
    /// The moved VMs that cannot fail back.
    not_returned: Vec<String>,
}

pub(super) async fn run(c: &Context, args: MaintainArgs) -> Result<ExitCode, CliError> {
    let mut connection = c.connect().await?;
    let mut nodes = list(&mut connection).await?;
    let is_selection_confirmed = client::unconfirmed_since().is_none();
    nodes.sort_by_key(|node| node.leader);
    let names = if args.all {
        nodes.iter().map(|node| node.name.clone()).collect()
    } else {
        args.nodes.clone()
    };
    for name in &names {
        named(&nodes, name)?;
    }
    if args.reboot {
        refuse_own_host(c, &mut connection, &names).await?;
    }
    let mut done = Vec::new();
    for (at, name) in names.iter().enumerate() {
        eprintln!("[{} of {}] {name}", at + 1, names.len());
        let maintenance = Maintenance {
            c,
            args: &args,
            name,
        };
        let outcome = output::unless_interrupted(maintenance.run(&mut connection), || {
            format!("{name} may still be drained")
        });
        done.push(
            outcome
                .await
                .map_err(|error| stopped(error, &names[at..]))?,
        );
    }
    // A reboot can interrupt the quorum of the node that answers. One more read shows whether it has returned.
    if is_selection_confirmed && client::unconfirmed_since().is_some() {
        client::accept_unconfirmed();
        list(&mut connection).await?;
    }
    c.print(&done, format!("✔ maintained {}", names.join(", ")))
}

/// Over the local socket, the reboot of this host would end the command halfway.
async fn refuse_own_host(
    c: &Context,
    connection: &mut Connection,
    names: &[String],
) -> Result<(), CliError> {
    let servers = Server::parse_all(&c.endpoint()?.servers)?;
    let own = connection
        .api
        .cluster_status(ClusterStatusRequest {})
        .await?
        .into_inner()
        .node;
    match servers[..] {
        [Server::Socket(_)] if names.contains(&own) => Err(CliError::local(format!(
            "this command runs on {own}, so it cannot reboot {own}; run it from a workstation or another node"
        ))),
        _ => Ok(()),
    }
}

/// Adds where the maintenance stopped, and how to continue.
fn stopped(error: CliError, remaining: &[String]) -> CliError {
    let (node, remaining) = (&remaining[0], remaining.join(" "));
    let advice = format!(
        "\n  try: fix the cause, then run the command again for the remaining nodes: {remaining}\n       \
         or return {node} to service: clusterctl uncordon {node} --failback"
    );
    match error {
        CliError::Local(cause) => {
            CliError::Local(format!("maintenance stopped at {node}: {cause}{advice}"))
        }
        CliError::Refused { code, message } => CliError::Refused {
            code,
            message: format!("maintenance stopped at {node}: {message}{advice}"),
        },
        other => other,
    }
}

struct Maintenance<'m> {
    c: &'m Context,
    args: &'m MaintainArgs,
    name: &'m str,
}

impl Maintenance<'_> {
    async fn run(&self, connection: &mut Connection) -> Result<Maintained, CliError> {
        let nodes = list(connection).await?;
        let is_down = |node: &&NodeView| {
            matches!(
                node.state(),
                NodeState::Suspect | NodeState::Lost | NodeState::Isolated
            )
        };
        if let Some(down) = nodes.iter().find(is_down) {
            return Err(CliError::local(format!(
                "{} is {}",
                down.name,
                down.state()
            )));
        }
        let before = named(&nodes, self.name)?;
        let moved = self.drain(connection).await?;
        self.run_command(before).await?;
        eprintln!(
            "waiting for {} to {}",
            self.name,
            if self.args.reboot { "reboot" } else { "answer" }
        );
        let otherwise = if self.args.reboot {
            "has not booted again"
        } else {
            "is not back"
        };
        self.wait(connection, otherwise, async |connection| {
            let nodes = list(connection).await?;
            let node = named(&nodes, self.name)?;
            let has_booted = !self.args.reboot || node.incarnation != before.incarnation;
            Ok(has_booted && node.state() == NodeState::Drained && node.lease_slack_ms > 0)
        })
        .await?;
        if !self.args.no_recovery_wait {
            storage_wait::for_recovery(connection, self.name, self.c.timeout).await?;
        }
        let mut not_returned = Vec::new();
        if named(&list(connection).await?, self.name)?.cordoned {
            eprintln!("✔ {} is back, and stays cordoned", self.name);
        } else {
            not_returned = self.fail_back(connection).await?;
            eprintln!("✔ {} is back in service", self.name);
        }
        Ok(Maintained {
            node: self.name.to_owned(),
            moved,
            not_returned,
        })
    }

    async fn drain(&self, connection: &mut Connection) -> Result<u32, CliError> {
        let request = NodeDrainRequest {
            change: self.c.change_of(&format!("drain/{}", self.name)),
            ..self.args.drain.request(self.name, &[])
        };
        let plan = preview(connection, &request).await?;
        warn(&plan);
        eprintln!("{}", plan_text(&plan));
        if plan.cannot_move > 0 && !request.shutdown_at_deadline {
            return Err(CliError::local(format!(
                "{} of its VMs cannot move",
                plan.cannot_move
            )));
        }
        connection
            .api
            .node_drain(NodeDrainRequest {
                dry_run: false,
                ..request
            })
            .await?;
        let mut status =
            watch_drain(connection, self.name, self.args.drain.timeout(self.c)).await?;
        let checks_storage = !self.args.drain.skip_storage_check;
        if checks_storage {
            status = storage_wait::for_consent(connection, status, self.c.timeout).await?;
        }
        if status.state() != DrainState::Drained {
            return Err(CliError::local(drain_line(&status)));
        }
        let objection = storage_wait::objection(&status);
        if let Some(storage) = objection.filter(|_| checks_storage) {
            let message = format!("{}; --skip-storage-check accepts that", storage.problem);
            return Err(if storage.needs_action {
                CliError::local(message)
            } else {
                CliError::timed_out(message)
            });
        }
        // Another voter may have failed since the server accepted the drain.
        let needs_vote = status.power_off != objection.map_or("", |it| it.problem.as_str());
        if needs_vote && !self.args.drain.allow_quorum_loss {
            return Err(CliError::Refused {
                code: "E-CONSENT".into(),
                message: format!("{}; --allow-quorum-loss accepts that", status.power_off),
            });
        }
        Ok(status.gone)
    }

    async fn run_command(&self, node: &NodeView) -> Result<(), CliError> {
        let host = node
            .address
            .rsplit_once(':')
            .map_or(&*node.address, |(host, _)| host);
        // Standard output is reserved for the result.
        let status = tokio::process::Command::new("sh")
            .args(["-c", &self.args.run])
            .env("BATON_NODE", &node.name)
            .env("BATON_NODE_HOST", host.trim_matches(['[', ']']))
            .stdout(Stdio::from(std::io::stderr()))
            .status()
            .await?;
        if status.success() {
            Ok(())
        } else {
            Err(CliError::local(format!(
                "the command failed ({status}), and the node stays drained"
            )))
        }
    }

    /// Returns the VMs that cannot return.
    async fn fail_back(&self, connection: &mut Connection) -> Result<Vec<String>, CliError> {
        let node = self.name.to_owned();
        let change = self.c.change_of(&format!("uncordon/{node}"));
        let request = NodeUncordonRequest {
            change,
            node: node.clone(),
            failback: true,
        };
        let mut staying = connection
            .api
            .node_uncordon(request)
            .await?
            .into_inner()
            .failback;
        staying.retain(|planned| planned.how == "none");
        for planned in &staying {
            eprintln!("warning: {} does not return: {}", planned.vm, planned.why);
        }
        let staying: Vec<String> = staying.into_iter().map(|planned| planned.vm).collect();
        self.wait(
            connection,
            "is still waiting for its VMs",
            async |connection| {
                let status = connection
                    .api
                    .node_drain_status(NodeDrainStatusRequest { node: node.clone() })
                    .await?;
                Ok(status
                    .into_inner()
                    .returning
                    .iter()
                    .all(|vm| staying.contains(vm)))
            },
        )
        .await?;
        Ok(staying)
    }

    /// Polls until `is_done`. The node that answers, or the leader, may be the one that reboots.
    async fn wait(
        &self,
        connection: &mut Connection,
        otherwise: &str,
        is_done: impl AsyncFn(&mut Connection) -> Result<bool, CliError>,
    ) -> Result<(), CliError> {
        let polling = async {
            loop {
                match is_done(connection).await {
                    Ok(true) => return Ok(()),
                    Ok(false) => {}
                    Err(error) if error.is_connection_error() => {
                        drop(connection.open_again().await)
                    }
                    Err(error) if error.exit_code() == client::exit::NO_QUORUM => {}
                    Err(error) => return Err(error),
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        let timed_out = || {
            CliError::timed_out(format!(
                "it {otherwise} after {} s",
                self.c.timeout.as_secs()
            ))
        };
        tokio::time::timeout(self.c.timeout, polling)
            .await
            .unwrap_or_else(|_| Err(timed_out()))
    }
}
