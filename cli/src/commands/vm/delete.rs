//! `clusterctl vm delete`: deletes a VM, and keeps, trashes or purges its disks.

use std::process::ExitCode;

use proto::admin::{ReplicaListRequest, TrashedFile, VmDeleteRequest, VmState};

use super::{changes, find, stop};
use crate::Context;
use crate::client::CliError;
use crate::commands::volume::trash;
use crate::output::{self, Format};

pub(super) async fn run(
    c: &Context,
    name: &str,
    keep_disks: bool,
    purge: bool,
) -> Result<ExitCode, CliError> {
    let mut connection = c.connect().await?;
    // Leave a missing VM to the server: this may be a retry of the request that deleted it.
    let known = find(&mut connection, name).await.ok();
    // The server refuses a protected VM, so it must not be powered off for its deletion.
    let is_stopping = known.as_ref().is_some_and(|vm| {
        vm.state() == VmState::Stopping && !changes::desired_spec(vm).protected()
    });
    let has_snapshots = known
        .iter()
        .flat_map(|vm| &vm.snapshots)
        .any(|snapshot| !snapshot.changes_only);
    let disks = known.map(|vm| vm.disks).unwrap_or_default();
    // Only devices have absolute paths.
    let (devices, files): (Vec<_>, Vec<_>) =
        disks.iter().partition(|disk| disk.path.starts_with('/'));
    let what = match keep_disks || (files.is_empty() && !devices.is_empty()) {
        true if has_snapshots => " and its snapshots",
        true => "",
        false if has_snapshots => ", its disks and its snapshots",
        false => " and its disks",
    };
    // This fails for a missing VM too.
    let request = ReplicaListRequest {
        vm: name.to_owned(),
    };
    let listed = connection.replicas.replica_list(request).await;
    let replicas = listed.map(|it| it.into_inner().replicas);
    let primaries = replicas.iter().flatten().filter(|it| it.role == "primary");
    let stays: String = devices
        .iter()
        .map(|disk| format!("; {} ({}) keeps its content", disk.volume, disk.path))
        .chain(
            files
                .iter()
                .filter(|_| keep_disks)
                .map(|disk| format!("; {} on {} is kept", disk.path, disk.volume)),
        )
        .chain(primaries.map(|it| format!("; its replica in {} stays", it.remote)))
        .collect();
    let verb = if purge {
        "Permanently delete"
    } else {
        "Delete"
    };
    if !output::confirm(c.yes, &format!("{verb} {name}{what}{stays}?"))? {
        return Ok(ExitCode::FAILURE);
    }
    // A clean shutdown matters only to disks that outlive the VM.
    if is_stopping && !keep_disks && devices.is_empty() {
        stop::power_off(c, &mut connection, name).await?;
    }
    let request = VmDeleteRequest {
        change: c.change(),
        name: name.to_owned(),
        keep_disks,
        purge,
        if_defined: None,
    };
    let done = connection.api.vm_delete(request).await?.into_inner();
    match c.output {
        Format::Json => output::json(&done)?,
        Format::Table => {
            output::text(format!("✔ {name}{what} deleted{stays}"))?;
            if let Some(time) =
                trash::time_left(&mut connection, |file| file.deletion == done.log_index).await
            {
                let is_snapshot = |file: &TrashedFile| {
                    file.deletion == done.log_index && file.reason == "snapshot"
                };
                let files = match has_snapshots {
                    false => "disks",
                    true if keep_disks => "snapshots",
                    true if trash::time_left(&mut connection, is_snapshot)
                        .await
                        .is_some() =>
                    {
                        "disks and snapshots"
                    }
                    // A cluster below level 6 deletes them.
                    true => "disks, but not the snapshots,",
                };
                output::text(format!(
                    "  The {files} stay in the trash for {time}; to undo: clusterctl volume trash restore --vm {name}"
                ))?;
            }
        }
    }
    Ok(ExitCode::SUCCESS)
}
