//! Validates the options of a backup schedule, and resolves its time zone and its excluded disks.

use cluster_model::operations::{CopyOptions, ScheduleOptions};
use cluster_model::{Bus, ClusterState, Disk, Vm};
use proto::admin::ScheduleSpec;
use tonic::Status;

use crate::api::admin::Principal;
use crate::api::admin::error::invalid;
use crate::api::admin::service::vm_named;

/// Below this, a backup could count as stalled, and the value probably lacks its unit.
const BANDWIDTH_BYTES_S_MIN: u64 = 1 << 20;

pub(super) fn parse(
    principal: &Principal,
    state: &ClusterState,
    spec: &ScheduleSpec,
) -> Result<ScheduleOptions, Status> {
    if (1..BANDWIDTH_BYTES_S_MIN).contains(&spec.bandwidth_max_bytes_s) {
        return Err(invalid(
            "the bandwidth limit must be at least 1 MiB/s, or 0 for none",
        ));
    }
    let mut copy = CopyOptions {
        excluded_disks: Default::default(),
        bandwidth_max_bytes_s: spec.bandwidth_max_bytes_s,
        compress: spec.compress,
    };
    for text in &spec.excluded_disks {
        let unknown = || {
            invalid(format!(
                "`{text}` is not a disk that can be excluded; name a VM and the slot of one of its disks, such as db:1"
            ))
        };
        let (vm, slot) = text.trim().rsplit_once(':').ok_or_else(unknown)?;
        let vm = vm_named(principal, state, vm)?;
        let disk = slots(vm).find(|(it, _)| slot.parse::<u8>() == Ok(*it));
        let (_, disk) = disk.ok_or_else(unknown)?;
        copy.excluded_disks.insert((vm.id, disk.id));
        let is_copied =
            |it: &Disk| it.bus != Bus::Nvram && !copy.excluded_disks.contains(&(vm.id, it.id));
        if !vm.disks.iter().any(is_copied) {
            return Err(invalid(format!(
                "all disks of {} are excluded; back up at least one",
                vm.name
            )));
        }
    }
    let zone = Some(spec.time_zone.trim()).filter(|name| !name.is_empty());
    let zone = zone.map(crate::base::time_zones::read).transpose();
    Ok(ScheduleOptions {
        all_vms: spec.all_vms,
        time_zone: zone.map_err(|error| invalid(error.to_string()))?,
        copy,
    })
}

/// The guest's disks with their slots. Unlike a position, a slot stays the same when another disk is removed.
fn slots(vm: &Vm) -> impl Iterator<Item = (u8, &Disk)> {
    let disks = vm
        .disks
        .iter()
        .zip(0..)
        .filter(|(disk, _)| disk.bus != Bus::Nvram);
    disks.map(|(disk, position)| (disk.slot.unwrap_or(position), disk))
}

/// The excluded disks that still exist, as `VM:SLOT`.
pub(super) fn excluded_disks(
    principal: &Principal,
    state: &ClusterState,
    copy: &CopyOptions,
) -> Vec<String> {
    let labels = copy.excluded_disks.iter().filter_map(|(vm, disk)| {
        let vm = state.vms.get(vm).filter(|vm| principal.sees(vm))?;
        let (slot, _) = slots(vm).find(|(_, it)| it.id == *disk)?;
        Some(format!("{}:{slot}", vm.name))
    });
    labels.collect()
}
