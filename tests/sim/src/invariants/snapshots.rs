//! The broker writes only under its node's lease, and a monitor is given only snapshot files that are claimed for it.

use cluster_model::{Liveness, SnapshotId, Vm, VmId};

use crate::world::{World, node_id};

/// Checks a write of a revert or a merge that is about to leave the host.
pub fn broker_writes(world: &mut World, node: usize, vm: VmId) {
    let known = world.truth.state.nodes.get(&node_id(node));
    if known.is_some_and(|known| known.liveness == Liveness::Lost) {
        let what = format!(
            "the broker of n{}, which is lost, writes a file of {vm}",
            node + 1
        );
        world.violate("the broker writes only under a lease", what);
    }
}

/// Checks the snapshots that a monitor is about to be given.
pub fn snapshots_given(world: &mut World, vm: &Vm, kept: &[SnapshotId]) {
    let token = vm.ownership.token;
    let written = kept.iter().filter_map(|id| vm.snapshot(*id));
    let files = written
        .chain(vm.retired_after(kept))
        .flat_map(|it| &it.files);
    // The flow may have been decided long ago, and the file deleted since.
    let mut files = files
        .map(|file| world.file(file))
        .filter(|file| file.made != 0);
    let unclaimed = files.find(|file| !world.truth.claimed.contains(&(*file, token)));
    drop(files);
    if let Some(file) = unclaimed {
        let what = format!(
            "{} is to open {file:?}, which was never claimed for {token}",
            vm.name
        );
        world.violate("snapshot files are claimed", what);
    }
}
