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

use bytes::Bytes;
use nix::errno::Errno;
use nix::fcntl::OFlag;
use nix::sys::stat::{major, minor};

use crate::volume::{DeviceUrl, device_id};

// Former name, kept for compatibility.
#[doc(hidden)]
pub use self::DeviceInfo as Facts;

/// What guests are told that a block has: they ask for whole ones.
const BLOCK_BYTES: u64 = 512;
/// Buffers of direct I/O begin at a multiple of this: a page suits every device.
const ALIGNMENT: usize = 4096;
/// A machine that was stopped a moment ago may still have the device: it is waited for so long...
const PREDECESSOR_MAX: Duration = Duration::from_secs(3);
/// ...and looked after this often.
const PREDECESSOR_PAUSE: Duration = Duration::from_millis(20);

/// Why a device cannot be a machine's disk.
#[derive(Debug, thiserror::Error)]
pub enum DeviceError {
    /// The path leads nowhere, or this user may not use it.
    #[error("cannot {what} the device {}: {source}; is it attached to this host?", path.display())]
    Io {
        /// The device.
        path: PathBuf,
        /// What was tried.
        what: &'static str,
        /// What the kernel said.
        source: io::Error,
    },
    /// It is something else.
    #[error("{} is {what}; specify a whole block device by its path in /dev/disk/by-id", path.display())]
    NotWhole {
        /// The path.
        path: PathBuf,
        /// What it is.
        what: &'static str,
    },
    /// The path is another device than the volume.
    #[error(
        "{} is a different device on this host: found {found}, but the volume is {expected}; the device was not used", path.display()
    )]
    Another {
        /// The path.
        path: PathBuf,
        /// What it is.
        found: String,
        /// What the volume's record says.
        expected: String,
    },
    /// This host uses it.
    #[error(
        "the device {} is in use on this host (mounted, swap, part of LVM or RAID, or attached to another VM); release it first (see: lsblk)", path.display()
    )]
    InUse {
        /// The device.
        path: PathBuf,
    },
    /// It has no room for anything else.
    #[error("the device {} is a single disk and cannot hold files; use another volume", path.display())]
    NoFiles {
        /// The device.
        path: PathBuf,
    },
    /// Its blocks are larger than guests are told.
    #[error(
        "the device {} has {block_bytes}-byte blocks, but guests need {BLOCK_BYTES}: reformat it with \
         {BLOCK_BYTES}-byte blocks (nvme format, sg_format), or configure the array to export that size", path.display()
    )]
    Blocks {
        /// The device.
        path: PathBuf,
        /// Of its logical blocks.
        block_bytes: u64,
    },
}

type Result<T> = std::result::Result<T, DeviceError>;

/// The properties that the kernel reports for a device.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeviceInfo {
    /// What tells it from others.
    pub id: String,
    /// Whether no other device in the world has this `id`.
    pub is_unique: bool,
    /// Bytes in all.
    pub size_bytes: u64,
    /// Whether it refuses writes.
    pub read_only: bool,
    number: u64,
}

/// Looks at the device that a volume's address names, without opening it.
///
/// # Errors
/// See [`DeviceError`]; also where it is not the one of the address.
pub fn look(url: &DeviceUrl) -> Result<DeviceInfo> {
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
    let facts = facts(path, &metadata)?;
    match &url.id {
        Some(expected) if *expected != facts.id => Err(DeviceError::Another {
            path: path.clone(),
            found: facts.id,
            expected: expected.clone(),
        }),
        _ => Ok(facts),
    }
}

fn facts(path: &Path, metadata: &Metadata) -> Result<DeviceInfo> {
    let number = metadata.rdev();
    let folder = PathBuf::from(format!(
        "/sys/dev/block/{}:{}",
        major(number),
        minor(number)
    ));
    if folder.join("partition").exists() {
        return Err(DeviceError::NotWhole {
            path: path.to_owned(),
            what: "a partition",
        });
    }
    let word = |name: &str| {
        let text = std::fs::read(folder.join(name)).ok()?;
        let text = String::from_utf8_lossy(&text).trim().to_owned();
        (!text.is_empty()).then_some(text)
    };
    let count = |name: &str| word(name).and_then(|text| text.parse::<u64>().ok());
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
    let (id, is_unique) = identity(word, size_bytes);
    Ok(DeviceInfo {
        id,
        is_unique,
        size_bytes,
        read_only: count("ro") == Some(1),
        number,
    })
}

/// The best that the kernel has to tell a device from others, and whether that is its alone.
fn identity(word: impl Fn(&str) -> Option<String>, size_bytes: u64) -> (String, bool) {
    // Multipath and LVM, RAID, NVMe, SCSI (SAS, iSCSI, Fibre Channel), cards.
    let unique = ["dm/uuid", "md/uuid", "wwid", "device/wwid", "device/cid"];
    if let Some(id) = unique.into_iter().find_map(&word) {
        return (device_id(&id), true);
    }
    // Whoever made a virtual disk chose its serial number, and a file's path is that of one host.
    let weak = [("serial", "serial"), ("loop/backing_file", "loop")];
    let weak = weak
        .into_iter()
        .find_map(|(name, kind)| Some(format!("-{kind}-{}", word(name)?)));
    let id = format!("size-{size_bytes}{}", weak.unwrap_or_default());
    (device_id(&id), false)
}

