//! Restores a local backup on a cluster below format level 3.

use std::process::ExitCode;

use proto::admin::VmSpec;
use vm_backup::Manifest;

use crate::Context;
use crate::client::{CliError, Connection};
use crate::commands::vm::restore::RestoreArgs;
use crate::commands::vm::{clone, create, devices, find, require_name};
use crate::upload::{self, DiskSource};

/// Uploads the disks and then creates the VM.
pub(crate) async fn restore_in_steps(
    c: &Context,
    connection: &mut Connection,
    args: RestoreArgs,
    manifest: Manifest,
    disks: Vec<DiskSource>,
) -> Result<ExitCode, CliError> {
    let name = args.name.unwrap_or_else(|| manifest.vm.clone());
    require_name(&name, "give one with --name")?;
    let mut spec: VmSpec = serde_json::from_value(manifest.spec)?;
    if name != manifest.vm {
        create::reset_identity(&mut spec);
    }
    if find(connection, &name).await.is_ok() {
        return Err(CliError::Local(format!(
            "a VM named {name} exists; choose another name with --name"
        )));
    }
    let volumes = spec
        .disks
        .iter()
        .map(|it| args.volume.as_ref().unwrap_or(&it.volume).clone());
    let sources = disks.into_iter().zip(volumes).map(Ok);
    let disks = upload::sources(c, connection, &name, sources).await?;
    clone::attach_disks(&mut spec, &disks);
    devices::keep_revision(&mut spec);
    clone::create_with_disks(c, connection, (&name, spec, !args.no_start), &disks).await
}
