//! `clusterctl replica`: keeps stopped copies of VMs in a paired cluster, and recovers from them.

mod recovery;
mod text;
mod verify;

use std::process::ExitCode;

use clap::{Args, Subcommand};
use proto::admin::{
    ReplicaCreateRequest, ReplicaDeleteRequest, ReplicaListRequest, ReplicaPlan, ReplicaRetention,
    ReplicaSelection, ReplicaSending, ReplicaSetRequest, ReplicaView,
};

use super::remote::moves::MappingArgs;
use super::vm::device_options::bytes_s;
use crate::client::{CliError, Connection};
use crate::value_error::ValueError;
use crate::{Context, output};

/// Subcommands of `replica`.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Start to replicate VMs to a paired cluster.
    #[command(after_help = "\
Examples:
  clusterctl replica create db --to-cluster site-b
  clusterctl replica create --tag prod --to-cluster site-b --every 30s --map-network lan=lan-b --dry-run")]
    Create(CreateArgs),
    /// List the replicated VMs, with the age of each one's newest recovery point.
    List,
    /// Show a replicated VM's settings, and its recovery points in this cluster.
    Show {
        /// The VM's name.
        vm: String,
    },
    /// Change this cluster's settings of replicated VMs. Omitted options keep their values.
    #[command(after_help = "\
Examples:
  clusterctl replica set db --every 1m --quiesce
  clusterctl replica set --tag prod --keep 14 --keep-every 1d --space 500G")]
    Set {
        #[command(flatten)]
        selection: Selection,
        #[command(flatten)]
        sending: Sending,
        #[command(flatten)]
        retention: Retention,
        /// Allow a lower --keep that permanently deletes recovery points.
        #[arg(long)]
        prune: bool,
        /// Show the plan, and change nothing.
        #[arg(long)]
        dry_run: bool,
    },
    /// Compare all disks with the other cluster's now, and repair any difference in a new point.
    ///
    /// Skips the blocks written since the newest point. Works in either cluster. Exits with status 1 if there was a difference.
    Verify(Selection),
    /// Start a disposable clone of a recovery point, with its NICs disconnected. Replication continues.
    Test(recovery::TestArgs),
    /// Shut VMs down, send their last changes, start them in the other cluster, and reverse the direction.
    Switch(recovery::SwitchArgs),
    /// Start replicas here because the other cluster is gone. Writes after the recovery point are missing.
    Failover(recovery::FailoverArgs),
    /// End the replication in this cluster. The VM stays, with its points as snapshots; a replica's NICs are disconnected.
    Delete {
        #[command(flatten)]
        selection: Selection,
        /// Show the plan, and change nothing.
        #[arg(long)]
        dry_run: bool,
    },
}

#[derive(Debug, Args)]
#[group(required = true, multiple = true)]
pub(crate) struct Selection {
    /// The VMs' names.
    #[arg(value_name = "VM")]
    vms: Vec<String>,
    /// Select the VMs that have one of these tags.
    #[arg(long, value_delimiter = ',')]
    tag: Vec<String>,
}

#[derive(Debug, Args)]
pub(crate) struct CreateArgs {
    #[command(flatten)]
    selection: Selection,
    /// The cluster that keeps the replicas; see `remote list`.
    #[arg(long = "to-cluster", value_name = "CLUSTER")]
    remote: String,
    /// The other cluster's volume for the disks without a mapping.
    #[arg(long, value_name = "VOLUME")]
    to_volume: Option<String>,
    #[command(flatten)]
    mapping: MappingArgs,
    /// The VM's name in the other cluster.
    #[arg(long, value_name = "NAME")]
    new_name: Option<String>,
    #[command(flatten)]
    sending: Sending,
    /// Show the plan, and change nothing.
    #[arg(long)]
    dry_run: bool,
}

