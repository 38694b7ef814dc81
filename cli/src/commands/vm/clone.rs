//! `clusterctl vm clone`: creates a copy of a VM.

use std::process::ExitCode;

use proto::admin::{OperationView, VmCloneRequest, VmCreateRequest, VmState, VmView};

use super::outcome::await_and_print;
use super::{create, find};
use crate::client::{CliError, Connection};
use crate::{Context, operations};

/// `vm clone`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  clusterctl vm clone web-1 web-2
  clusterctl vm clone web-1 web-2 --volume vol-b --no-start
  clusterctl vm clone web-1 web-2 --address 10.0.0.7/24 --gateway 10.0.0.1 --tag staging")]
pub struct CloneArgs {
    /// The VM to copy. It may be running.
    vm: String,
    /// The name of the copy.
    name: String,
    /// The volume for all disks. Default: each disk's own.
    #[arg(long, value_name = "VOLUME")]
    volume: Option<String>,
    /// Do not start the copy.
    #[arg(long)]
    no_start: bool,
    /// Give the copy this tag, instead of the original's tags. Can be repeated.
    #[arg(long, value_delimiter = ',')]
    tag: Vec<String>,
    /// Give the copy no tags.
    #[arg(long, conflicts_with = "tag")]
    no_tags: bool,
    /// Keep the copy's NICs connected, and keep all tags. Default: a copy without cloud-init data is disconnected, and has
    /// only the tags of teams.
    #[arg(long)]
    connect: bool,
    #[command(flatten)]
    cloud_init: super::cloud_init::CloudInitArgs,
}

/// Clones the VM, and waits until the copy is running.
pub async fn run(c: &Context, args: CloneArgs) -> Result<ExitCode, CliError> {
    super::checks::require_name(&args.name, "give one for the clone")?;
    let mut connection = c.connect().await?;
    let original = find(&mut connection, &args.vm).await?;
    let cloud_init = args.cloud_init.for_clone()?;
    if original.disks.is_empty() {
        return clone_definition(c, connection, original, args, cloud_init).await;
    }
    let request = VmCloneRequest {
        change: c.change(),
        vm: args.vm,
        name: args.name,
        volume: args.volume.unwrap_or_default(),
        start: !args.no_start,
        cloud_init,
        tags: args.tag,
        no_tags: args.no_tags,
        connect: args.connect,
    };
    let started = connection.operations.vm_clone(request).await?.into_inner();
    operations::print_warnings(&started);
    await_creation(c, &mut connection, started, !args.no_start).await
}

/// Waits for an operation that creates a VM, and prints the VM.
pub(super) async fn await_creation(
    c: &Context,
    connection: &mut Connection,
    started: OperationView,
    start: bool,
) -> Result<ExitCode, CliError> {
    if c.no_wait && started.transfer.is_none() && operations::is_open(&started) {
        return c.print(&started, operations::started(&started));
    }
    let ended = operations::wait(connection, started, operations::timeout(c)).await?;
    show_created(c, connection, &ended.vm, start).await
}

pub(super) async fn show_created(
    c: &Context,
    connection: &mut Connection,
    name: &str,
    start: bool,
) -> Result<ExitCode, CliError> {
    if start {
        return await_and_print(c, connection, name, VmState::Running).await;
    }
    let words = format!("✔ created {name}; to start it: clusterctl vm start {name}");
    let vm = find(connection, name).await?;
    c.print(&super::disks::await_files(c, connection, vm).await?, words)
}

/// Clones a VM without disks, which needs no operation.
async fn clone_definition(
    c: &Context,
    mut connection: Connection,
    original: VmView,
    args: CloneArgs,
    cloud_init: Option<proto::admin::CloudInit>,
) -> Result<ExitCode, CliError> {
    let mut spec = original.spec.unwrap_or_default();
    create::reset_identity(&mut spec);
    if args.no_tags || !args.tag.is_empty() {
        spec.tags = args.tag;
    }
    if let Some(cloud_init) = cloud_init {
        proto::cloud_init::replace_in_copy(&mut spec, cloud_init).map_err(CliError::local)?;
    }
    super::devices::keep_revision(&mut spec);
    let request = VmCreateRequest {
        change: c.change(),
        name: args.name.clone(),
        spec: Some(spec),
        start: !args.no_start,
    };
    connection.api.vm_create(request).await?;
    show_created(c, &mut connection, &args.name, !args.no_start).await
}
