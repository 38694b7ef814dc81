//! Builds the views of volumes and their files.

use cluster_model::remote::Share;
use cluster_model::{ClusterState, Leftover, Volume};
use proto::admin::{FileState, RedirectedNode, VolumeFile, VolumeState, VolumeView};
use proto::broker::ListedDisk;

/// A volume; what only a probe knows is added by the caller.
pub fn volume(state: &ClusterState, volume: &Volume) -> VolumeView {
    let leases = state
        .vms
        .records()
        .filter(|vm| vm.ownership.owner.is_some())
        .flat_map(|vm| &vm.disks)
        .filter(|disk| disk.volume == volume.id)
        .count();
    let others = match state.remotes.shares.get(&volume.id) {
        Some(Share::Lent(borrowers)) => borrowers.iter().collect(),
        Some(Share::Borrowed(owner)) => vec![&owner.cluster],
        None => Vec::new(),
    };
    VolumeView {
        shared_with: others
            .into_iter()
            .map(|it| state.remotes.label(it))
            .collect(),
        borrowed: state.is_borrowed(volume.id),
        id: volume.id.0,
        name: volume.name.to_string(),
        url: volume.url.clone(),
        fence_class: state.fence_of(volume).as_str().into(),
        settle_ms: state
            .settle_ms_after_loss(volume)
            .max(volume.late_write_ms(&state.settings)),
        state: VolumeState::Unknown.into(),
        size_bytes: volume.size_bytes,
        free_bytes: 0,
        trash_bytes: (state.trash_on(volume.id))
            .map(|(file, _)| file.size_bytes)
            .sum(),
        leases: u32::try_from(leases).unwrap_or(u32::MAX),
        nodes: volume
            .nodes
            .iter()
            .map(|&node| state.node_label(node))
            .collect(),
        report: String::new(),
        served_by: super::servers::of_volume(state, &Default::default(), volume.id),
        key_limits: Vec::new(),
        ceph: None,
        uuid: volume.uuid.clone(),
        tls: volume.tls_ca.is_some(),
        redirected: volume
            .redirected
            .iter()
            .map(|(&node, way)| RedirectedNode {
                node: state.node_label(node),
                through: state.node_label(way.through),
                since_ms: way.since_ms,
            })
            .collect(),
    }
}

/// Describes a disk file and its user according to the log.
pub fn volume_file(state: &ClusterState, volume: &Volume, disk: &ListedDisk) -> VolumeFile {
    let left = state.leftovers.get(&Leftover::key(volume.id, &disk.path));
    let left = left.or_else(|| state.leftover_with_map(volume.id, &disk.path));
    let user = state.disk_user(volume.id, &disk.path);
    let image = state.image_at(volume.id, &disk.path);
    let operation = state.operation_at(volume.id, &disk.path);
    let (known, vm) = match (user, left) {
        (Some(vm), _) => (FileState::Disk, vm.name.to_string()),
        _ if image.is_some() => (
            FileState::Image,
            image.map_or_else(String::new, ToString::to_string),
        ),
        _ if operation.is_some() => (
            FileState::Temporary,
            operation.map_or_else(String::new, |id| id.to_string()),
        ),
        (None, Some(left)) if left.trash.is_some() => (FileState::Trashed, left.of.clone()),
        (None, Some(left)) if left.keep => (FileState::Kept, left.of.clone()),
        (None, Some(left)) => (FileState::Deleting, left.of.clone()),
        (None, None) => (FileState::Unknown, String::new()),
    };
    VolumeFile {
        path: disk.path.clone(),
        size_bytes: disk.size_bytes,
        token: disk.token,
        state: known.into(),
        vm,
    }
}