/// The primary's settings.
#[derive(Debug, Args)]
pub(crate) struct Sending {
    /// The interval between recovery points, from 30s to 1d. A new replica has 5m.
    #[arg(long, value_name = "DURATION", value_parser = seconds)]
    every: Option<u32>,
    /// Have the guest agent freeze the file systems for each point.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    quiesce: Option<bool>,
    /// Send each VM's compressed data at up to this rate, such as 10MiB/s, or `off`.
    #[arg(long, value_name = "RATE", value_parser = bytes_s)]
    bandwidth: Option<u64>,
    /// Compare all disks with the replica within this time, from 30s to 90d. A new replica has 7d.
    #[arg(long, value_name = "DURATION", value_parser = seconds)]
    verify_every: Option<u32>,
    /// Let the other cluster stop the VM here after its failover. A new replica allows that.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    allow_stop: Option<bool>,
}

/// The receiver's settings.
#[derive(Debug, Args)]
pub(crate) struct Retention {
    /// Keep this many older points here, up to 31. A new replica keeps 24.
    #[arg(long, value_name = "COUNT")]
    keep: Option<u32>,
    /// The time between those points. A new replica has 1h.
    #[arg(long, value_name = "DURATION", value_parser = seconds)]
    keep_every: Option<u32>,
    /// Refuse new data while a VM's points take more than this, such as 500G, or `off`.
    #[arg(long, value_name = "SIZE", value_parser = space_bytes)]
    space: Option<u64>,
}

fn seconds(text: &str) -> Result<u32, ValueError> {
    u32::try_from(crate::span::lifetime_s(text)?).map_err(|_| ValueError::TooLong(text.into()))
}

fn space_bytes(text: &str) -> Result<u64, String> {
    match text.trim().to_ascii_lowercase().as_str() {
        "off" | "none" | "0" => Ok(0),
        _ => super::vm::parse_bytes(text),
    }
}

impl Selection {
    fn request(&self) -> Option<ReplicaSelection> {
        Some(ReplicaSelection {
            vms: self.vms.clone(),
            tags: self.tag.clone(),
        })
    }
}

impl Sending {
    fn request(&self) -> Option<ReplicaSending> {
        Some(ReplicaSending {
            every_s: self.every,
            quiesce: self.quiesce,
            bandwidth_max_bytes_s: self.bandwidth,
            allow_stop: self.allow_stop,
            verify_every_s: self.verify_every,
        })
    }
}

async fn list(connection: &mut Connection, vm: &str) -> Result<Vec<ReplicaView>, CliError> {
    let request = ReplicaListRequest { vm: vm.to_owned() };
    Ok(connection
        .replicas
        .replica_list(request)
        .await?
        .into_inner()
        .replicas)
}

