//! `clusterctl node`: manages cluster membership and host maintenance.

mod add;
mod check;
pub(crate) mod cordon;
mod drain;
mod drain_text;
mod join_tokens;
mod labels;
mod maintain;
pub(crate) mod rename;
mod storage_wait;

use std::process::ExitCode;

use clap::Subcommand;
use proto::admin::{
    DrainState, NodeConfirmOffRequest, NodeDrainStatusRequest, NodeListRequest, NodeRemoveRequest,
    NodeState, NodeView, VolumeListRequest,
};

use crate::Context;
use crate::client::{CliError, Connection};
use crate::output::{self, Format};

pub(super) use drain::print_plan;
pub use drain::{DrainArgs, UncordonArgs, drain, uncordon, watch_drain};
pub use drain_text::plan_text;
pub(super) use labels::{label, labels_text};

/// Subcommands of `node`.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// List nodes.
    List,
    /// Show a node's details.
    Show {
        /// The node's name.
        name: String,
    },
    /// Print a single-use join command for a new node. The command works only for the named node.
    #[command(after_help = "\
Examples:
  clusterctl node add n2
  clusterctl node add w1 --role witness --ttl 30m")]
    Add(add::AddArgs),
    /// Manage the join tokens that `node add` created.
    #[command(subcommand)]
    JoinTokens(join_tokens::Command),
    /// Run health checks on the nodes' hosts.
    ///
    /// The checks cover KVM, CPU, memory, disk, MTU, clock, volumes and the VMM sandbox. The exit
    /// code is 1 if a check fails; warnings do not affect the exit code.
    #[command(after_help = "Examples:
  clusterctl node check --all
  clusterctl node check n2")]
    Check(check::CheckArgs),
    /// Confirm that a lost node is powered off, so that its VMs on unfenced storage can fail over.
    /// Check first: if the host still runs, two hosts write to the same disk.
    ConfirmOff {
        /// The node's name.
        name: String,
    },
    /// Remove an empty node from the cluster.
    Remove {
        /// The node's name.
        name: String,
        /// Remove the node even if stopped VMs have disks that only this node can access, or storage needs its host.
        #[arg(long)]
        force: bool,
    },
    /// Set or remove a node's labels, which placement rules can select. The label `fault-domain`
    /// names the node's rack or room.
    Label(labels::LabelArgs),
    /// Patch nodes one at a time: drain, run a command, wait for the node, and fail back. Stops at
    /// the first failure.
    Maintain(maintain::MaintainArgs),
    /// Move all VMs off one or more nodes for maintenance. A node accepts no VMs until it is
    /// uncordoned.
    Drain(DrainArgs),
    /// Allow a drained or quarantined node to run VMs again.
    Uncordon(UncordonArgs),
}

pub async fn run(c: &Context, command: Command) -> Result<ExitCode, CliError> {
    match command {
        Command::List => {
            let nodes = list(&mut c.connect().await?).await?;
            match c.output {
                Format::Json => output::json(&nodes)?,
                Format::Table => output::table_with(
                    &[
                        "NAME",
                        "STATE",
                        "ROLE",
                        "VMS",
                        "VCPUS",
                        "MEMORY",
                        "MIGR IN/OUT",
                        "CPU DEMAND",
                        "LEASE SLACK",
                        "VERSION",
                        "ADDRESS",
                    ],
                    &["VERSION", "LEASE SLACK", "MIGR IN/OUT", "CPU DEMAND"],
                    nodes.iter().map(row).collect(),
                )?,
            }
            Ok(ExitCode::SUCCESS)
        }
        Command::Show { name } => show(c, &name).await,
        Command::Add(args) => add::run(c, args).await,
        Command::JoinTokens(command) => join_tokens::run(c, command).await,
        Command::Check(args) => check::run(c, args).await,
        Command::ConfirmOff { name } => {
            let question = format!(
                "Is the host of {name} powered off? If it is not, its VMs will run twice and corrupt their disks."
            );
            if !output::confirm(c.yes, &question)? {
                return Ok(ExitCode::FAILURE);
            }
            let request = NodeConfirmOffRequest {
                change: c.change(),
                node: name.clone(),
            };
            let mut connection = c.connect().await?;
            let done = connection.api.node_confirm_off(request).await?.into_inner();
            match c.output {
                Format::Json => output::json(&done)?,
                Format::Table => {
                    output::text(format!("✔ {name} is confirmed off; its VMs can fail over"))?
                }
            }
            Ok(ExitCode::SUCCESS)
        }
        Command::Remove { name, force } => {
            let mut connection = c.connect().await?;
            warn_of_local_volumes(&mut connection, &name).await?;
            if !output::confirm(c.yes, &format!("Remove node {name} from the cluster?"))? {
                return Ok(ExitCode::FAILURE);
            }
            let done = connection
                .api
                .node_remove(NodeRemoveRequest {
                    change: c.change(),
                    node: name.clone(),
                    force,
                })
                .await?
                .into_inner();
            match c.output {
                Format::Json => output::json(&done)?,
                Format::Table => output::text(format!("✔ removed {name} from the cluster"))?,
            }
            Ok(ExitCode::SUCCESS)
        }
        Command::Label(args) => labels::run(c, args).await,
        Command::Maintain(args) => maintain::run(c, args).await,
        Command::Drain(args) => drain(c, args).await,
        Command::Uncordon(args) => uncordon(c, args).await,
    }
}

