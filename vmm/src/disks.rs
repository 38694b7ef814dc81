//! Opens the disks and snapshot files that the machine file lists.

use std::sync::{Arc, Mutex, MutexGuard};

use async_trait::async_trait;
use cluster_model::ids::Token;
use host_util::lock::MutexExt;
use migration_core::HostError;
use monitor_core::hypervisor::DiskFiles;
use storage_disk::dialer::Dialer;
use storage_disk::disk::{Disk, DiskSpec, LocalDisk, LocalFile, StorageRoutes, open_disk};
use storage_disk::snapshot::SnapshotWriter;
use storage_disk::watched::WatchedDisk;

use crate::build_error::BuildError;
use crate::passed_files::PassedFiles;
use crate::spec::{MachineDisk, MachineImage, ValidatedSpec};

/// Opens further files while the VM runs: snapshots, images, and added or moved disks.
#[derive(Clone, Debug)]
pub struct VolumeFiles {
    spec: ValidatedSpec,
    /// Local files, which a confined monitor cannot open itself.
    handed: PassedFiles,
    /// Each disk's current location.
    disks: Arc<Mutex<Vec<DiskSpec>>>,
}

impl VolumeFiles {
    pub fn new(spec: ValidatedSpec, handed: PassedFiles) -> VolumeFiles {
        let disks = Arc::new(Mutex::new(spec.disks().to_vec()));
        VolumeFiles {
            spec,
            handed,
            disks,
        }
    }

    fn disks(&self) -> MutexGuard<'_, Vec<DiskSpec>> {
        self.disks.locked()
    }

    pub(crate) fn passed(&self) -> &PassedFiles {
        &self.handed
    }

    /// Records a hot-added disk.
    pub(crate) fn insert(&self, number: usize, disk: &MachineDisk) -> Result<(), HostError> {
        let (disk, mut disks) = (self.spec.later_disk(disk, Token::NONE)?, self.disks());
        let number = number.min(disks.len());
        disks.insert(number, disk);
        Ok(())
    }

    /// Forgets a hot-removed disk.
    pub(crate) fn remove(&self, number: usize) {
        self.disks().remove(number);
    }

    /// Opens a snapshot file on the volume of `disk`.
    pub async fn open(
        &self,
        disk: usize,
        path: &str,
        token: Token,
        ways: Option<&StorageRoutes>,
    ) -> Result<Arc<dyn Disk>, HostError> {
        let known = self.disks().get(disk).cloned().ok_or("no such disk")?;
        let mut open = known.snapshot(path.parse()?, token);
        open.arrives = false;
        if let Some(ways) = ways {
            // A brokered volume has no direct route, so a list without it is outdated.
            let known = open.relay.take().filter(|_| open.volume.is_brokered());
            open.relay = ways.get(&open.volume).cloned().or(known);
        }
        self.open_as(&open).await
    }

    /// Opens an image for reading.
    pub async fn open_image(&self, image: &MachineImage) -> Result<Arc<dyn Disk>, HostError> {
        self.open_as(&self.spec.image(image)?).await
    }

    async fn open_as(&self, open: &DiskSpec) -> Result<Arc<dyn Disk>, HostError> {
        if open.volume.is_served() {
            return Ok(open_disk(open, &dialer(&self.spec)).await?);
        }
        let file = self.handed.take(open.path.as_str());
        let file = file.ok_or("clusterd has not passed the file to the monitor")?;
        Ok(Arc::new(LocalDisk::from_file(file, open)))
    }
}

#[async_trait]
impl DiskFiles for VolumeFiles {
    async fn open(&self, file: &MachineDisk, token: Token) -> Result<Arc<dyn Disk>, HostError> {
        let opened = self.open_as(&self.spec.later_disk(file, token)?).await?;
        let (found, expected) = (opened.size_bytes(), file.size_bytes);
        if found != expected {
            return Err(format!("{} has {found} bytes, expected {expected}", file.path).into());
        }
        Ok(opened)
    }

