//! Validates the options of a backup schedule, and resolves its time zone and its excluded disks.

use chrono::{DateTime, Offset};
use chrono_tz::{TZ_VARIANTS, Tz};
use cluster_model::operations::{CopyOptions, ScheduleOptions, TimeZone};
use cluster_model::{Bus, ClusterState, Disk, Vm};
use proto::admin::ScheduleSpec;
use tonic::Status;

use crate::admin::Principal;
use crate::admin::error::invalid;
use crate::admin::service::vm_named;

/// Below this, a backup could count as stalled, and the value probably lacks its unit.
const BANDWIDTH_BYTES_S_MIN: u64 = 1 << 20;

/// The years 2025 to 2099, in seconds since the Unix epoch. The time zone database ends there.
const ZONE_YEARS_S: std::ops::Range<i64> = 1_735_689_600..4_102_444_800;

/// No zone changes its offset twice in a week.
const WEEK_S: i64 = 7 * 86_400;
/// Every change is at a quarter of an hour.
const QUARTER_HOUR_S: usize = 900;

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
    Ok(ScheduleOptions {
        all_vms: spec.all_vms,
        time_zone: zone.map(time_zone).transpose()?,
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

fn offset_ms(zone: Tz, at_s: i64) -> i64 {
    let local = DateTime::from_timestamp(at_s, 0)
        .unwrap_or_default()
        .with_timezone(&zone);
    i64::from(local.offset().fix().local_minus_utc()) * 1_000
}

fn time_zone(text: &str) -> Result<TimeZone, Status> {
    let name = text.replace(' ', "_");
    let zone = TZ_VARIANTS
        .iter()
        .find(|it| it.name().eq_ignore_ascii_case(&name));
    let zone = *zone.ok_or_else(|| {
        invalid(format!(
            "`{text}` is not a time zone; use a name such as Europe/Berlin or UTC"
        ))
    })?;
    let mut current_ms = offset_ms(zone, ZONE_YEARS_S.start);
    let mut offsets = vec![(0, current_ms)];
    for week_s in ZONE_YEARS_S.step_by(WEEK_S as usize) {
        let next_ms = offset_ms(zone, week_s + WEEK_S);
        if next_ms != current_ms {
            let times: Vec<i64> = (week_s..=week_s + WEEK_S).step_by(QUARTER_HOUR_S).collect();
            let first = times.partition_point(|at_s| offset_ms(zone, *at_s) == current_ms);
            offsets.extend(times.get(first).map(|at_s| (*at_s as u64 * 1_000, next_ms)));
            current_ms = next_ms;
        }
    }
    Ok(TimeZone {
        name: zone.name().to_owned(),
        offsets,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_zone_becomes_a_table_of_offsets() {
        let zone = time_zone("america/new york").unwrap();
        assert_eq!(
            (zone.name.as_str(), zone.offsets.len()),
            ("America/New_York", 151)
        );
        // Daylight saving time began on 9 March 2025 at 07:00 UTC.
        assert_eq!(
            zone.offsets[..2],
            [(0, -18_000_000), (1_741_503_600_000, -14_400_000)]
        );
        assert_eq!(
            time_zone("Asia/Kolkata").unwrap().offsets,
            [(0, 19_800_000)]
        );
        assert!(time_zone("Berlin").is_err());
    }
}
