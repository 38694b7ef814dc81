//! `clusterctl vm migrate` and `vm move-storage`: request a migration, print its preflight checks, and follow it.
//!
//! The cluster runs the migration, so it continues if this process exits.

use std::process::ExitCode;

use proto::admin::{HotGuest, Transport, VmMigrateRequest, VmState};

use super::{create, find};
use crate::client::{CliError, Connection};
use crate::commands::migration;
use crate::commands::remote::moves::{self, RemoteMoveArgs};
use crate::output::{self, Format};
use crate::{Context, operations};

/// `vm move-storage`.
#[derive(Debug, clap::Args)]
pub struct MoveStorageArgs {
    /// The VM's name.
    name: String,
    /// The destination volume, from `volume list`.
    #[arg(long, value_name = "VOLUME")]
    to_volume: String,
    /// Maximum rate, such as 100MiB/s or 1Gbit/s. 0 sets no limit for this move.
    #[arg(long, default_value = "0", value_parser = user_text::quantity::bytes_s)]
    bandwidth: u64,
    /// Only check whether the disks can be moved, and list every obstacle.
    #[arg(long)]
    dry_run: bool,
}

/// `migrate`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  clusterctl migrate web
  clusterctl migrate web --to n3 --dry-run
  clusterctl migrate web --to n3 --with-storage --bandwidth 100MiB")]
pub struct MigrateArgs {
    /// The VM's name.
    name: String,
    /// The destination node. Default: the most suitable node.
    #[arg(
        long,
        value_name = "NODE",
        default_value = "",
        hide_default_value = true
    )]
    to: String,
    /// Number of TCP connections. 0 uses the cluster setting.
    #[arg(long, default_value_t = 0)]
    channels: u32,
    /// Maximum rate, such as 100MiB/s or 1Gbit/s. With 0, only the node's limit applies.
    #[arg(long, default_value = "0", value_parser = user_text::quantity::bytes_s)]
    bandwidth: u64,
    /// Maximum downtime in milliseconds. 0 uses the VM's setting, then the cluster's.
    #[arg(long, default_value_t = 0, value_parser = crate::span::millis_u32)]
    downtime_max_ms: u32,
    /// Convergence policy for a guest that writes memory faster than it can be copied: slow, leave,
    /// stop or post-copy. Default: the VM's setting, then the cluster's.
    ///
    /// `slow` throttles the guest. `leave` abandons the migration. `stop` pauses the guest for up
    /// to a minute. `post-copy` switches over immediately and fetches the remaining memory on
    /// demand; until that completes, a failure of either node loses the running VM.
    #[arg(long = "convergence", value_name = "POLICY", value_parser = create::hot_guest)]
    hot_guest: Option<HotGuest>,
    /// Memory transport: tcp, compression, multichannel or rdma. Default: the VM's setting, then
    /// the source node's, then the cluster's.
    ///
    /// `tcp` uses one uncompressed connection. `compression` compresses memory when that is faster.
    /// `multichannel` does the same over more connections, to all addresses of the destination.
    /// `rdma` uses as many connections, over RDMA if both hosts support it.
    #[arg(long, value_name = "TRANSPORT", value_parser = create::transport)]
    transport: Option<Transport>,
    /// Also migrate disks that the destination cannot access to its most similar volume, while the
    /// VM runs.
    #[arg(long)]
    with_storage: bool,
    /// Migrate all of the VM's disks to this volume.
    #[arg(long, value_name = "VOLUME", default_value = "")]
    to_volume: String,
    /// Move the VM to this paired cluster. It may be running or stopped. --to and --to-volume then
    /// name a node and a volume there.
    #[arg(long = "to-cluster", value_name = "REMOTE")]
    remote: Option<String>,
    /// The VM's name in the other cluster. Default: its current name.
    #[arg(long, value_name = "NAME", requires = "remote")]
    new_name: Option<String>,
    #[command(flatten)]
    mapping: RemoteMoveArgs,
    /// Only check whether the VM can be migrated, and list every obstacle. Another cluster reports its first one.
    #[arg(long, alias = "check")]
    dry_run: bool,
}