    fn relocate(&self, disk: usize, file: &MachineDisk) {
        // It was validated when it was opened.
        if let Ok(moved) = self.spec.later_disk(file, Token::NONE)
            && let Some(known) = self.disks().get_mut(disk)
        {
            *known = moved;
        }
    }
}

fn dialer(spec: &ValidatedSpec) -> Dialer {
    let address = spec.file().node_address;
    address.map_or_else(Dialer::default, Dialer::from_source)
}

/// Returns the numbers of the disks that an incoming migration copies.
fn arriving_disks(spec: &ValidatedSpec) -> &[usize] {
    let incoming = spec.file().incoming.as_ref();
    incoming.map_or(&[], |incoming| &incoming.disks)
}

/// Returns those disks' snapshot files, in the order in which the source sends them.
pub(crate) fn arriving_snapshots(spec: &ValidatedSpec) -> impl Iterator<Item = &DiskSpec> {
    let disks = arriving_disks(spec).iter();
    let snapshots = disks.filter_map(|number| spec.snapshots().get(*number));
    snapshots.flatten().map(|snapshot| &snapshot.disk)
}

/// Opens second handles for the disks and snapshot files that an incoming migration copies.
pub async fn open_copies(
    spec: &ValidatedSpec,
    local_disks: &[Option<LocalFile>],
) -> Result<Vec<Arc<dyn Disk>>, BuildError> {
    let mut arriving = Vec::new();
    for &number in arriving_disks(spec) {
        let open = spec.disks().get(number);
        arriving.push((number, open.ok_or(BuildError::NoSuchDisk { number })?));
    }
    arriving.extend((spec.disks().len()..).zip(arriving_snapshots(spec)));
    let mut copies: Vec<Arc<dyn Disk>> = Vec::new();
    for (number, open) in arriving {
        copies.push(match local_disks.get(number) {
            Some(Some(file)) => {
                let file = file.try_clone().map_err(BuildError::DiskHandle)?;
                Arc::new(LocalDisk::from_file(file, open))
            }
            _ => open_disk(open, &dialer(spec)).await?,
        });
    }
    Ok(copies)
}

/// Opens the VM's disks in order, with their snapshots.
pub async fn open_disks(
    spec: &ValidatedSpec,
    local_disks: Vec<Option<LocalFile>>,
    local_snapshots: Vec<Vec<Option<LocalFile>>>,
) -> Result<Vec<Arc<WatchedDisk>>, BuildError> {
    let dialer = dialer(spec);
    let mut disks = Vec::new();
    let mut local_snapshots = local_snapshots.into_iter();
    let opened = local_disks
        .into_iter()
        .chain(std::iter::repeat_with(|| None));
    for (index, ((open, recorded), file)) in spec
        .disks()
        .iter()
        .zip(&spec.file().disks)
        .zip(opened)
        .enumerate()
    {
        let disk: Arc<dyn Disk> = match file {
            Some(file) => Arc::new(LocalDisk::from_file(file, open)),
            None => open_disk(open, &dialer).await?,
        };
        let (found, expected) = (disk.size_bytes(), recorded.size_bytes);
        if found != expected {
            return Err(BuildError::DiskSize {
                index,
                found,
                expected,
            });
        }
        let snapshots = spec.snapshots().get(index).into_iter().flatten();
        let files = local_snapshots.next().unwrap_or_default();
        let mut kept = Vec::new();
        for (snapshot, file) in snapshots.zip(files) {
            let file: Arc<dyn Disk> = match file {
                Some(file) => Arc::new(LocalDisk::from_file(file, &snapshot.disk)),
                None => open_disk(&snapshot.disk, &dialer).await?,
            };
            kept.push(SnapshotWriter::new(
                snapshot.id,
                snapshot.keeps,
                file,
                found,
            ));
        }
        disks.push(Arc::new(WatchedDisk::new(disk, kept)));
    }
    Ok(disks)
}

// Public paths of earlier releases.
#[doc(hidden)]
pub use self::VolumeFiles as OtherFiles;
