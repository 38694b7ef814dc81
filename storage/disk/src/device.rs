//! Identifies a whole block device of this host, and opens it exclusively for a monitor.
//!
//! Only the guest writes to a device, so it is identified by what the kernel reports (`/sys`) and never by a label on it. The
//! identity is part of the volume's address and is checked at every use, so a path that leads to another device is rejected.
//!
//! ```text
//!  VM start   ─► exclusive (O_EXCL): not mounted, not swap, not part of LVM or RAID, not used by another VM
//!  migration  ─► the same, but shared with the source if that is a monitor on this host
//!  volume add ─► briefly exclusive
//! ```
//!
//! All I/O bypasses the page cache (`O_DIRECT`): another host writes the device before a VM arrives, and this kernel would
//! otherwise return stale data.

use std::fs::{File, Metadata, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::{FileExt, FileTypeExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use nix::errno::Errno;
use nix::fcntl::OFlag;
use nix::sys::stat::{major, minor};

use crate::volume::{DeviceUrl, device_id};

/// The sector size that guests see. Their requests are multiples of it.
pub(crate) const BLOCK_BYTES: u64 = 512;
/// The buffer alignment for direct I/O. A page suits every device.
pub(crate) const ALIGNMENT: usize = 4096;
/// The longest wait for a VM that has just stopped to close the device.
const PREDECESSOR_MAX: Duration = Duration::from_secs(3);
/// The interval between attempts during that wait.
const PREDECESSOR_PAUSE: Duration = Duration::from_millis(20);

/// The reason why a device cannot be used as a VM's disk.
#[derive(Debug, thiserror::Error)]
pub enum DeviceError {
    #[error("cannot {what} the device {}: {source}; is it attached to this host?", path.display())]
    Io {
        path: PathBuf,
        what: &'static str,
        source: io::Error,
    },
    #[error("{} is {what}; specify a whole block device by its path in /dev/disk/by-id", path.display())]
    NotWhole { path: PathBuf, what: &'static str },
    #[error(
        "{} is a different device on this host: found {found}, but the volume is {expected}; the device was not used", path.display()
    )]
    Another {
        path: PathBuf,
        found: String,
        expected: String,
    },
    #[error(
        "the device {} is in use on this host (mounted, swap, part of LVM or RAID, or attached to another VM); release it first (see: lsblk)", path.display()
    )]
    InUse { path: PathBuf },
    #[error("the device {} is a single disk and cannot hold files; use another volume", path.display())]
    NoFiles { path: PathBuf },
    #[error(
        "the device {} has {block_bytes}-byte blocks, but guests need {BLOCK_BYTES}: reformat it with \
         {BLOCK_BYTES}-byte blocks (nvme format, sg_format), or configure the array to export that size", path.display()
    )]
    Blocks { path: PathBuf, block_bytes: u64 },
}

type Result<T> = std::result::Result<T, DeviceError>;

/// The properties that the kernel reports for a device.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeviceInfo {
    /// The identifier that distinguishes the device from others.
    pub id: String,
    /// Whether `id` is globally unique.
    pub is_unique: bool,
    pub size_bytes: u64,
    pub read_only: bool,
    number: u64,
}

/// Inspects the device at a volume's address without opening it.
///
/// # Errors
/// If the device is unusable, or its identifier differs from the one in the address.
pub fn inspect(url: &DeviceUrl) -> Result<DeviceInfo> {
    let path = &url.path;
    let failed = |source| DeviceError::Io {
        path: path.clone(),
        what: "inspect",
        source,
    };
    let metadata = std::fs::metadata(path).map_err(failed)?;
    if !metadata.file_type().is_block_device() {
        return Err(DeviceError::NotWhole {
            path: path.clone(),
            what: "not a block device",
        });
    }
    let info = read_info(path, &metadata)?;
    match &url.id {
        Some(expected) if *expected != info.id => Err(DeviceError::Another {
            path: path.clone(),
            found: info.id,
            expected: expected.clone(),
        }),
        _ => Ok(info),
    }
}