/// Names the volumes that this node serves, or that no other node reaches.
async fn warn_of_local_volumes(connection: &mut Connection, node: &str) -> Result<(), CliError> {
    let members = list(connection).await?;
    let reply = connection.api.volume_list(VolumeListRequest {}).await?;
    for volume in reply.into_inner().volumes {
        let reaching = members.iter().filter(|it| volume.nodes.contains(&it.name));
        if reaching.map(|it| it.name.as_str()).eq([node]) {
            eprintln!(
                "warning: only {node} reaches volume {0}, and its files are kept. To use them after the removal, run this on a node that has the storage: clusterctl volume add {0} '{1}' --nodes NODE",
                volume.name, volume.url
            );
        }
        if let Some(server) = volume.served_by.iter().find(|it| it.node == node) {
            let server = super::volume::show::with_daemons(node, server);
            eprintln!(
                "warning: {} serves volume {}, and Baton will no longer protect that; move the storage before you retire the host",
                user_text::escape::line(&server),
                volume.name
            );
        }
    }
    Ok(())
}

pub(super) async fn list(connection: &mut Connection) -> Result<Vec<NodeView>, CliError> {
    Ok(connection
        .api
        .node_list(NodeListRequest {})
        .await?
        .into_inner()
        .nodes)
}

pub(super) fn named<'n>(nodes: &'n [NodeView], name: &str) -> Result<&'n NodeView, CliError> {
    nodes.iter().find(|node| node.name == name).ok_or_else(|| {
        let known: Vec<&str> = nodes.iter().map(|node| node.name.as_str()).collect();
        CliError::Refused {
            code: "E-NOTFOUND".into(),
            message: format!(
                "there is no node {name}; the nodes are: {}",
                known.join(", ")
            ),
        }
    })
}

fn row(node: &NodeView) -> Vec<String> {
    vec![
        node.name.clone(),
        node.state().to_string(),
        match node.role.as_str() {
            "witness" if node.leader => "witness, leader".into(),
            _ if node.leader => "leader".into(),
            role => role.into(),
        },
        node.vms.to_string(),
        format!("{}/{}", node.vcpus_committed, node.cpus),
        format!("{}/{} MiB", node.memory_committed_mib, node.memory_mib),
        format!("{}/{}", node.migrations_in, node.migrations_out),
        if matches!(node.state(), NodeState::Lost | NodeState::Isolated) {
            String::new()
        } else {
            format!("{:.0} %", node.cpu_load * 100.0)
        },
        if node.lease_slack_ms < 0 {
            String::new()
        } else {
            format!("{:.1} s", node.lease_slack_ms as f64 / 1e3)
        },
        node.version.clone(),
        node.address.clone(),
    ]
}

async fn show(c: &Context, name: &str) -> Result<ExitCode, CliError> {
    let mut connection = c.connect().await?;
    let nodes = list(&mut connection).await?;
    let node = named(&nodes, name)?;
    let drain = connection
        .api
        .node_drain_status(NodeDrainStatusRequest {
            node: name.to_owned(),
        })
        .await?
        .into_inner();
    if c.output == Format::Json {
        output::json(&serde_json::json!({ "node": node, "drain": drain }))?;
        return Ok(ExitCode::SUCCESS);
    }
    output::text(format!(
        "{}  {}{}\naddress      {}\nCPU          {} × {} ({}), demand of VMs {:.0} %\nmemory       {} of {} MiB committed\nVMs          {}\nmigrations   {} in, {} out\nversion      {}\nincarnation  {:x}",
        node.name,
        node.state(),
        if node.leader { ", leader" } else { "" },
        node.address,
        node.cpus,
        node.cpu_model,
        node.cpu_vendor,
        node.cpu_load * 100.0,
        node.memory_committed_mib,
        node.memory_mib,
        node.vms,
        node.migrations_in,
        node.migrations_out,
        node.version,
        node.incarnation,
    ))?;
    let qemu = if node.qemu.is_empty() {
        "none"
    } else {
        &node.qemu
    };
    output::text(format!("QEMU         {qemu}"))?;
    if node.memory_limit_mib > node.memory_mib {
        output::text(format!("overcommit   up to {} MiB", node.memory_limit_mib))?;
    }
    for pool in &node.huge_pages {
        output::text(format!(
            "huge pages   {} of {} MiB committed, in pages of {} MiB",
            pool.committed_mib, pool.total_mib, pool.page_mib
        ))?;
    }
    for link in node.links.iter().filter(|_| node.links.len() > 1) {
        let active = if link.active { ", in use" } else { "" };
        let (address, network, state) = (&link.address, &link.network, &link.state);
        output::text(format!(
            "link         {address} ({network}): {state}{active}"
        ))?;
    }
    for server in &node.storage {
        let volume = super::volume::show::with_daemons(&server.volume, server);
        output::text(format!("serves       {}", user_text::escape::line(&volume)))?;
    }
    if !node.labels.is_empty() {
        output::text(format!("labels       {}", labels_text(&node.labels)))?;
    }
    if !node.note.is_empty() {
        output::text(format!("note         {}", node.note))?;
    }
    if drain.state() != DrainState::NotDraining {
        output::text(drain_text::drain_line(&drain))?;
        let storage = drain.storage.unwrap_or_default();
        if !storage.recovery.is_empty() {
            output::text(format!("recovery     {}", storage.recovery))?;
        }
        for warning in storage.warnings {
            output::text(format!("! {warning}"))?;
        }
    }
    Ok(ExitCode::SUCCESS)
}