pub async fn migrate(c: &Context, args: MigrateArgs) -> Result<ExitCode, CliError> {
    let request = VmMigrateRequest {
        change: c.change(),
        name: args.name,
        to: args.to,
        channels: args.channels,
        bandwidth_max_bytes_s: args.bandwidth,
        downtime_max_ms: args.downtime_max_ms,
        hot_guest: args.hot_guest.unwrap_or_default().into(),
        transport: args.transport.unwrap_or_default().into(),
        with_storage: args.with_storage,
        to_volume: args.to_volume,
        dry_run: args.dry_run,
    };
    let Some(remote) = args.remote else {
        return begin_migration(c, request).await;
    };
    let request = proto::admin::VmMigrateRemoteRequest {
        migration: Some(request),
        remote,
        mapping: args.mapping.mapping(args.with_storage)?,
        new_name: args.new_name.unwrap_or_default(),
    };
    moves::migrate(c, request).await
}

pub(super) async fn move_storage(c: &Context, args: MoveStorageArgs) -> Result<ExitCode, CliError> {
    let mut connection = c.connect().await?;
    let vm = find(&mut connection, &args.name).await?;
    if vm.state() == VmState::Stopped || vm.node.is_empty() {
        return move_stopped(c, &mut connection, args).await;
    }
    let request = VmMigrateRequest {
        change: c.change(),
        name: args.name,
        to: vm.node,
        bandwidth_max_bytes_s: args.bandwidth,
        to_volume: args.to_volume,
        dry_run: args.dry_run,
        ..VmMigrateRequest::default()
    };
    begin_migration(c, request).await
}

async fn move_stopped(
    c: &Context,
    connection: &mut Connection,
    args: MoveStorageArgs,
) -> Result<ExitCode, CliError> {
    let MoveStorageArgs {
        name,
        to_volume,
        bandwidth,
        dry_run,
    } = args;
    if bandwidth != 0 {
        return Err(CliError::Local(format!(
            "{name} is stopped, and --bandwidth applies only to a running VM"
        )));
    }
    let request = proto::admin::VmMoveDisksRequest {
        change: c.change(),
        vm: name.clone(),
        volume: to_volume.clone(),
        dry_run,
    };
    let started = connection
        .operations
        .vm_move_disks(request)
        .await?
        .into_inner();
    if dry_run {
        return c.print(
            &started,
            format!("✔ the disks of {name} can move to {to_volume}"),
        );
    }
    operations::conclude(c, connection, started).await
}

async fn begin_migration(c: &Context, request: VmMigrateRequest) -> Result<ExitCode, CliError> {
    let mut connection = c.connect().await?;
    let dry_run = request.dry_run;
    let reply = connection.api.vm_migrate(request).await?.into_inner();
    if c.output == Format::Table {
        let passed = reply.checks.iter().filter(|check| check.passed).count();
        eprintln!("Checks    {passed} of {} passed", reply.checks.len());
        for check in &reply.checks {
            if !check.passed {
                eprintln!("  ✘ {}: {}", check.name, check.detail);
            } else if dry_run {
                eprintln!("  ✔ {}", check.name);
            }
        }
        eprintln!(
            "Predicted duration {} · downtime target {} ms",
            output::millis(reply.predicted_ms),
            reply.predicted_blackout_ms
        );
    }
    for warning in &reply.warnings {
        match c.output {
            Format::Table => eprintln!("warning: {warning}"),
            // A dry run prints the whole reply.
            Format::Json if dry_run => {}
            Format::Json => eprintln!("{}", serde_json::json!({ "warning": warning })),
        }
    }
    if dry_run {
        if c.output == Format::Json {
            output::json(&reply)?;
        }
        let good = reply.checks.iter().all(|check| check.passed);
        return Ok(if good {
            ExitCode::SUCCESS
        } else {
            ExitCode::FAILURE
        });
    }
    migration::follow_new(c, &mut connection, reply.migration).await
}
