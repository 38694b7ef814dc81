//! The levels that hardware revisions, device options and guest timeouts need.

use super::range::HARDWARE_REVISION_5;
use super::{DEVICE_OPTIONS, GUEST_TIMEOUTS, HARDWARE_REVISIONS};
use crate::replicated::command::{Command, ReleaseReason};
use crate::replicated::state::{DiskSpec, HardwareFacts, HardwareRevision, SnapshotChange, VmSpec};

impl HardwareRevision {
    /// The newest revision that every node of a cluster at `level` can run.
    pub fn newest_at(level: u32) -> HardwareRevision {
        match level {
            HARDWARE_REVISION_5.. => HardwareRevision::V5,
            HARDWARE_REVISIONS => HardwareRevision::V4,
            _ => HardwareRevision::V1,
        }
    }
}

pub(super) fn level_of(command: &Command) -> Option<u32> {
    match command {
        Command::CreateVm { spec, .. } | Command::DefineVm { spec, .. }
            if spec
                .boot
                .pc()
                .is_some_and(|pc| pc.hardware_revision >= HardwareRevision::V5) =>
        {
            Some(HARDWARE_REVISION_5)
        }
        Command::CreateVm { spec, disks, .. } | Command::DefineVm { spec, disks, .. }
            if has_device_options(spec, disks) =>
        {
            Some(DEVICE_OPTIONS)
        }
        Command::CreateVm { spec, .. } | Command::DefineVm { spec, .. } => level_of_spec(spec),
        Command::RegisterNode { facts, .. } => {
            let qemu = facts.qemu.as_ref();
            let is_new = qemu.is_some_and(|qemu| qemu.hardware != HardwareFacts::default())
                || facts.cpu_features.arch_capabilities().is_some();
            is_new.then_some(HARDWARE_REVISIONS)
        }
        Command::StopVm { .. }
        | Command::Release {
            reason: ReleaseReason::ShutdownTimedOut,
            ..
        }
        | Command::Snapshot {
            change: SnapshotChange::Kept {
                quiesce: Some(_), ..
            },
            ..
        } => Some(GUEST_TIMEOUTS),
        _ => None,
    }
}

fn has_device_options(spec: &VmSpec, disks: &[DiskSpec]) -> bool {
    spec.boot.pc().is_some_and(|pc| pc.smbios_serial.is_some())
        || spec.nics.iter().any(|nic| nic.link_down)
        || disks
            .iter()
            .any(|disk| disk.serial.is_some() || disk.read_only)
}

fn level_of_spec(spec: &VmSpec) -> Option<u32> {
    if spec.nics.iter().any(|nic| nic.mtu.is_some()) {
        return Some(HARDWARE_REVISIONS);
    }
    let pc = spec.boot.pc()?;
    if pc.hardware_revision > HardwareRevision::V1 || pc.flash_kib.is_some() {
        return Some(HARDWARE_REVISIONS);
    }
    pc.shutdown_timeout_s
        .or(pc.freeze_timeout_s)
        .map(|_| GUEST_TIMEOUTS)
}
