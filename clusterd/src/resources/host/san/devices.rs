//! Finds the block devices through which a VM reaches its LUNs.
//!
//! A reservation belongs to a path, and a multipath map would send the guest's commands along any of its paths. A guest
//! with virtual ports or reservations therefore gets single paths.

use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use cluster_model::replicated::state::{PassedLun, VirtualPort};
use nix::errno::Errno;
use nix::fcntl::OFlag;

use super::SanError;
use super::sysfs::{ScsiDisk, Sysfs};

/// Returns the devices of each LUN: one for each port, or the host's own if there are no ports.
pub(super) fn find(
    sysfs: &Sysfs,
    luns: &[PassedLun],
    ports: &[VirtualPort],
) -> Result<Vec<Vec<PathBuf>>, SanError> {
    let (disks, vports) = (sysfs.disks(), sysfs.vports());
    let virtual_hosts: Vec<u32> = vports.iter().filter_map(|it| sysfs.host(it.wwpn)).collect();
    let through = |lun: &PassedLun, wwpn| {
        let host = sysfs.host(wwpn);
        if let Some(disk) = best(&disks, lun, |it| Some(it) == host) {
            return check(disk).map(|()| disk.device.clone());
        }
        let state = vports.iter().find(|it| it.wwpn == wwpn);
        // Some drivers never report the state of a working port.
        Err(match state.map_or("absent", |it| &it.state) {
            "Active" | "Unknown" => SanError::NotZoned {
                wwpn,
                wwid: lun.wwid.clone(),
            },
            state => SanError::NoLogin {
                wwpn,
                state: state.into(),
            },
        })
    };
    let of_host = |lun: &PassedLun| {
        // Another VM's port disappears with that VM.
        let disk = best(&disks, lun, |host| !virtual_hosts.contains(&host));
        let disk = disk.ok_or_else(|| SanError::NotMapped(lun.wwid.clone()))?;
        let map = disk.map.as_ref().filter(|_| !lun.reservations);
        check(disk).map(|()| vec![map.unwrap_or(&disk.device).clone()])
    };
    let of_lun = |lun| match ports {
        [] => of_host(lun),
        _ => ports.iter().map(|port| through(lun, port.wwpn)).collect(),
    };
    let found = luns.iter().map(of_lun).collect::<Result<_, _>>()?;
    // The host may use a LUN through another path than the VM's.
    let mut paths = (disks.iter()).filter(|disk| luns.iter().any(|lun| lun.wwid == disk.wwid));
    paths.try_for_each(check_unused)?;
    Ok(found)
}

fn best<'d>(
    disks: &'d [ScsiDisk],
    lun: &PassedLun,
    is_allowed: impl Fn(u32) -> bool,
) -> Option<&'d ScsiDisk> {
    let paths = disks.iter().filter(|it| it.wwid == lun.wwid);
    let usable = paths.filter(|it| it.is_running && is_allowed(it.host));
    usable.min_by_key(|it| !it.is_optimized)
}

/// A new QEMU assumes 512-byte blocks until the guest reads the capacity, which it does not repeat after a migration.
fn check(disk: &ScsiDisk) -> Result<(), SanError> {
    if disk.has_small_blocks {
        Ok(())
    } else {
        Err(SanError::BlockSize(disk.wwid.clone()))
    }
}

fn check_unused(disk: &ScsiDisk) -> Result<(), SanError> {
    let device = disk.map.as_ref().unwrap_or(&disk.device);
    if disk.is_running && is_claimed(device) {
        Err(SanError::InUse {
            wwid: disk.wwid.clone(),
            device: device.clone(),
        })
    } else {
        Ok(())
    }
}

/// Whether a file system, LVM, RAID or a volume has the device or one of its partitions.
fn is_claimed(device: &Path) -> bool {
    let flags = OFlag::O_EXCL | OFlag::O_NONBLOCK;
    let mut options = std::fs::File::options();
    let opened = options.read(true).custom_flags(flags.bits()).open(device);
    opened.is_err_and(|error| error.raw_os_error() == Some(Errno::EBUSY as i32))
}
