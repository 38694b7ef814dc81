//! Finds the VMs that lack a useful backup, and the schedules that do not provide one.

use std::collections::BTreeMap;

use super::Schedule;
use crate::ids::{VmId, VolumeId};
use crate::replicated::event::counted;
use crate::replicated::state::{ClusterState, Vm};

/// A backup is recent for eight days, which leaves a weekly schedule one day to complete the next.
const RECENT_MS: u64 = 8 * 86_400_000;

/// A backup that is dated further in the future was made under a wrong clock, so its age is unknown.
const CLOCK_SKEW_MS: u64 = 5 * 60_000;

fn has_disk_on(vm: &Vm, volume: VolumeId) -> bool {
    vm.disks.iter().any(|disk| disk.volume == volume)
}

/// The VMs that have data, but no recent backup on a volume that holds none of their disks.
pub fn vms_without_backup(state: &ClusterState, now_ms: u64) -> Vec<&Vm> {
    let recent = now_ms.saturating_sub(RECENT_MS).max(1)..=now_ms.saturating_add(CLOCK_SKEW_MS);
    let is_covered = |vm: &Vm| {
        let last = state
            .operations
            .last_backups
            .get(&vm.id)
            .into_iter()
            .flatten();
        // Schedules also know the backups from before an upgrade, and the newest intact one after a loss.
        let schedules = state.operations.schedules.values();
        let scheduled = schedules
            .filter(|it| it.selects(vm))
            .filter_map(|it| Some((it.spec.volume, it.runs.get(&vm.id)?.succeeded_at_ms)));
        let mut backups = last.map(|it| (it.volume, it.at_ms)).chain(scheduled);
        backups.any(|(volume, at_ms)| {
            recent.contains(&at_ms)
                && state.volumes.contains_key(&volume)
                && !has_disk_on(vm, volume)
        })
    };
    let test_vms: Vec<VmId> = state.test_vms().collect();
    let has_data = |vm: &Vm| vm.disks.iter().any(|disk| disk.made) && !test_vms.contains(&vm.id);
    state
        .vms
        .records()
        .filter(|vm| has_data(vm) && !is_covered(vm))
        .collect()
}

/// The VMs whose schedules all write to volumes that hold their disks, although another volume could take the backups.
pub(crate) fn vms_beside_their_backups(state: &ClusterState) -> Vec<&Vm> {
    let schedules = || state.operations.schedules.values();
    let is_exposed = |vm: &&Vm| {
        let mut selecting = schedules().filter(|it| it.selects(vm));
        let mut volumes = state.volumes.values();
        selecting.all(|it| has_disk_on(vm, it.spec.volume))
            && volumes.any(|it| !it.is_device() && !has_disk_on(vm, it.id))
    };
    let scheduled = schedules().flat_map(|it| it.vms(state));
    let exposed = BTreeMap::from_iter(scheduled.filter(is_exposed).map(|vm| (vm.id, vm)));
    exposed.into_values().collect()
}

/// The likely mistakes in a schedule's definition.
pub fn schedule_warnings(state: &ClusterState, schedule: &Schedule) -> Vec<String> {
    let (spec, mut warnings) = (&schedule.spec, Vec::new());
    let selected: Vec<&Vm> = state
        .vms
        .records()
        .filter(|vm| schedule.selects(vm))
        .collect();
    if selected.is_empty() {
        warnings.push("the schedule selects no VM".to_owned());
    }
    for tag in &spec.tags {
        if !selected.iter().any(|vm| vm.spec.tags.contains(tag)) {
            warnings.push(format!("no VM has the tag {tag}"));
        }
    }
    let volume = state.volume_label(spec.volume);
    let exposed = selected
        .iter()
        .filter(|vm| has_disk_on(vm, spec.volume))
        .count();
    if exposed > 0 {
        let vms = counted(exposed, "selected VM");
        warnings.push(format!(
            "{volume} also holds disks of {vms}, so its failure would destroy both copies; back up to another volume"
        ));
    }
    if spec.options.copy.compress && state.operations.key_of_volume(spec.volume).is_some() {
        warnings.push(format!(
            "the backups on {volume} are encrypted, so they cannot be compressed"
        ));
    }
    warnings
}
