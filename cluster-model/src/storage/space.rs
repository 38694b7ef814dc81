//! Decides whether a copy fits on a volume, without pausing its guests or emptying its trash.

use super::trash;
use crate::feature_levels::SAFE_DEFAULTS;
use crate::ids::{MigrationId, Name, NodeId, VmId, VolumeId};
use crate::replicated::command::Command;
use crate::replicated::command::operations::OperationCommand;
use crate::replicated::command::replicas::ReplicaCommand;
use crate::replicated::state::operations::{ImageSource, SourceFiles, Task};
use crate::replicated::state::{
    ClusterState, Disk, DiskSource, DiskSpec, ImageChange, Liveness, Node, NodeRole, Snapshot, Vm,
};

/// More than a copy writes between two checks.
const GUEST_RESERVE_BYTES_MAX: u64 = 4 << 30;

/// The space for a replica's role, and for the first writes of its guest.
const TAKEOVER_BYTES: u64 = 1 << 20;

/// A copy that does not fit.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "not enough space on volume {volume}: {free_mib} MiB are free, but {needed_mib} MiB are needed, including {reserve_mib} MiB that stay free for its guests and its trash; enlarge the volume, or free space (see: clusterctl volume trash list {volume}){advice}"
)]
pub struct Shortage {
    volume: String,
    free_mib: u64,
    needed_mib: u64,
    reserve_mib: u64,
    /// Empty unless only the estimate of the data stands in the way.
    advice: String,
}

/// The data that a command copies into one file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Demand {
    pub volume: VolumeId,
    /// The files whose used space approximates the data. Without any, the data has `bytes_max`.
    pub sources: Vec<(VolumeId, String)>,
    pub bytes_max: u64,
}

/// Checks that a volume can take `data_bytes` more. `replaces` means that the copy will put disks into the trash.
pub fn check(
    state: &ClusterState,
    volume: VolumeId,
    (size_bytes, free_bytes): (u64, u64),
    data_bytes: u64,
    replaces: bool,
) -> Result<(), Shortage> {
    let has_trash = state.trash_on(volume).next().is_some()
        || (replaces && state.settings.trash_retention_s > 0);
    let trash_bytes = trash::reserve_bytes(size_bytes);
    let reserve_bytes =
        trash_bytes.min(GUEST_RESERVE_BYTES_MAX) + if has_trash { trash_bytes } else { 0 };
    // The source says nothing about the size of a compressed copy, which still ends when it reaches the reserve.
    let compresses = state.volumes.get(&volume).is_some_and(|it| it.compresses);
    let needed_bytes = reserve_bytes.saturating_add(if compresses { 0 } else { data_bytes });

    // Some servers report no size. Only a cluster below level 6 can have the setting.
    if needed_bytes <= free_bytes || size_bytes == 0 || state.settings.skip_space_check {
        return Ok(());
    }
    let volume = state.volume_label(volume);
    let advice = if reserve_bytes <= free_bytes && state.level >= SAFE_DEFAULTS {
        format!(
            "; if it compresses or deduplicates data, run in its cluster: clusterctl volume set {volume} --compresses"
        )
    } else {
        String::new()
    };
    Err(Shortage {
        volume,
        advice,
        free_mib: free_bytes >> 20,
        needed_mib: needed_bytes.div_ceil(1 << 20),
        reserve_mib: reserve_bytes.div_ceil(1 << 20),
    })
}

/// Chooses an online node that reaches a volume, preferably `me`. A witness may see other storage at the same path.
pub fn measuring_node(state: &ClusterState, volume: VolumeId, me: NodeId) -> Option<&Node> {
    let volume = state.volumes.get(&volume)?;
    let able = state.nodes.values().filter(|node| {
        node.liveness == Liveness::Up && node.role != NodeRole::Witness && volume.reaches(node.id)
    });
    able.min_by_key(|node| node.id != me)
}

/// Lists the copies that a command causes, except those from a backup, a client or another cluster.
pub fn demands(state: &ClusterState, command: &Command) -> Vec<Demand> {
    let demands = match command {
        Command::CreateVm { disks, .. } | Command::DefineVm { disks, .. } => {
            Some(of_new_disks(state, disks))
        }
        Command::QueueMigration {
            vm, to, options, ..
        } if options.storage.is_some() => {
            state
                .vms
                .get(vm)
                .zip(state.nodes.get(to))
                .map(|(vm, node)| {
                    let moved = state.along(vm, node, options.storage.as_ref(), MigrationId(0));
                    let pairs = vm.files().filter_map(|old| {
                        Some((old, moved.files().find(|new| new.id == old.id)?.volume))
                    });
                    pairs
                        .filter(|(old, to)| old.volume != *to)
                        .map(|(old, to)| of_file(state, old, to))
                        .collect()
                })
        }
        Command::Image {
            change: ImageChange::Begin { volume, .. },
            ..
        } => Some(vec![of_unknown_size(*volume)]),
        Command::Replica(command) => of_test(state, command),
        Command::Operation(command) => match &**command {
            OperationCommand::Start { task, .. } => of_task(state, task),
            _ => None,
        },
        _ => None,
    };
    demands.unwrap_or_default()
}

