//! `clusterctl vm unlink`, and the notes about disks that still depend on an image.

use std::process::ExitCode;

use proto::admin::{ImageDisk, ImageDisks, VmSpec, VmUnlinkRequest, VmView};

use crate::client::{CliError, Connection};
use crate::{Context, operations};

/// Marks the disks that are created from an image as linked.
pub(super) fn link(spec: &mut VmSpec) -> Result<(), CliError> {
    if spec.disks.iter().all(|disk| disk.image.is_empty()) {
        return Err(CliError::Local(
            "--linked needs a disk from an image: add --image, or --disk VOLUME:SIZE:IMAGE".into(),
        ));
    }
    for disk in spec.disks.iter_mut().filter(|disk| !disk.image.is_empty()) {
        disk.linked = Some(true);
    }
    Ok(())
}

/// Makes a VM's disks independent, and waits for that.
pub(crate) async fn unlink(c: &Context, vm: String) -> Result<ExitCode, CliError> {
    let mut connection = c.connect().await?;
    let request = VmUnlinkRequest {
        change: c.change(),
        vm,
    };
    let started = connection.fills.vm_unlink(request).await?.into_inner();
    operations::conclude(c, &mut connection, started).await
}

fn sentence(vm: &VmView, all: &ImageDisks, disk: &ImageDisk) -> String {
    let (number, image) = (disk.disk, user_text::escape::line(&disk.image));
    match disk.state.as_str() {
        "linked" => format!("disk {number} is linked to {image}"),
        "copying" => format!("disk {number} gets a full copy of {image} before the VM can start"),
        _ if !all.operation.is_empty() => {
            let percent = (all.done_bytes * 100).checked_div(all.total_bytes);
            let (percent, operation) = (percent.unwrap_or(0), &all.operation);
            format!("disk {number} is being filled from {image}: {percent} % ({operation})")
        }
        _ if vm.node.is_empty() && vm.preparing.is_empty() => {
            format!("disk {number} is filled from {image} once the VM runs")
        }
        _ => format!("disk {number} is being filled from {image}"),
    }
}

/// Describes the disks whose state is `wanted`, one line each.
fn lines(vm: &VmView, wanted: impl Fn(&str) -> bool) -> Vec<String> {
    let Some(all) = &vm.image_disks else {
        return Vec::new();
    };
    let disks = all.disks.iter().filter(|disk| wanted(&disk.state));
    disks.map(|disk| sentence(vm, all, disk)).collect()
}

/// Describes every disk that depends on an image.
pub(super) fn describe(vm: &VmView) -> Vec<String> {
    lines(vm, |_| true)
}

/// Whether a disk still lacks blocks that a fill will copy.
pub(super) fn has_unfilled(vm: &VmView) -> bool {
    !lines(vm, |state| state == "filling").is_empty()
}

/// Explains a long wait for the disks.
pub(super) fn note_copies(vm: &VmView) {
    let fills = !vm.preparing.is_empty();
    for line in lines(vm, |state| {
        state == "copying" || (fills && state == "filling")
    }) {
        eprintln!("note: {line}");
    }
}

/// Like [`note_copies`], before a wait that reports any error itself.
pub(super) async fn announce_copies(connection: &mut Connection, name: &str) {
    if let Ok(vm) = super::find(connection, name).await {
        note_copies(&vm);
    }
}

/// Mentions the work that continues after the command.
pub(super) fn note_fills(vm: &VmView) {
    for line in lines(vm, |state| state == "filling") {
        eprintln!("note: {line}; see: clusterctl operation list");
    }
}
