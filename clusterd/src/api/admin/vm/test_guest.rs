//! Keeps the self-checking test guest, which overwrites its disks, away from disks with contents.

use cluster_model::{ClusterState, DiskSource, DiskSpec, Volume};
use proto::admin::VmSpec;
use proto::admin::vm_spec::Boot;
use tonic::{Code, Status};

use crate::api::admin::error::status;

/// Whether the request names the test guest without allowing it to overwrite disks.
pub(in crate::api::admin) fn needs_blank_disks(spec: &VmSpec) -> bool {
    matches!(&spec.boot, Some(Boot::SelfCheck(guest)) if !guest.overwrite_disks)
}

/// Refuses existing files, copies of images and devices.
pub(in crate::api::admin) fn require_blank(
    state: &ClusterState,
    disks: &[DiskSpec],
) -> Result<(), Status> {
    for disk in disks {
        let contents = match &disk.source {
            _ if state
                .volume_named(&disk.volume)
                .is_some_and(Volume::is_device) =>
            {
                format!("the device {}", disk.volume)
            }
            DiskSource::Existing => format!("{}:{}", disk.volume, disk.path),
            DiskSource::Image(image) | DiskSource::Linked(image) | DiskSource::Copied(image) => {
                format!("the disk created from {image}")
            }
            DiskSource::Blank => continue,
        };
        return Err(status(
            Code::InvalidArgument,
            "E-SPEC",
            format!(
                "boot: the self-checking test guest would overwrite {contents}\n  try: --firmware bios or uefi, to boot from the disk (in a spec: boot.disk)\n       --self-check, to overwrite it (in a spec: boot.self-check.overwrite_disks)"
            ),
        ));
    }
    Ok(())
}
