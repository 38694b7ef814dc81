//! Opens the devices of a VM's pass-through LUNs, which QEMU inherits.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use cluster_model::replicated::state::{PassedLun, Wwid};
use nix::sys::stat::{major, minor};

#[derive(Debug, thiserror::Error)]
pub(super) enum LunError {
    #[error("cannot open {} for LUN {wwid}: {source}", device.display())]
    Open {
        wwid: Wwid,
        device: PathBuf,
        source: io::Error,
    },
    #[error("{} is no longer LUN {wwid}; try again", device.display())]
    Replaced { wwid: Wwid, device: PathBuf },
    #[error("the machine file has no device for LUN {0}")]
    Missing(Wwid),
}

/// One path to a LUN.
pub(super) struct OpenLun {
    pub file: File,
    /// The device's directory in sysfs.
    attributes: PathBuf,
}

impl OpenLun {
    /// The file from which QEMU derives the largest request that it announces to the guest. The kernel does not split
    /// pass-through requests.
    pub(super) fn segment_limit(&self) -> PathBuf {
        self.attributes.join("queue/max_segments")
    }
}

/// Opens the paths of each LUN.
pub(super) fn open_all(
    luns: &[PassedLun],
    devices: &[Vec<PathBuf>],
) -> Result<Vec<Vec<OpenLun>>, LunError> {
    let paths = |(number, lun): (usize, &PassedLun)| {
        let paths = devices.get(number).filter(|paths| !paths.is_empty());
        let paths = paths.ok_or_else(|| LunError::Missing(lun.wwid.clone()))?;
        paths.iter().map(|path| open(&lun.wwid, path)).collect()
    };
    luns.iter().enumerate().map(paths).collect()
}

fn open(wwid: &Wwid, device: &Path) -> Result<OpenLun, LunError> {
    let failed = |source| LunError::Open {
        wwid: wwid.clone(),
        device: device.into(),
        source,
    };
    let mut options = File::options();
    options.read(true).write(true).custom_flags(libc::O_DIRECT);
    let file = options.open(device).map_err(failed)?;
    let number = file.metadata().map_err(failed)?.rdev();
    let attributes = PathBuf::from(format!(
        "/sys/dev/block/{}:{}",
        major(number),
        minor(number)
    ));
    // The kernel reuses device names, but not that of an open device.
    if has_wwid(&attributes, wwid) {
        Ok(OpenLun { file, attributes })
    } else {
        Err(LunError::Replaced {
            wwid: wwid.clone(),
            device: device.into(),
        })
    }
}

/// Whether a disk, or a path of a multipath map, has this WWID.
fn has_wwid(attributes: &Path, wwid: &Wwid) -> bool {
    let paths = fs::read_dir(attributes.join("slaves"))
        .into_iter()
        .flatten();
    let disks = paths.flatten().map(|it| it.path());
    (disks.chain([attributes.to_owned()]))
        .filter_map(|disk| fs::read_to_string(disk.join("device/wwid")).ok())
        .any(|found| found.trim().parse().as_ref() == Ok(wwid))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_device_must_have_the_wwid() {
        let wwid = |digits: &str| digits.parse::<Wwid>().unwrap();
        for disk in ["device", "slaves/sdb/device"] {
            let sysfs = tempfile::tempdir().unwrap();
            fs::create_dir_all(sysfs.path().join(disk)).unwrap();
            fs::write(
                sysfs.path().join(disk).join("wwid"),
                "naa.5001405abcdef012\n",
            )
            .unwrap();
            assert!(has_wwid(sysfs.path(), &wwid("5001405abcdef012")));
            assert!(!has_wwid(sysfs.path(), &wwid("5001405abcdef013")));
        }
    }
}
