//! Opens a LUN of this host, and finds its identity and its paths in sysfs.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, Metadata, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::{FileTypeExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use cluster_model::storage::lun::HostKey;
use lun_layout::{Buffer, Device, DirectFile, Identity, Lun, LunError, SCRATCH_OFFSET};
use storage_disk::aio::Queue;
use storage_disk::device::{self, DeviceError};
use storage_disk::volume::{LunUrl, device_id};

use crate::array::{Array, Attach, Registrations};
use crate::error::{Result, ServerError};
use crate::scsi::{ScsiPath, discard, is_conflict};

/// The limit on one LUN's asynchronous requests in the kernel. The default `fs.aio-max-nr` allows 64 such queues.
const QUEUE_DEPTH: usize = 1024;

/// A volume's device on this host.
#[derive(Clone, Debug)]
pub struct HostDevice {
    pub url: LunUrl,
    pub usage: Use,
}

/// The purpose for which a device is opened.
#[derive(Clone, Debug)]
pub enum Use {
    /// Reads beside any server. Writes fail, and there are no reservations.
    Read,
    /// Excludes every other writer on this host. A block device does that itself; a regular file, which all hosts of a
    /// development cluster share, needs this lock file.
    Write { lock: PathBuf },
}

/// The facts about a device that need no write.
#[derive(Clone, Debug)]
pub struct Inspected {
    /// The address with the device's identifier, if it has one.
    pub url: LunUrl,
    /// Whether that identifier is globally unique.
    pub is_unique: bool,
    pub size_bytes: u64,
    pub label: Option<Identity>,
}

#[derive(Debug, thiserror::Error)]
#[error("the path {0} leads to another LUN; check the array's LUN mapping")]
struct ForeignPath(String);

struct OpenDevice {
    data: Arc<DirectFile>,
    /// Started at the first use.
    queue: OnceLock<Option<Arc<Queue<Buffer>>>>,
    path: PathBuf,
    metadata: Metadata,
    /// The identifier that the paths had when the device was opened.
    wwid: Option<String>,
    is_writable: bool,
    /// The kernel releases it when the last thread of this process has exited, and so after its last write.
    _lock: Option<File>,
}

impl HostDevice {
    /// Identifies the device, and reads its label. Fails if it has neither a label nor blank ends. Blocks.
    pub fn inspect(url: &LunUrl) -> Result<Inspected> {
        let host = HostDevice {
            url: url.clone(),
            usage: Use::Read,
        };
        let (device, mut url) = (host.open()?, url.clone());
        let is_unique;
        (url.device.id, is_unique) = host.identify(&device.metadata)?;
        let label = if url.is_whole {
            None
        } else {
            match Lun::identify(&device) {
                Err(LunError::NoLabel) => Lun::check_blank(&device).map(|()| None)?,
                label => Some(label?),
            }
        };
        Ok(Inspected {
            url,
            is_unique,
            size_bytes: device.size_bytes()?,
            label,
        })
    }

    /// Returns the identifier and whether it is unique. Fails if the address has another.
    fn identify(&self, metadata: &Metadata) -> Result<(Option<String>, bool)> {
        let url = &self.url.device;
        if self.url.is_whole {
            let info = device::inspect(url)?;
            return Ok((Some(info.id), info.is_unique));
        }
        let is_partition = sysfs(metadata).is_some_and(|it| it.join("partition").exists());
        if is_partition || !(metadata.is_file() || metadata.file_type().is_block_device()) {
            let what = if is_partition {
                "a partition"
            } else {
                "not a block device"
            };
            let path = url.path.clone();
            return Err(DeviceError::NotWhole { path, what }.into());
        }
        // The paths have the array's identifier, whether or not this host uses multipath. A label alone would not
        // distinguish the LUN from an array's snapshot of it.
        let mut ids = scsi_paths(metadata).into_iter().chain(sysfs(metadata));
        let found = ids
            .find_map(|path| attribute(&path, "device/wwid").or_else(|| attribute(&path, "wwid")));
        let found = found.map(|id| device_id(&id));
        match &url.id {
            Some(expected) if found.as_ref() != Some(expected) => Err(DeviceError::Another {
                path: url.path.clone(),
                found: found
                    .unwrap_or_else(|| "a device without an identifier or a working path".into()),
                expected: expected.clone(),
            }
            .into()),
            _ => Ok((found.clone(), found.is_some())),
        }
    }