/// Makes sure that nothing on this host uses a device, for this moment.
///
/// # Errors
/// See [`DeviceError`].
pub fn check_free(url: &DeviceUrl) -> Result<DeviceInfo> {
    let facts = look(url)?;
    open_as(url, &facts, OFlag::O_EXCL).map(|_| facts)
}

/// Opens a device for a machine; `arrives`: it is still another monitor's, on another host or on this one. As long as the file
/// is open nothing on this host can mount the device. Blocks.
///
/// # Errors
/// See [`DeviceError`].
pub fn open(url: &DeviceUrl, arrives: bool) -> Result<(File, u64)> {
    let facts = look(url)?;
    let deadline = Instant::now() + PREDECESSOR_MAX;
    let mut looked_again = false;
    let file = loop {
        match open_as(url, &facts, OFlag::O_EXCL) {
            Err(DeviceError::InUse { .. }) if is_a_monitors(&url.path) => {
                if arrives {
                    break open_as(url, &facts, OFlag::empty())?;
                }
                if Instant::now() >= deadline {
                    return Err(DeviceError::InUse {
                        path: url.path.clone(),
                    });
                }
                std::thread::sleep(PREDECESSOR_PAUSE);
            }
            // A monitor may have let it go between the two looks.
            Err(DeviceError::InUse { .. }) if !looked_again => looked_again = true,
            opened => break opened?,
        }
    };
    // Shared, as udev has it while it looks: whoever is about to write a partition table waits or gives up.
    match file.try_lock_shared() {
        Err(TryLockError::WouldBlock) => Err(DeviceError::InUse {
            path: url.path.clone(),
        }),
        _ => Ok((file, facts.size_bytes)),
    }
}

fn open_as(url: &DeviceUrl, facts: &DeviceInfo, how: OFlag) -> Result<File> {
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
    if opened.rdev() != facts.number {
        return Err(failed(io::Error::other(
            "it was replaced by another device",
        )));
    }
    Ok(file)
}

/// Whether it is a monitor that has a device: each holds this lock, and a mount does not.
fn is_a_monitors(path: &Path) -> bool {
    let file = File::open(path);
    file.is_ok_and(|file| matches!(file.try_lock(), Err(TryLockError::WouldBlock)))
}

/// A buffer of direct I/O for so many bytes, and where in it they begin.
fn aligned(length: usize) -> (Vec<u8>, usize) {
    let buffer = vec![0; length + ALIGNMENT];
    let start = buffer.as_ptr().addr().wrapping_neg() % ALIGNMENT;
    (buffer, start)
}

/// Whether a request is one of whole blocks, as direct I/O takes them.
pub(crate) fn is_whole(offset: u64, length: u64) -> bool {
    offset.is_multiple_of(BLOCK_BYTES) && length.is_multiple_of(BLOCK_BYTES)
}

/// Reads exactly `length` bytes past the page cache.
pub(crate) fn read_exact_at(file: &File, length: usize, offset: u64) -> io::Result<Bytes> {
    let (mut buffer, start) = aligned(length);
    file.read_exact_at(&mut buffer[start..start + length], offset)?;
    Ok(Bytes::from(buffer).slice(start..start + length))
}

/// Writes all of `data` past the page cache.
pub(crate) fn write_all_at(file: &File, data: &[u8], offset: u64) -> io::Result<()> {
    let (mut buffer, start) = aligned(data.len());
    let place = &mut buffer[start..start + data.len()];
    place.copy_from_slice(data);
    file.write_all_at(place, offset)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_device_is_told_by_the_best_that_the_kernel_has() {
        let of = |known: &[(&str, &str)]| {
            let known: Vec<(String, String)> = known
                .iter()
                .map(|(name, text)| ((*name).to_owned(), (*text).to_owned()))
                .collect();
            let word = move |name: &str| {
                let found = known.iter().find(|(known, _)| known == name);
                found.map(|(_, text)| text.clone())
            };
            identity(word, 512)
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
    fn what_is_no_whole_device_is_refused_by_what_it_is() {
        let url = |path: &str| DeviceUrl {
            path: path.into(),
            id: None,
        };
        for (path, word) in [
            ("/dev/null", "not a block device"),
            ("/dev/nowhere", "attached"),
        ] {
            let error = look(&url(path)).unwrap_err().to_string();
            assert!(error.contains(word), "{error}");
        }
    }

    #[test]
    fn a_buffer_begins_where_direct_io_wants_it() {
        for length in [0, 512, 4096, 65_536] {
            let (buffer, start) = aligned(length);
            assert_eq!(buffer[start..].as_ptr().addr() % ALIGNMENT, 0);
            assert!(buffer.len() >= start + length);
        }
    }
}
