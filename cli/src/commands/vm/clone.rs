//! `clusterctl vm clone`: creates a copy of a VM.

use std::process::ExitCode;

use proto::admin::{ImageView, OperationView, VmCloneRequest, VmState, VmView};

use super::disk_uploads::create_around;
use super::outcome::await_and_print;
use super::{create, find};
use crate::client::{CliError, Connection};
use crate::compat::clone::copy_disks;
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
    let has_disks = !find(&mut connection, &args.vm).await?.disks.is_empty();
    let cloud_init = args.cloud_init.for_clone()?;
    if has_disks && (cloud_init.is_some() || args.no_tags || !args.tag.is_empty()) {
        let option = "a clone with other tags or cloud-init data";
        super::snapshot::require_templates(&mut connection, option).await?;
    }
    if !has_disks || !operations::are_available(&mut connection).await? {
        return clone_in_steps(c, connection, args, cloud_init).await;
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

/// Clones a VM without disks, or on a cluster below format level 3.
async fn clone_in_steps(
    c: &Context,
    mut connection: Connection,
    args: CloneArgs,
    cloud_init: Option<proto::admin::CloudInit>,
) -> Result<ExitCode, CliError> {
    let vm = find(&mut connection, &args.vm).await?;
    let mut spec = vm.spec.clone().unwrap_or_default();
    create::reset_identity(&mut spec);
    if args.no_tags || !args.tag.is_empty() {
        spec.tags.clone_from(&args.tag);
    }
    if let Some(cloud_init) = cloud_init {
        proto::cloud_init::replace_in_copy(&mut spec, cloud_init).map_err(CliError::local)?;
    }
    if find(&mut connection, &args.name).await.is_ok() {
        return Err(CliError::Local(format!(
            "a VM named {} already exists",
            args.name
        )));
    }
    let has_cloud_init =
        super::devices::qemu_config(&mut spec).is_ok_and(|pc| pc.cloud_init.is_some());
    if !(vm.disks.is_empty() || has_cloud_init || args.connect || args.no_start) {
        require_no_nics(&vm)?;
    }
    let disks = if vm.disks.is_empty() {
        Vec::new()
    } else {
        copy_disks(c, &mut connection, &vm, &args.name, args.volume.as_deref()).await?
    };
    attach_disks(&mut spec, &disks);
    super::devices::keep_revision(&mut spec);
    create_with_disks(
        c,
        &mut connection,
        (&args.name, spec, !args.no_start),
        &disks,
    )
    .await
}

/// Refuses to start a copy beside its original on a cluster below format level 3, which cannot disconnect a NIC.
pub(super) fn require_no_nics(original: &VmView) -> Result<(), CliError> {
    if original.spec.as_ref().is_none_or(|it| it.nics.is_empty()) {
        return Ok(());
    }
    Err(CliError::Local(format!(
        "cannot disconnect a copy of {} before the cluster's upgrade is finalized; add --no-start, or --connect",
        original.name
    )))
}

/// Points the specification's disks at the uploaded files.
pub(crate) fn attach_disks(spec: &mut proto::admin::VmSpec, disks: &[ImageView]) {
    // These are copies of the test guest's own disks.
    if let Some(proto::admin::vm_spec::Boot::SelfCheck(guest)) = &mut spec.boot {
        guest.overwrite_disks |= !disks.is_empty();
    }
    for (disk, brought) in spec.disks.iter_mut().zip(disks) {
        disk.volume.clone_from(&brought.volume);
        disk.path.clone_from(&brought.path);
        disk.size_bytes = brought.size_bytes;
        disk.image.clear();
        disk.existing = true;
    }
}

/// Like [`create_around`], and prints the VM.
pub(crate) async fn create_with_disks(
    c: &Context,
    connection: &mut Connection,
    (name, spec, start): (&str, proto::admin::VmSpec, bool),
    disks: &[ImageView],
) -> Result<ExitCode, CliError> {
    create_around(c, connection, (name, spec, start), disks).await?;
    show_created(c, connection, name, start).await
}
