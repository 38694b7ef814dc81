//! Restores a local backup on a cluster below format level 3.

use std::process::ExitCode;

use proto::admin::{VmRestoreRequest, VmSpec};
use vm_backup::Manifest;

use crate::Context;
use crate::client::{CliError, Connection};
use crate::commands::vm::checks::require_name;
use crate::commands::vm::{clone, create, devices, find};
use crate::upload::{self, DiskSource};

/// Uploads the disks and then creates the VM.
pub(crate) async fn restore_in_steps(
    c: &Context,
    connection: &mut Connection,
    request: VmRestoreRequest,
    manifest: Manifest,
    disks: Vec<DiskSource>,
) -> Result<ExitCode, CliError> {
    let or_original =
        |given: &str, original: &str| if given.is_empty() { original } else { given }.to_owned();
    let name = or_original(&request.name, &manifest.vm);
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
        .map(|it| or_original(&request.volume, &it.volume));
    let sources = disks.into_iter().zip(volumes).map(Ok);
    let disks = upload::sources(c, connection, &name, sources).await?;
    clone::attach_disks(&mut spec, &disks);
    devices::keep_revision(&mut spec);
    clone::create_with_disks(c, connection, (&name, spec, request.start), &disks).await
}
