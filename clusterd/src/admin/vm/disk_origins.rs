//! Refuses a specification that names another image for an existing disk, whose contents would not change.

use cluster_model::{ClusterState, Disk, DiskSpec, Vm};
use tonic::{Code, Status};

use crate::admin::error::status;

/// Returns the image that a disk was created from: empty for a blank disk, and `None` if that is not known.
pub(in crate::admin) fn of(disk: &Disk) -> Option<String> {
    disk.origin.clone().or_else(|| disk.image.clone())
}

pub(super) fn check(state: &ClusterState, vm: &Vm, written: &[DiskSpec]) -> Result<(), Status> {
    for known in &vm.wanted().disks {
        let volume = state.volume_label(known.volume);
        let is_same = |it: &&DiskSpec| it.volume.as_str() == volume && it.path == known.path;
        let image = written.iter().find(is_same).and_then(DiskSpec::image);
        let Some((image, origin)) = image
            .zip(of(known))
            .filter(|(new, old)| *new != old.as_str())
        else {
            continue;
        };
        let source = match origin.as_str() {
            "" => "blank".to_owned(),
            origin => format!("from the image {origin}"),
        };
        let message = format!(
            "disk {} was created {source} and cannot be refilled from {image}; omit the image to keep its data, or detach the disk and add a new one",
            known.path
        );
        return Err(status(Code::InvalidArgument, "E-SPEC", message));
    }
    Ok(())
}