    fn open(&self) -> Result<OpenDevice> {
        let path = &self.url.device.path;
        let failed = |source: io::Error| match source.raw_os_error() {
            Some(libc::EBUSY) => ServerError::InUse(path.clone()),
            _ => DeviceError::Io {
                path: path.clone(),
                what: "open",
                source,
            }
            .into(),
        };
        // Opening a FIFO or a terminal could block, or have an effect.
        let metadata = fs::metadata(path).map_err(failed)?;
        self.identify(&metadata)?;
        // This comes first, because the device may take the last free descriptor.
        let paths = scsi_paths(&metadata);
        let wwid = paths.iter().find_map(|it| attribute(it, "device/wwid"));
        let (mut options, mut lock) = (OpenOptions::new(), None);
        match &self.usage {
            Use::Read => {}
            Use::Write { lock: path } if metadata.is_file() => {
                let file = lock.insert(File::create(path).map_err(failed)?);
                if let Err(TryLockError::WouldBlock) = file.try_lock() {
                    return Err(ServerError::InUse(self.url.device.path.clone()));
                }
                options.write(true);
            }
            Use::Write { .. } => drop(options.write(true).custom_flags(libc::O_EXCL)),
        }
        let file = options.read(true).open(path).map_err(failed)?;
        if !is_same(&file.metadata()?, &metadata) {
            return Err(failed(io::Error::other(
                "it was replaced by another device",
            )));
        }
        Ok(OpenDevice {
            data: Arc::new(DirectFile::new(file).map_err(failed)?),
            queue: OnceLock::new(),
            path: path.clone(),
            metadata,
            wwid,
            is_writable: !matches!(self.usage, Use::Read),
            _lock: lock,
        })
    }
}

impl Attach for HostDevice {
    fn attach(&self) -> Result<Arc<dyn Array>> {
        Ok(Arc::new(self.open()?))
    }
}

fn is_same(one: &Metadata, other: &Metadata) -> bool {
    if one.is_file() {
        (one.dev(), one.ino()) == (other.dev(), other.ino())
    } else {
        one.rdev() == other.rdev()
    }
}

fn sysfs(metadata: &Metadata) -> Option<PathBuf> {
    let (major, minor) = (libc::major(metadata.rdev()), libc::minor(metadata.rdev()));
    let is_device = metadata.file_type().is_block_device();
    fs::canonicalize(format!("/sys/dev/block/{major}:{minor}"))
        .ok()
        .filter(|_| is_device)
}

fn attribute(directory: &Path, name: &str) -> Option<String> {
    let text = fs::read(directory.join(name)).ok()?;
    Some(String::from_utf8_lossy(&text).trim().to_owned()).filter(|text| !text.is_empty())
}

/// Lists the sysfs directories of a SCSI disk, or of the paths of a multipath device.
fn scsi_paths(metadata: &Metadata) -> Vec<PathBuf> {
    let Some(own) = sysfs(metadata) else {
        return Vec::new();
    };
    // Multipath is the only request-based target. A logical volume has SCSI disks below it too, but a reservation
    // would cover more than the volume.
    let is_named = attribute(&own, "dm/uuid").is_some_and(|uuid| uuid.starts_with("mpath-"));
    let is_multipath = own.join("dm").exists() && (is_named || own.join("mq").exists());
    let mut paths = if is_multipath {
        let slaves = fs::read_dir(own.join("slaves")).into_iter().flatten();
        slaves.flatten().map(|entry| entry.path()).collect()
    } else {
        vec![own]
    };
    paths.retain(|path| path.join("device/scsi_disk").exists());
    paths.sort();
    paths
}

impl OpenDevice {
    /// Opens a path, and checks that the array has not given its LUN number to another LUN.
    fn open_verified(&self, name: &str) -> io::Result<ScsiPath> {
        let path = open_path(name)?;
        if let Some(("naa" | "eui", digits)) = self.wwid.as_ref().and_then(|it| it.split_once('.'))
            && !path.leads_to(digits)?
        {
            return Err(io::Error::other(ForeignPath(name.to_owned())));
        }
        Ok(path)
    }

    /// Runs a command on each working path. Fails if one leads to another LUN, because multipath would write to it.
    fn on_each_path(
        &self,
        command: impl Fn(&ScsiPath) -> io::Result<()>,
    ) -> io::Result<BTreeMap<String, io::Result<()>>> {
        let run = |name: String| match self.open_verified(&name) {
            Err(error) if error.get_ref().is_some_and(|it| it.is::<ForeignPath>()) => Err(error),
            path => Ok((name, path.and_then(|path| command(&path)))),
        };
        self.paths().into_iter().map(run).collect()
    }

    /// Runs a command on the first path that answers.
    fn on_any_path<T>(&self, command: impl Fn(&ScsiPath) -> io::Result<T>) -> io::Result<T> {
        let mut result = Err(no_path());
        for name in self.paths() {
            result = open_path(&name).and_then(|path| command(&path));
            if result.is_ok() {
                break;
            }
        }
        result
    }
}