fn read_info(path: &Path, metadata: &Metadata) -> Result<DeviceInfo> {
    let number = metadata.rdev();
    let sysfs = PathBuf::from(format!(
        "/sys/dev/block/{}:{}",
        major(number),
        minor(number)
    ));
    if sysfs.join("partition").exists() {
        return Err(DeviceError::NotWhole {
            path: path.to_owned(),
            what: "a partition",
        });
    }
    let attribute = |name: &str| {
        let text = std::fs::read(sysfs.join(name)).ok()?;
        let text = String::from_utf8_lossy(&text).trim().to_owned();
        (!text.is_empty()).then_some(text)
    };
    let count = |name: &str| attribute(name).and_then(|text| text.parse::<u64>().ok());
    let Some(sectors) = count("size").filter(|sectors| *sectors > 0) else {
        return Err(DeviceError::Io {
            path: path.to_owned(),
            what: "get the size of",
            source: io::Error::other("the kernel reports no size"),
        });
    };
    let block_bytes = count("queue/logical_block_size").unwrap_or(BLOCK_BYTES);
    if block_bytes > BLOCK_BYTES {
        return Err(DeviceError::Blocks {
            path: path.to_owned(),
            block_bytes,
        });
    }
    let size_bytes = sectors.saturating_mul(512);
    let (id, is_unique) = identity(attribute, size_bytes);
    Ok(DeviceInfo {
        id,
        is_unique,
        size_bytes,
        read_only: count("ro") == Some(1),
        number,
    })
}

/// Returns the strongest identifier among the sysfs attributes, and whether it is globally unique.
fn identity(attribute: impl Fn(&str) -> Option<String>, size_bytes: u64) -> (String, bool) {
    // Multipath and LVM, RAID, NVMe, SCSI (SAS, iSCSI, Fibre Channel), cards.
    let unique = ["dm/uuid", "md/uuid", "wwid", "device/wwid", "device/cid"];
    if let Some(id) = unique.into_iter().find_map(&attribute) {
        return (device_id(&id), true);
    }
    // These are not unique: a virtual disk's creator chooses its serial number, and a path is local to one host.
    let weak = [("serial", "serial"), ("loop/backing_file", "loop")];
    let weak = weak
        .into_iter()
        .find_map(|(name, kind)| Some(format!("-{kind}-{}", attribute(name)?)));
    let id = format!("size-{size_bytes}{}", weak.unwrap_or_default());
    (device_id(&id), false)
}

/// Checks that nothing on this host is using the device at this moment.
pub fn check_free(url: &DeviceUrl) -> Result<DeviceInfo> {
    let info = inspect(url)?;
    open_as(url, &info, OFlag::O_EXCL).map(|_| info)
}

/// Opens a device for a VM, and returns it with its size. An exclusive open prevents mounts on this host. Blocks.
///
/// With `arrives`, the VM is migrating here, so the device may be shared with a source monitor on this host.
pub fn open(url: &DeviceUrl, arrives: bool) -> Result<(File, u64)> {
    let info = inspect(url)?;
    let deadline = Instant::now() + PREDECESSOR_MAX;
    let mut retried = false;
    let file = loop {
        match open_as(url, &info, OFlag::O_EXCL) {
            Err(DeviceError::InUse { .. }) if is_held_by_monitor(&url.path) => {
                if arrives {
                    break open_as(url, &info, OFlag::empty())?;
                }
                if Instant::now() >= deadline {
                    return Err(DeviceError::InUse {
                        path: url.path.clone(),
                    });
                }
                std::thread::sleep(PREDECESSOR_PAUSE);
            }
            // A monitor may have closed the device between the two checks.
            Err(DeviceError::InUse { .. }) if !retried => retried = true,
            opened => break opened?,
        }
    };
    // udev takes the same shared lock while it probes, so partitioning tools wait or fail.
    match file.try_lock_shared() {
        Err(TryLockError::WouldBlock) => Err(DeviceError::InUse {
            path: url.path.clone(),
        }),
        _ => Ok((file, info.size_bytes)),
    }
}