/// Prints the plan of a dry run, which fails if a VM has a problem.
fn print_plan(c: &Context, plan: &ReplicaPlan, words: String) -> Result<ExitCode, CliError> {
    c.show(plan, words)?;
    Ok(if plan.vms.iter().all(|it| it.problem.is_empty()) {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}

/// Shows a plan and asks whether to carry it out. One with a problem is left to the server, which refuses it.
fn confirm(c: &Context, plan: &ReplicaPlan, words: &str, question: &str) -> Result<bool, CliError> {
    if plan.vms.iter().any(|it| !it.problem.is_empty()) {
        return Ok(true);
    }
    if c.output == output::Format::Table {
        eprintln!("{words}");
    }
    output::confirm(c.yes, question)
}

pub(crate) async fn run(c: &Context, command: Command) -> Result<ExitCode, CliError> {
    let mut connection = c.connect().await?;
    match command {
        Command::Create(args) => create(c, &mut connection, args).await,
        Command::List => {
            let replicas = list(&mut connection, "").await?;
            c.print(&replicas, text::list(&replicas))
        }
        Command::Show { vm } => match list(&mut connection, &vm).await?.pop() {
            Some(replica) => c.print(&replica, text::show(&replica)),
            None => Err(CliError::Local(format!(
                "{vm} has no replica; to create one: clusterctl replica create {vm} --to-cluster CLUSTER"
            ))),
        },
        Command::Set {
            selection,
            sending,
            retention,
            prune,
            dry_run,
        } => {
            let request = ReplicaSetRequest {
                change: c.change(),
                selection: selection.request(),
                sending: sending.request(),
                prune,
                dry_run,
                retention: Some(ReplicaRetention {
                    keep: retention.keep,
                    keep_every_s: retention.keep_every,
                    space_bytes: retention.space,
                }),
            };
            let plan = connection.replicas.replica_set(request).await?.into_inner();
            if dry_run {
                let words = text::plan(&plan, |it| {
                    format!("the replication of {} can be changed", it.vm)
                });
                return print_plan(c, &plan, words);
            }
            c.print(
                &plan,
                text::plan(&plan, |it| {
                    format!("✔ changed the replication of {}", it.vm)
                }),
            )
        }
        Command::Verify(selection) => verify::run(c, &mut connection, &selection).await,
        Command::Test(args) => recovery::test(c, &mut connection, args).await,
        Command::Switch(args) => recovery::switch(c, &mut connection, args).await,
        Command::Failover(args) => recovery::fail_over(c, &mut connection, args).await,
        Command::Delete { selection, dry_run } => {
            delete(c, &mut connection, &selection, dry_run).await
        }
    }
}

async fn create(
    c: &Context,
    connection: &mut Connection,
    args: CreateArgs,
) -> Result<ExitCode, CliError> {
    let request = ReplicaCreateRequest {
        change: c.change(),
        selection: args.selection.request(),
        remote: args.remote,
        mapping: args.mapping.mapping(true)?,
        to_volume: args.to_volume.unwrap_or_default(),
        new_name: args.new_name.unwrap_or_default(),
        sending: args.sending.request(),
        dry_run: args.dry_run,
    };
    let plan = connection
        .replicas
        .replica_create(request)
        .await?
        .into_inner();
    if args.dry_run {
        let words = text::plan(&plan, |it| {
            format!("{} can be replicated to {}", it.vm, it.remote)
        });
        return print_plan(c, &plan, words);
    }
    let words = text::plan(&plan, |it| {
        format!("✔ replicating {} to {}", it.vm, it.remote)
    });
    c.print(
        &plan,
        format!("{words}\nThe first copy runs in the background; see: clusterctl replica list"),
    )
}

async fn delete(
    c: &Context,
    connection: &mut Connection,
    selection: &Selection,
    dry_run: bool,
) -> Result<ExitCode, CliError> {
    let request = |dry_run| ReplicaDeleteRequest {
        change: c.change(),
        selection: selection.request(),
        dry_run,
    };
    let plan = connection
        .replicas
        .replica_delete(request(true))
        .await?
        .into_inner();
    let words = text::plan(&plan, |it| match (it.role.as_str(), it.outcome.as_str()) {
        ("replica", "kept") => format!(
            "{} will stay as a stopped VM, with its points as snapshots; its NICs are disconnected, because {} may run the primary",
            it.vm, it.remote
        ),
        ("replica", _) => format!("the replica {} will be deleted", it.vm),
        _ => format!(
            "{} will no longer be replicated; any copy in {} stays, and is locked until you run this command there",
            it.vm, it.remote
        ),
    });
    if dry_run {
        return print_plan(c, &plan, words);
    }
    if !confirm(c, &plan, &words, "End the replication?")? {
        return Ok(ExitCode::FAILURE);
    }
    let plan = connection
        .replicas
        .replica_delete(request(false))
        .await?
        .into_inner();
    c.print(
        &plan,
        text::plan(&plan, |it| {
            let vm = &it.vm;
            match (it.role.as_str(), it.outcome.as_str()) {
                ("replica", "kept") => format!(
                    "✔ ended the replication of {vm} here, and kept the copy; if you do not need it: clusterctl vm delete {vm}"
                ),
                _ => format!("✔ ended the replication of {vm} here"),
            }
        }),
    )
}
