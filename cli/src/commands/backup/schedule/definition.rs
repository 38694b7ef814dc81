//! Applies the options of `backup schedule set` and `update` to a schedule's definition.

use proto::admin::ScheduleSpec;

use super::times::{TimeArgs, interval_s};
use crate::client::CliError;
use crate::commands::backup::RetentionArgs;
use crate::commands::vm::device_options::bytes_s;
use crate::update::list_or;
use crate::value_error::ValueError;

/// `backup schedule set` and `update`.
#[derive(Debug, clap::Args)]
#[command(mut_group("RetentionArgs", |rules| rules.required(false)))]
pub struct SetArgs {
    /// The schedule's name.
    pub(super) name: String,
    /// The volume that receives the backups.
    #[arg(long, value_name = "VOLUME")]
    to_volume: Option<String>,
    #[command(flatten)]
    options: Options,
    #[command(flatten)]
    keep: RetentionArgs,
    /// Allow a lower retention, which deletes the backups that it no longer keeps.
    #[arg(long)]
    pub(super) prune: bool,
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
    /// The time zone, such as Europe/Berlin. Default: UTC.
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
    pub(super) fn keeps_vms(&self) -> bool {
        self.options.vm.is_none()
    }

    /// Omitted options keep their values from `old`, or get their defaults in a new schedule.
    pub(super) fn over(&self, old: Option<ScheduleSpec>) -> Result<ScheduleSpec, CliError> {
        let options = &self.options;
        let selects_vms =
            options.vm.is_some() || options.tag.is_some() || options.all_vms.is_some();
        if old.is_none() && !(selects_vms && self.to_volume.is_some()) {
            return Err(CliError::local(
                "a new schedule needs --to-volume, and --vm, --tag or --all-vms",
            ));
        }
        let old = old.unwrap_or_else(|| ScheduleSpec {
            every_s: options.times.default_every_s(),
            ..ScheduleSpec::default()
        });
        options.over(ScheduleSpec {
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