fn no_path() -> io::Error {
    io::Error::other("no path to the LUN is working")
}

fn open_path(name: &str) -> io::Result<ScsiPath> {
    ScsiPath::open(&Path::new("/dev").join(name))
}

impl Array for OpenDevice {
    fn registrations(&self) -> io::Result<Option<Registrations>> {
        // A SCSI disk seems to have no paths while sysfs cannot be read, as in a process that is short of descriptors.
        let is_scsi = self.wwid.is_some() || !scsi_paths(&self.metadata).is_empty();
        if !self.is_writable || !is_scsi {
            return Ok(None);
        }
        let read = self.on_any_path(|path| {
            Ok(Registrations {
                keys: path.keys()?,
                is_reserved: path.is_reserved()?,
            })
        });
        match read {
            Err(error) if error.kind() == io::ErrorKind::Unsupported => Ok(None),
            read => read.map(Some),
        }
    }

    // A path that fails here refuses a write later, which makes the server register again.
    fn register(&self, key: HostKey) -> io::Result<()> {
        self.on_each_path(|path| path.register(key))?
            .into_values()
            .reduce(io::Result::or)
            .unwrap_or_else(|| Err(no_path()))?;
        if self.on_any_path(ScsiPath::is_reserved)? {
            Ok(())
        } else {
            self.on_any_path(|path| path.reserve(key))
        }
    }

    fn refused_paths(&self) -> io::Result<BTreeSet<String>> {
        let mut results =
            self.on_each_path(|path| path.write_sector(SCRATCH_OFFSET, self.sector_bytes()))?;
        // Multipath avoids a path with any other error, such as a standby path.
        results.retain(|_, result| result.as_ref().is_err_and(is_conflict));
        Ok(results.into_keys().collect())
    }

    fn verify_paths(&self) -> io::Result<()> {
        self.on_each_path(|_| Ok(())).map(drop)
    }

    fn renew(&self, name: &str, key: HostKey) -> io::Result<()> {
        let register = |name: &str| {
            let path = self.open_verified(name)?;
            path.register(key).map(|()| path)
        };
        // In this order, a preempt that removes the other path's registration also removes this one. So the
        // registration that this host removes is never the last.
        let path = register(name)?;
        let mut others = self.paths().into_iter().filter(|other| other != name);
        if !others.any(|other| register(&other).is_ok()) {
            return Err(io::Error::other("this host has no other working path"));
        }
        path.register(HostKey(0))?;
        path.register(key)
    }

    fn is_persistent(&self) -> io::Result<bool> {
        self.on_any_path(ScsiPath::is_persistent)
    }

    fn preempt(&self, key: HostKey, victim: HostKey) -> io::Result<()> {
        match self.on_any_path(|path| path.preempt(key, victim)) {
            // Another host may have been faster.
            Err(error) if is_conflict(&error) => Ok(()),
            result => result,
        }
    }

    fn paths(&self) -> BTreeSet<String> {
        let mut paths = scsi_paths(&self.metadata);
        paths.retain(|path| attribute(path, "device/state").is_some_and(|it| it == "running"));
        let names = paths.iter().filter_map(|path| path.file_name()?.to_str());
        names.map(str::to_owned).collect()
    }

    fn is_replaced(&self) -> bool {
        fs::metadata(&self.path).is_ok_and(|now| !is_same(&self.metadata, &now))
    }

    fn queue(&self) -> Option<Arc<Queue<Buffer>>> {
        let start = || Queue::start(self.data.clone(), QUEUE_DEPTH).map(Arc::new);
        self.queue.get_or_init(start).clone()
    }
}

impl Device for OpenDevice {
    fn size_bytes(&self) -> io::Result<u64> {
        self.data.size_bytes()
    }

    fn sector_bytes(&self) -> u64 {
        self.data.sector_bytes()
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.data.read_at(buffer, offset)
    }

    fn write_at(&self, data: &[u8], offset: u64) -> io::Result<()> {
        self.data.write_at(data, offset)
    }

    fn zero(&self, offset: u64, length: u64) -> io::Result<()> {
        self.data.zero(offset, length)
    }

    // Linux punches a hole in a SCSI disk only if the array promises that it reads as zeroes.
    fn unmap(&self, offset: u64, length: u64) -> io::Result<bool> {
        if self.metadata.is_file() {
            self.data.unmap(offset, length)
        } else {
            discard(&self.data, offset, length)
        }
    }

    // An array refuses SYNCHRONIZE CACHE from a host that is not registered.
    fn flush(&self) -> io::Result<()> {
        if self.is_writable {
            self.data.flush()
        } else {
            Ok(())
        }
    }
}
