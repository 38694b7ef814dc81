//! Converts between the options of `backup schedule set` and `update`, and a schedule's definition.

use proto::admin::{ScheduleSetRequest, ScheduleSpec};

use super::times::{self, TimeArgs, interval, interval_s};
use crate::client::CliError;
use crate::commands::backup::RetentionArgs;
use crate::commands::vm::device_options::bytes_s;
use crate::output;
use crate::replacement::list_or;
use crate::value_error::ValueError;

/// `backup schedule set`.
#[derive(Debug, clap::Args)]
#[command(mut_arg("vm", |vm| vm.required_unless_present_any(["tag", "all_vms"])))]
pub struct SetArgs {
    /// The schedule's name.
    pub(super) name: String,
    /// The volume that receives the backups.
    #[arg(long, alias = "volume", value_name = "VOLUME")]
    to_volume: String,
    #[command(flatten)]
    options: Options,
    #[command(flatten)]
    keep: RetentionArgs,
}

/// `backup schedule update`.
#[derive(Debug, clap::Args)]
#[command(mut_group("RetentionArgs", |rules| rules.required(false)))]
pub struct UpdateArgs {
    /// The schedule's name.
    pub(super) name: String,
    /// The volume that receives the backups.
    #[arg(long, value_name = "VOLUME")]
    to_volume: Option<String>,
    #[command(flatten)]
    options: Options,
    #[command(flatten)]
    keep: RetentionArgs,
}

#[derive(Debug, clap::Args)]
struct Options {
    /// Back up this VM. May be repeated.
    #[arg(long, value_delimiter = ',')]
    vm: Option<Vec<String>>,
    /// Back up every VM with this tag, including future ones. May be repeated.
    #[arg(long, value_delimiter = ',')]
    tag: Option<Vec<String>>,
    /// Back up every VM, including future ones.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    all_vms: Option<bool>,
    /// Leave out a disk, such as db:1, by its slot in `vm show`, or else its number. May be repeated.
    #[arg(long, value_name = "VM:SLOT", value_delimiter = ',')]
    exclude_disk: Option<Vec<String>>,
    #[command(flatten)]
    times: TimeArgs,
    /// The time zone, such as Europe/Berlin. Default for `set`: UTC.
    #[arg(long, value_name = "ZONE")]
    time_zone: Option<String>,
    /// Read and verify all backups of each VM on the volume at this interval, at most 366d. Default: 7d.
    #[arg(long, value_name = "INTERVAL", value_parser = interval_or_default_s)]
    verify_every: Option<u32>,
    /// Run one backup at a time, at up to this rate, such as 100MiB/s.
    #[arg(long, value_name = "RATE", value_parser = bytes_s)]
    bandwidth: Option<u64>,
    /// Compress the backups with zstd, unless they are encrypted.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    compress: Option<bool>,
}

fn interval_or_default_s(text: &str) -> Result<u32, ValueError> {
    match text.trim() {
        "" | "0" => Ok(0),
        text => interval_s(text),
    }
}

impl SetArgs {
    pub(super) fn spec(&self) -> Result<ScheduleSpec, CliError> {
        self.options.over(ScheduleSpec {
            volume: self.to_volume.clone(),
            every_s: self.options.times.default_every_s(),
            retention: Some(self.keep.retention()?),
            ..ScheduleSpec::default()
        })
    }
}

impl UpdateArgs {
    pub(super) fn keeps_vms(&self) -> bool {
        self.options.vm.is_none()
    }

    pub(super) fn over(&self, old: ScheduleSpec) -> Result<ScheduleSpec, CliError> {
        self.options.over(ScheduleSpec {
            volume: self.to_volume.clone().unwrap_or(old.volume),
            retention: Some(self.keep.over(old.retention.unwrap_or_default())?),
            ..old
        })
    }
}

impl Options {
    /// Omitted options keep their values from `old`.
    fn over(&self, old: ScheduleSpec) -> Result<ScheduleSpec, CliError> {
        let (every_s, offset_s) = self.times.over(old.every_s, old.offset_s)?;
        Ok(ScheduleSpec {
            vms: list_or(self.vm.clone(), old.vms),
            tags: list_or(self.tag.clone(), old.tags),
            all_vms: self.all_vms.unwrap_or(old.all_vms),
            excluded_disks: list_or(self.exclude_disk.clone(), old.excluded_disks),
            every_s,
            offset_s,
            time_zone: self.time_zone.clone().unwrap_or(old.time_zone),
            verify_every_s: self.verify_every.unwrap_or(old.verify_every_s),
            bandwidth_max_bytes_s: self.bandwidth.unwrap_or(old.bandwidth_max_bytes_s),
            compress: self.compress.unwrap_or(old.compress),
            ..old
        })
    }
}

