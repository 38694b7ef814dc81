//! `clusterctl vm clone`: another machine, as one is now.

use std::process::ExitCode;

use proto::admin::{ImageView, SnapshotAction, VmBackupRequest, VmCreateRequest, VmState};

use super::{create, find, settle, snapshot};
use crate::Context;
use crate::client::{CliError, Connection};
use crate::output::{self, Format};
use crate::upload::{self, To};

/// `vm clone`.
#[derive(Debug, clap::Args)]
pub struct CloneArgs {
    /// The machine. It may run: its disks are copied as they are at one moment.
    vm: String,
    /// What the new one is to be called.
    name: String,
    /// The volume for its disks. Left out: where the others are.
    #[arg(long, value_name = "VOLUME")]
    volume: Option<String>,
    /// Only record it.
    #[arg(long)]
    no_start: bool,
}

/// Does it.
///
/// # Errors
/// What the node refused.
pub async fn run(c: &Context, args: CloneArgs) -> Result<ExitCode, CliError> {
    super::require_name(&args.name, "give one for the clone")?;
    let mut connection = c.connect().await?;
    let vm = find(&mut connection, &args.vm).await?;
    let mut spec = vm.spec.clone().unwrap_or_default();
    create::for_another(&mut spec);
    if find(&mut connection, &args.name).await.is_ok() {
        return Err(CliError::Local(format!(
            "there is a machine {} already",
            args.name
        )));
    }
    let mut disks = Vec::new();
    if !vm.disks.is_empty() {
        let moment = format!("backup-clone-{:08x}", rand::random::<u32>());
        let copying = async {
            snapshot::take_temporary(c, &mut connection, &vm.name, &moment).await?;
            for (number, disk) in vm.disks.iter().enumerate() {
                let volume = args.volume.as_ref().unwrap_or(&disk.volume);
                let to = To::disk(&args.name, number, volume);
                let from = VmBackupRequest {
                    name: vm.name.clone(),
                    snapshot: moment.clone(),
                    disk: number as u32,
                    ..VmBackupRequest::default()
                };
                let copy = upload::snapshot(c, &mut connection, &to, disk.size_bytes, from);
                disks.push(copy.await?);
            }
            Ok(())
        };
        let copied = tokio::select! {
            biased;
            copied = copying => copied,
            told = output::told_to_end() => {
                told.and(Err(CliError::Interrupted("the copy is given up".into())))
            }
        };
        let known = find(&mut connection, &vm.name).await.map(|vm| vm.snapshots);
        if known.is_ok_and(|known| known.iter().any(|known| known.name == moment)) {
            let action = SnapshotAction::Delete;
            snapshot::ask(c, &mut connection, &vm.name, action, &moment).await?;
        }
        if let Err(error) = copied {
            upload::give_up(c, &mut connection, &disks).await;
            return Err(error);
        }
    }
    take_disks(&mut spec, &disks);
    super::devices::keep_revision(&mut spec);
    make(
        c,
        &mut connection,
        (&args.name, spec, !args.no_start),
        &disks,
    )
    .await
}

/// Has a machine's disks be those that were brought in.
pub fn take_disks(spec: &mut proto::admin::VmSpec, disks: &[ImageView]) {
    // These are copies of the test guest's own disks.
    if let Some(proto::admin::vm_spec::Boot::SelfCheck(guest)) = &mut spec.boot {
        guest.overwrite_disks = true;
    }
    for (disk, brought) in spec.disks.iter_mut().zip(disks) {
        disk.volume.clone_from(&brought.volume);
        disk.path.clone_from(&brought.path);
        disk.size_bytes = brought.size_bytes;
        disk.image.clear();
        disk.existing = true;
    }
}

/// Makes a machine of disks that were brought in, which go if it cannot be.
///
/// # Errors
/// What the node refused.
pub async fn make(
    c: &Context,
    connection: &mut Connection,
    (name, spec, start): (&str, proto::admin::VmSpec, bool),
    disks: &[ImageView],
) -> Result<ExitCode, CliError> {
    if spec.nics.iter().any(|nic| nic.vlan.is_some()) {
        super::is_understood(connection).await?;
    }
    let request = VmCreateRequest {
        change: c.change(),
        name: name.to_owned(),
        spec: Some(spec),
        start,
    };
    let reply = match connection.api.vm_create(request).await {
        Ok(reply) => reply.into_inner(),
        Err(status) => {
            upload::give_up(c, connection, disks).await;
            return Err(status.into());
        }
    };
    if start {
        return settle(c, connection, name, VmState::Running).await;
    }
    match c.output {
        Format::Json => output::json(&reply.vm)?,
        Format::Table => output::text(format!(
            "✔ {name} is there, and off: clusterctl vm start {name}"
        ))?,
    }
    Ok(ExitCode::SUCCESS)
}