fn open_as(url: &DeviceUrl, info: &DeviceInfo, how: OFlag) -> Result<File> {
    let path = &url.path;
    let failed = |source: io::Error| match source.raw_os_error().map(Errno::from_raw) {
        Some(Errno::EBUSY) => DeviceError::InUse { path: path.clone() },
        _ => DeviceError::Io {
            path: path.clone(),
            what: "open",
            source,
        },
    };
    let file = OpenOptions::new()
        .read(true)
        .write(true)
        .custom_flags((OFlag::O_DIRECT | how).bits())
        .open(path)
        .map_err(failed)?;
    let opened = file.metadata().map_err(failed)?;
    if opened.rdev() != info.number {
        return Err(failed(io::Error::other(
            "it was replaced by another device",
        )));
    }
    Ok(file)
}

/// Whether a monitor has the device open. Monitors hold a shared lock on it, and mounts do not.
fn is_held_by_monitor(path: &Path) -> bool {
    let file = File::open(path);
    file.is_ok_and(|file| matches!(file.try_lock(), Err(TryLockError::WouldBlock)))
}

/// Allocates a buffer for direct I/O.
pub(crate) fn aligned(length: usize) -> BytesMut {
    let mut buffer = BytesMut::zeroed(length + ALIGNMENT);
    let start = buffer.as_ptr().addr().wrapping_neg() % ALIGNMENT;
    buffer.truncate(start + length);
    buffer.split_off(start)
}

/// Copies data into a buffer for direct I/O.
pub(crate) fn aligned_copy(data: &[u8]) -> BytesMut {
    let mut buffer = aligned(data.len());
    buffer.copy_from_slice(data);
    buffer
}

/// Whether a request consists of whole blocks, as direct I/O requires.
pub(crate) fn is_block_aligned(offset: u64, length: u64) -> bool {
    offset.is_multiple_of(BLOCK_BYTES) && length.is_multiple_of(BLOCK_BYTES)
}

/// Reads exactly `length` bytes, bypassing the page cache.
pub(crate) fn read_exact_at(file: &File, length: usize, offset: u64) -> io::Result<Bytes> {
    let mut buffer = aligned(length);
    file.read_exact_at(&mut buffer, offset)?;
    Ok(buffer.freeze())
}

/// Writes all of `data`, bypassing the page cache.
pub(crate) fn write_all_at(file: &File, data: &[u8], offset: u64) -> io::Result<()> {
    file.write_all_at(&aligned_copy(data), offset)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strongest_identifier_wins() {
        let of = |known: &[(&str, &str)]| {
            let known: Vec<(String, String)> = known
                .iter()
                .map(|(name, text)| ((*name).to_owned(), (*text).to_owned()))
                .collect();
            let attribute = move |name: &str| {
                let found = known.iter().find(|(known, _)| known == name);
                found.map(|(_, text)| text.clone())
            };
            identity(attribute, 512)
        };
        let scsi = of(&[
            ("device/wwid", "t10.ATA     QEMU DISK  QM1 "),
            ("serial", "s"),
        ]);
        assert_eq!(scsi, ("t10.ATA_QEMU_DISK_QM1".into(), true));
        assert_eq!(of(&[("wwid", "eui.01")]), ("eui.01".into(), true));
        assert_eq!(
            of(&[("serial", "a b")]),
            ("size-512-serial-a_b".into(), false)
        );
        assert_eq!(of(&[]), ("size-512".into(), false));
    }

    #[test]
    fn non_device_is_refused_with_a_reason() {
        let url = |path: &str| DeviceUrl {
            path: path.into(),
            id: None,
        };
        for (path, attribute) in [
            ("/dev/null", "not a block device"),
            ("/dev/nowhere", "attached"),
        ] {
            let error = inspect(&url(path)).unwrap_err().to_string();
            assert!(error.contains(attribute), "{error}");
        }
    }

    #[test]
    fn direct_io_buffer_is_aligned() {
        for length in [0, 512, 4096, 65_536] {
            let buffer = aligned(length);
            assert_eq!(buffer.as_ptr().addr() % ALIGNMENT, 0);
            assert_eq!(buffer.len(), length);
        }
    }
}
