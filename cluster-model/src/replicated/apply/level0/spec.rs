//! The limits of level 0, with their original error messages.
//!
//! Creating a VM takes a fencing token. If replay rejected a VM that the old release accepted, every later token
//! would differ from the one on the storage server.

use crate::ids::{DiskId, LogIndex, Token};
use crate::replicated::apply::specs::{bad, check_bridge, check_policy, file_name_is_plain};
use crate::replicated::rejection::Rejection;
use crate::replicated::settings::{Settings, SettingsError};
use crate::replicated::state::{Boot, ClusterState, Definition, Disk, DiskSpec, VmSpec, parse_mac};

const DEVICES_MAX: usize = 8;
const TEXT_BYTES_MAX: usize = 2_048;

impl ClusterState {
    /// Validates a new VM against the limits of level 0.
    pub(in crate::replicated::apply) fn definition_level0(
        &self,
        index: LogIndex,
        (spec, asked): (&VmSpec, &[DiskSpec]),
    ) -> Result<Definition, Rejection> {
        check_size(spec, asked)?;
        check_policy(spec)?;
        check_boot(spec)?;
        let disks = (0..asked.len()).map(|number| self.disk_level0(index, asked, number));
        let disks = disks.collect::<Result<_, _>>()?;
        for (number, nic) in spec.nics.iter().enumerate() {
            let (field, mac) = (format!("nics[{number}]"), &nic.mac);
            if parse_mac(mac).is_none() {
                return bad(
                    &field,
                    format!("`{mac}` is not a unicast MAC address like 52:54:00:12:34:56"),
                );
            }
            check_bridge(&field, &nic.bridge)?;
        }
        let spec = spec.clone();
        Ok(Definition { spec, disks })
    }

    fn disk_level0(
        &self,
        index: LogIndex,
        disks: &[DiskSpec],
        number: usize,
    ) -> Result<Disk, Rejection> {
        let (field, disk) = (format!("disks[{number}]"), &disks[number]);
        let (path, size_bytes) = (&disk.path, disk.size_bytes);
        let Some(volume) = self.volume_named(&disk.volume) else {
            return Err(Rejection::Unknown {
                kind: "volume".into(),
                what: disk.volume.to_string(),
            });
        };
        if !(64 << 10..=64 << 40).contains(&size_bytes) || !size_bytes.is_multiple_of(512) {
            return bad(
                &field,
                format!("{size_bytes} bytes; use 64 KiB to 64 TiB, a multiple of 512"),
            );
        }
        if !file_name_is_plain(path) {
            let advice =
                "use a plain file name: letters, digits, '.', '-', '_', not beginning with '.'";
            return bad(&field, format!("path `{path}`; {advice}"));
        }
        let same = |other: &DiskSpec| other.volume == disk.volume && other.path == *path;
        if disks[..number].iter().any(same) {
            return bad(&field, format!("{path} appears twice"));
        }
        if let Some(other) = self.disk_user(volume.id, path) {
            return bad(
                &field,
                format!(
                    "{path} on {} is a disk of {} already",
                    disk.volume, other.name
                ),
            );
        }
        let image = disk.image();
        if image.is_some_and(|image| image.len() > TEXT_BYTES_MAX || !image.starts_with('/')) {
            let count = disks.len();
            return bad(
                "images",
                format!("image {number}: an absolute path for one of the {count} disks"),
            );
        }
        Ok(Disk {
            id: DiskId::of(index, number),
            volume: volume.id,
            path: path.clone(),
            size_bytes,
            made: false,
            image: image.map(str::to_owned),
            origin: None,
            grows_to: None,
            grown_under: None,
            backing: None,
            since: Token::NONE,
            bus: disk.bus,
            slot: None,
            serial: None,
            read_only: false,
            limits: Default::default(),
        })
    }
}

fn check_size(spec: &VmSpec, disks: &[DiskSpec]) -> Result<(), Rejection> {
    if !(16..=16 << 20).contains(&spec.memory_mib) {
        return bad(
            "memory_mib",
            format!("{} MiB; use 16 MiB to 16 TiB", spec.memory_mib),
        );
    }
    if !(1..=256).contains(&spec.vcpus) {
        return bad("vcpus", format!("{}; use 1 to 256", spec.vcpus));
    }
    if disks.len().max(spec.nics.len()) > DEVICES_MAX {
        return bad(
            "disks",
            format!("at most {DEVICES_MAX} disks and {DEVICES_MAX} network interfaces"),
        );
    }
    Ok(())
}

fn check_boot(spec: &VmSpec) -> Result<(), Rejection> {
    match &spec.boot {
        Boot::SelfCheck {
            working_set_mib, ..
        } => {
            let (memory_mib, most) = (spec.memory_mib, spec.memory_mib.saturating_sub(8));
            if u64::from(*working_set_mib) > most {
                let problem =
                    format!("{working_set_mib}; at most {most} with {memory_mib} MiB of memory");
                return bad("boot.working_set_mib", problem);
            }
        }
        Boot::Linux {
            kernel,
            initrd,
            cmdline,
        } => {
            let initrd = initrd.as_deref().unwrap_or("/");
            if kernel.len().max(initrd.len()).max(cmdline.len()) > TEXT_BYTES_MAX {
                return bad(
                    "boot",
                    format!("paths and command line: at most {TEXT_BYTES_MAX} bytes each"),
                );
            }
            if !kernel.starts_with('/') || !initrd.starts_with('/') {
                return bad(
                    "boot",
                    "kernel and initrd: absolute paths that every node has",
                );
            }
        }
        Boot::Disk(_) => return bad("boot", "booting from a disk requires level 2"),
    }
    Ok(())
}

/// Rejects a migration limit of 0, which means "automatic" from level 2 on.
pub(super) fn check_migration_limits(settings: &Settings) -> Result<(), Rejection> {
    let setting = match (settings.migrations_out_max, settings.migrations_in_max) {
        (0, _) => "migrations_out_max",
        (_, 0) => "migrations_in_max",
        _ => return Ok(()),
    };
    Err(Rejection::BadSettings(SettingsError {
        setting: setting.into(),
        value: "0".into(),
        must: "1 to 64".into(),
    }))
}