/// The space that a failover takes. Unlike a copy, it may use a volume's reserve.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FailoverDemands {
    /// The failover cannot finish without this.
    pub least: Vec<Demand>,
    /// The failover needs this if no two points have changed the same block.
    pub most: Vec<Demand>,
}

/// Estimates a failover to `point`. Its revert copies disks that have another size now, and preserves the blocks that it
/// overwrites in the others for the newest point.
pub fn failover_demands(state: &ClusterState, vm: &Vm, point: &Snapshot) -> FailoverDemands {
    let mut demands = FailoverDemands::default();
    let mut layers = vm.read_through(point.id).unwrap_or_default();
    let newest = vm.snapshots.iter().rfind(|it| it.point().is_some());
    layers.retain(|it| newest.is_none_or(|newest| it.id < newest.id));
    for (index, size_bytes) in point.disk_bytes.iter().enumerate() {
        let (Some(number), Some(disk)) = (point.disk_number(index), vm.disk_of(point, index))
        else {
            continue;
        };
        let is_present = (vm.disks.get(number)).is_some_and(|it| it.size_bytes == *size_bytes);
        let copied = (!is_present && state.restores_disks(vm, point)).then_some(disk);
        let files = layers.iter().filter_map(|it| Some(it.file_of(number)?.0));
        let files: Vec<&Disk> = copied.into_iter().chain(files).collect();
        for (list, count) in [(&mut demands.least, 1), (&mut demands.most, files.len())] {
            let sources = files.iter().take(count);
            list.extend((!files.is_empty()).then(|| Demand {
                volume: disk.volume,
                sources: sources.map(|it| (it.volume, it.path.clone())).collect(),
                bytes_max: *size_bytes,
            }));
        }
    }
    let role = vm.disk_of(point, 0).map(|disk| Demand {
        bytes_max: TAKEOVER_BYTES,
        ..of_unknown_size(disk.volume)
    });
    demands.least.extend(role.clone());
    demands.most.extend(role);
    demands
}

fn of_test(state: &ClusterState, command: &ReplicaCommand) -> Option<Vec<Demand>> {
    let ReplicaCommand::Test { vm, point, target } = command else {
        return None;
    };
    let vm = state.vms.get(vm)?;
    let then = vm.at_snapshot(vm.snapshot(*point)?);
    (then.disks.iter().zip(&target.disks))
        .map(|(old, new)| Some(of_file(state, old, state.volume_named(&new.volume)?.id)))
        .collect()
}

fn of_task(state: &ClusterState, task: &Task) -> Option<Vec<Demand>> {
    let disks = |vm: &VmId| Some(state.vms.get(vm)?.disks.iter());
    match task {
        Task::Apply { target, .. } => Some(of_new_disks(state, &target.disks)),
        Task::Clone { source, target } => disks(source)?
            .zip(&target.disks)
            .map(|(old, new)| Some(of_file(state, old, state.volume_named(&new.volume)?.id)))
            .collect(),
        Task::MoveDisks { vm, to } => Some(
            SourceFiles::of(state.vms.get(vm)?)
                .to_copy(*to)
                .map(|file| of_file(state, file, *to))
                .collect(),
        ),
        Task::Fill { vm } => Some(
            disks(vm)?
                .filter_map(|disk| {
                    of_image(
                        state,
                        &disk.backing.as_ref().filter(|it| it.linked)?.image,
                        disk.volume,
                    )
                })
                .collect(),
        ),
        Task::CreateImage {
            name,
            volume,
            source,
            ..
        } => Some(vec![match source {
            ImageSource::Disk { vm, disk, .. } => {
                of_file(state, disks(vm)?.nth(*disk as usize)?, *volume)
            }
            ImageSource::Moved => of_image(state, name, *volume)?,
            ImageSource::Url { .. } => of_unknown_size(*volume),
        }]),
        _ => None,
    }
}

fn of_unknown_size(volume: VolumeId) -> Demand {
    Demand {
        volume,
        sources: Vec::new(),
        bytes_max: 0,
    }
}

fn of_new_disks(state: &ClusterState, disks: &[DiskSpec]) -> Vec<Demand> {
    let demand = |disk: &DiskSpec| {
        let (DiskSource::Image(image) | DiskSource::Copied(image)) = &disk.source else {
            return None;
        };
        let volume = state.volume_named(&disk.volume)?.id;
        of_image(state, &Name::new(image).ok()?, volume)
            .filter(|_| state.disk_user(volume, &disk.path).is_none())
    };
    disks.iter().filter_map(demand).collect()
}

fn of_image(state: &ClusterState, name: &Name, volume: VolumeId) -> Option<Demand> {
    let image = state.images.get(name)?;
    Some(Demand {
        volume,
        sources: vec![(image.volume, image.path.clone())],
        bytes_max: image.size_bytes,
    })
}

fn of_file(state: &ClusterState, file: &Disk, volume: VolumeId) -> Demand {
    let image = file
        .backing
        .as_ref()
        .and_then(|it| of_image(state, &it.image, volume));
    let mut sources = image.map(|it| it.sources).unwrap_or_default();
    sources.push((file.volume, file.path.clone()));
    Demand {
        volume,
        sources,
        bytes_max: file.size_bytes,
    }
}
