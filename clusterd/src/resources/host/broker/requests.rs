//! Converts volumes and disks from the cluster state to the broker's request messages.

use cluster_model::{ClusterState, Disk, Vm, VmId};
use proto::broker as wire;

use super::error::BrokerError;
use crate::resources::host::relays::Relays;

/// Describes a volume for the broker and the monitors.
pub fn volume(
    state: &ClusterState,
    volume: &cluster_model::Volume,
    relays: &Relays,
) -> wire::Volume {
    let owner = state.volume_owner(volume.id);
    wire::Volume {
        url: volume.url.clone(),
        cluster_id: owner.cluster,
        broker_uid: owner.broker_uid,
        fence_class: volume.fence.as_str().to_owned(),
        tls_ca: volume.tls_ca.clone().unwrap_or_default(),
        relay: relays.to(volume.id),
    }
}

pub(super) fn file(
    state: &ClusterState,
    vm: VmId,
    disk: &Disk,
    relays: &Relays,
) -> Result<wire::File, BrokerError> {
    let known = state.volumes.get(&disk.volume);
    let known = known.ok_or_else(|| BrokerError::NoVolume {
        vm,
        volume: disk.volume.to_string(),
    })?;
    Ok(wire::File {
        volume: Some(volume(state, known, relays)),
        path: disk.path.clone(),
    })
}

/// The files that a VM writes: its disks in their order, then its snapshot files and block maps.
pub fn files(
    state: &ClusterState,
    vm: &Vm,
    relays: &Relays,
) -> Result<Vec<wire::File>, BrokerError> {
    let maps = vm.map_files();
    wire_files(state, vm.id, vm.written().chain(&maps), relays)
}

pub(super) fn wire_files<'d>(
    state: &ClusterState,
    vm: VmId,
    files: impl IntoIterator<Item = &'d Disk>,
    relays: &Relays,
) -> Result<Vec<wire::File>, BrokerError> {
    let files = files.into_iter();
    files.map(|disk| file(state, vm, disk, relays)).collect()
}