/// The options that define a schedule, as a user would type them.
pub(super) fn as_options(spec: &ScheduleSpec) -> Vec<String> {
    let mut options = Vec::new();
    for (flag, values) in [
        ("vm", &spec.vms),
        ("tag", &spec.tags),
        ("exclude-disk", &spec.excluded_disks),
    ] {
        options.extend(values.iter().map(|value| format!("--{flag} {value}")));
    }
    options.extend(times::as_options(spec.every_s, spec.offset_s));
    let keep = spec.retention.unwrap_or_default();
    let rate = output::bytes(spec.bandwidth_max_bytes_s).replace(' ', "");
    let verification = interval(spec.verify_every_s);
    let single = [
        (spec.all_vms, "--all-vms".to_owned()),
        (true, format!("--to-volume {}", spec.volume)),
        (
            !spec.time_zone.is_empty(),
            format!("--time-zone {}", spec.time_zone),
        ),
        (
            spec.verify_every_s > 0,
            format!("--verify-every {verification}"),
        ),
        (
            spec.bandwidth_max_bytes_s > 0,
            format!("--bandwidth {rate}/s"),
        ),
        (spec.compress, "--compress".to_owned()),
        (keep.last > 0, format!("--keep-last {}", keep.last)),
        (keep.daily > 0, format!("--keep-daily {}", keep.daily)),
        (keep.weekly > 0, format!("--keep-weekly {}", keep.weekly)),
        (keep.monthly > 0, format!("--keep-monthly {}", keep.monthly)),
    ];
    options.extend(single.into_iter().filter(|it| it.0).map(|it| it.1));
    options
}

/// The part of a request that needs the highest format level, and that level.
pub(super) fn needed_level(request: &ScheduleSetRequest) -> Option<(&'static str, u32)> {
    let spec = request.spec.as_ref()?;
    let parts = [
        (request.keep_absent_vms, "keeping a deleted VM", 5),
        (spec.all_vms, "--all-vms", 5),
        (!spec.excluded_disks.is_empty(), "--exclude-disk", 5),
        (!spec.time_zone.is_empty(), "--time-zone", 5),
        (spec.bandwidth_max_bytes_s > 0, "--bandwidth", 5),
        (spec.compress, "--compress", 5),
        (spec.verify_every_s > 0, "--verify-every", 4),
    ];
    parts.into_iter().find(|it| it.0).map(|it| (it.1, it.2))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse<A: clap::Args>(options: &str) -> A {
        let words = ["clusterctl", "nightly"]
            .into_iter()
            .chain(options.split(' '));
        let matches = A::augment_args(clap::Command::new("clusterctl")).try_get_matches_from(words);
        A::from_arg_matches(&matches.unwrap()).unwrap()
    }

    #[test]
    fn an_update_changes_only_the_named_options() {
        let options = "--tag prod --all-vms --exclude-disk db:1 --to-volume b --on sun --at 2:30 --time-zone Asia/Tokyo \
            --verify-every 7d --bandwidth 10MiB/s --compress --keep-daily 7 --keep-monthly 6";
        let old = parse::<SetArgs>(options).spec().unwrap();
        assert_eq!(
            parse::<SetArgs>(&as_options(&old).join(" "))
                .spec()
                .unwrap(),
            old
        );
        for (change, expected) in [
            ("--keep-weekly 4", ""),
            ("--keep-daily 0", "--keep-daily 7"),
            ("--at 04:00", "--at 02:30"),
            ("--on mon", "--on sunday"),
            ("--tag= --compress=false", "--tag prod --compress"),
            ("--verify-every 0", "--verify-every 7d"),
        ] {
            let new = parse::<UpdateArgs>(change).over(old.clone()).unwrap();
            let mut dropped = as_options(&old);
            dropped.retain(|option| !as_options(&new).contains(option));
            assert_eq!(dropped.join(" "), expected);
        }
    }
}
