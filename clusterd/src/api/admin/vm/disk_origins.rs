//! Reports the image that a disk was created from, and warns of a specification that names another.

use cluster_model::{ClusterState, Disk, DiskSpec, Vm};

/// Returns the image that a disk was created from: empty for a blank disk, and `None` if that is not known.
pub(in crate::api::admin) fn of(disk: &Disk) -> Option<String> {
    disk.origin.clone().or_else(|| disk.image.clone())
}

/// Returns a warning if a specification names another image for an existing disk. This is no error, because a
/// definition must still apply after its template was renamed or replaced.
pub(super) fn warning(state: &ClusterState, vm: &Vm, written: &[DiskSpec]) -> Option<String> {
    let known = vm.wanted().disks;
    let is_ignored = |disk: &DiskSpec| {
        let is_same = |it: &&Disk| {
            disk.volume.as_str() == state.volume_label(it.volume) && disk.path == it.path
        };
        let origin = known.iter().find(is_same).and_then(of);
        (disk.image().zip(origin)).is_some_and(|(image, origin)| image != origin.as_str())
    };
    // Warnings travel in a header, so positions replace paths, which may be long and not ASCII.
    let ignored = written.iter().enumerate().filter(|(_, it)| is_ignored(it));
    let ignored: Vec<String> = ignored.map(|(at, _)| format!("disks[{at}]")).collect();
    (!ignored.is_empty()).then(|| {
        format!(
            "{}: the image of {} is ignored, because an existing disk keeps its data; to use the image, detach the disk and add a new one",
            vm.name,
            ignored.join(", ")
        )
    })
}
