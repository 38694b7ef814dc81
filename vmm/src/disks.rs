//! Opens the disks and snapshot files that the machine file lists.

use std::sync::{Arc, Mutex, MutexGuard};

use async_trait::async_trait;
use cluster_model::ids::Token;
use cluster_model::replicated::state::Bus;
use host_util::lock::MutexExt;
use migration_core::HostError;
use monitor_core::hypervisor::DiskFiles;
use storage_disk::backed::{BackedDisk, BackingFiles};
use storage_disk::dialer::Dialer;
use storage_disk::disk::{
    Disk, DiskSpec, LocalDisk, LocalFile, OpenError, StorageRoutes, open_disk,
};
use storage_disk::snapshot::SnapshotWriter;
use storage_disk::watched::WatchedDisk;
use tokio::runtime::Handle;

use crate::build_error::BuildError;
use crate::builtin::machine::AssembleError;
use crate::disk_server::DiskThread;
use crate::passed_files::PassedFiles;
use crate::spec::{MachineDisk, MachineImage, ValidatedSpec};

/// Opens further files while the VM runs: snapshots, images, and added or moved disks.
#[derive(Clone, Debug)]
pub struct VolumeFiles {
    spec: ValidatedSpec,
    /// Local files, which a confined monitor cannot open itself.
    handed: PassedFiles,
    disks: Arc<Mutex<Vec<KnownDisk>>>,
    /// The thread of the hot-added disk that was opened last, until that disk is inserted.
    added: Arc<Mutex<Option<DiskThread>>>,
}

/// One disk of the VM.
#[derive(Clone, Debug)]
struct KnownDisk {
    /// Its current location.
    spec: DiskSpec,
    /// The thread for all its files; `None` if the driver uses the monitor's runtime.
    thread: Option<DiskThread>,
}

impl VolumeFiles {
    pub fn new(spec: ValidatedSpec, handed: PassedFiles) -> VolumeFiles {
        VolumeFiles::on_threads(&[], spec, handed)
    }

    /// Like [`VolumeFiles::new`], for disks that were opened on `threads`.
    pub(crate) fn on_threads(
        threads: &[DiskThread],
        spec: ValidatedSpec,
        handed: PassedFiles,
    ) -> VolumeFiles {
        let disks = spec.disks().iter().enumerate();
        let disks = disks.map(|(number, disk)| KnownDisk {
            spec: disk.clone(),
            thread: threads.get(number).cloned(),
        });
        VolumeFiles {
            disks: Arc::new(Mutex::new(disks.collect())),
            added: Arc::default(),
            spec,
            handed,
        }
    }

    fn disks(&self) -> MutexGuard<'_, Vec<KnownDisk>> {
        self.disks.locked()
    }

    pub(crate) fn spec(&self) -> &ValidatedSpec {
        &self.spec
    }

    pub(crate) fn passed(&self) -> &PassedFiles {
        &self.handed
    }

    /// Records the disk that [`DiskFiles::open`] has just opened, and returns its thread.
    pub(crate) fn insert(
        &self,
        number: usize,
        disk: &MachineDisk,
    ) -> Result<DiskThread, HostError> {
        let thread = self.added.locked().take().ok_or("the disk is not open")?;
        let disk = KnownDisk {
            spec: self.spec.later_disk(disk, Token::NONE)?,
            thread: Some(thread.clone()),
        };
        let mut disks = self.disks();
        let number = number.min(disks.len());
        disks.insert(number, disk);
        Ok(thread)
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
        routes: Option<&StorageRoutes>,
    ) -> Result<Arc<dyn Disk>, HostError> {
        let known = self.disks().get(disk).cloned().ok_or("no such disk")?;
        let mut open = known.spec.snapshot(path.parse()?, token);
        open.arrives = false;
        follow_routes(&mut open, routes);
        self.open_as(known.thread.as_ref(), &open, Role::Auxiliary)
            .await
    }

    /// Opens an image for reading.
    pub async fn open_image(&self, image: &MachineImage) -> Result<Arc<dyn Disk>, HostError> {
        self.open_as(None, &self.spec.image(image)?, Role::Auxiliary)
            .await
    }

    async fn open_as(
        &self,
        thread: Option<&DiskThread>,
        open: &DiskSpec,
        role: Role,
    ) -> Result<Arc<dyn Disk>, HostError> {
        let file = if open.volume.kind().is_served() {
            None
        } else {
            let file = self.handed.take(open.path.as_str());
            Some(file.ok_or("clusterd has not passed the file to the monitor")?)
        };
        Ok(open_file(thread, open, file, role, &dialer(&self.spec)).await?)
    }

    async fn open_sized(
        &self,
        thread: Option<&DiskThread>,
        file: &MachineDisk,
        token: Token,
    ) -> Result<Arc<dyn Disk>, HostError> {
        let open = self.spec.later_disk(file, token)?;
        let opened = self.open_as(thread, &open, Role::of(file)).await?;
        let (found, expected) = (opened.size_bytes(), file.size_bytes);
        if found != expected {
            return Err(format!("{} has {found} bytes, expected {expected}", file.path).into());
        }
        Ok(opened)
    }
}

#[async_trait]
impl DiskFiles for VolumeFiles {
    async fn open(&self, file: &MachineDisk, token: Token) -> Result<Arc<dyn Disk>, HostError> {
        let thread = DiskThread::start().await.map_err(AssembleError::Host)?;
        let opened = self.open_sized(Some(&thread), file, token).await?;
        *self.added.locked() = Some(thread);
        Ok(opened)
    }

    async fn open_copy(
        &self,
        disk: usize,
        file: &MachineDisk,
        token: Token,
    ) -> Result<Arc<dyn Disk>, HostError> {
        let known = self.disks().get(disk).cloned().ok_or("no such disk")?;
        self.open_sized(known.thread.as_ref(), file, token).await
    }

    fn relocate(&self, disk: usize, file: &MachineDisk) {
        // It was validated when it was opened.
        if let Ok(moved) = self.spec.later_disk(file, Token::NONE)
            && let Some(known) = self.disks().get_mut(disk)
        {
            known.spec = moved;
        }
    }
}

/// The purpose of a file, which decides whether it uses the page cache on a local volume.
#[derive(Clone, Copy)]
enum Role {
    /// A guest's disk, which uses direct I/O.
    Disk,
    /// An image, whose cached pages VMs share, or a file that is not worth an AIO queue: a snapshot, block map or NVRAM.
    Auxiliary,
}

impl Role {
    fn of(file: &MachineDisk) -> Role {
        // A storage migration describes a snapshot file as its disk with another path.
        let is_snapshot = file.snapshots.iter().any(|it| it.path == file.path);
        if is_snapshot || file.bus == Bus::Nvram {
            Role::Auxiliary
        } else {
            Role::Disk
        }
    }
}

/// Opens a served file on `thread`, or else on the current runtime. A `local` file has no tasks of its own.
async fn open_file(
    thread: Option<&DiskThread>,
    spec: &DiskSpec,
    local: Option<LocalFile>,
    role: Role,
    dialer: &Dialer,
) -> Result<Arc<dyn Disk>, OpenError> {
    match (local, thread) {
        (Some(file), _) => {
            // With blocking threads for each disk, a VM with many disks could exceed its cgroup's limit on tasks.
            let disk = LocalDisk::from_file(file, spec).blocking_on(Handle::current());
            Ok(Arc::new(match role {
                Role::Disk => disk.with_direct_io(),
                Role::Auxiliary => disk,
            }))
        }
        (None, Some(thread)) => thread.open(spec, dialer).await,
        (None, None) => open_disk(spec, dialer).await,
    }
}

/// Selects the relay for opening a file, if `clusterd` has sent any routes.
pub(crate) fn follow_routes(spec: &mut DiskSpec, routes: Option<&StorageRoutes>) {
    if let Some(routes) = routes {
        // A brokered volume has no direct route, so a list without it is outdated.
        let known = spec
            .relay
            .take()
            .filter(|_| spec.volume.kind().needs_broker());
        spec.relay = routes.get(&spec.volume).cloned().or(known);
    }
}

pub(crate) fn dialer(spec: &ValidatedSpec) -> Dialer {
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

/// Returns the names under which a backed disk's local image and block map are handed over. No file name has a colon.
pub(crate) fn backing_names(disk: usize) -> [String; 2] {
    [format!("image:{disk}"), format!("map:{disk}")]
}

/// Opens the VM's disks in order, with their snapshots.
pub async fn open_disks(
    spec: &ValidatedSpec,
    local_disks: Vec<Option<LocalFile>>,
    local_snapshots: Vec<Vec<Option<LocalFile>>>,
) -> Result<Vec<Arc<WatchedDisk>>, BuildError> {
    let handed = PassedFiles::default();
    open_disks_on(&[], spec, (local_disks, local_snapshots, &handed)).await
}

/// An entry is `None` unless its file is on a local volume.
type LocalFiles = Vec<Option<LocalFile>>;

/// Like [`open_disks`], and opens the files of each disk on its thread. `handed` has the local images and block maps.
pub(crate) async fn open_disks_on(
    threads: &[DiskThread],
    spec: &ValidatedSpec,
    (local_disks, local_snapshots, handed): (LocalFiles, Vec<LocalFiles>, &PassedFiles),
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
        let thread = threads.get(index);
        let disk = open_file(thread, open, file, Role::of(recorded), &dialer).await?;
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
        for ((snapshot, file), listed) in snapshots.zip(files).zip(&recorded.snapshots) {
            let file = open_file(thread, &snapshot.disk, file, Role::Auxiliary, &dialer).await?;
            kept.push(SnapshotWriter::new(
                snapshot.id,
                snapshot.keeps,
                file,
                listed.disk_bytes.unwrap_or(found),
            ));
        }
        let (volume, path) = (recorded.volume.clone(), recorded.path.clone());
        let disk = match spec.backing(index)? {
            None => WatchedDisk::new(disk, kept),
            Some([image, map]) => {
                let [local_image, local_map] = backing_names(index).map(|name| handed.take(&name));
                let backing = BackingFiles {
                    image: open_file(thread, &image, local_image, Role::Auxiliary, &dialer).await?,
                    map: open_file(thread, &map, local_map, Role::Auxiliary, &dialer).await?,
                };
                let expected = (recorded.backing.as_ref()).map_or(0, |it| it.image.file.size_bytes);
                if backing.image.size_bytes() < expected {
                    let problem = format!("the image of disk {index} is truncated");
                    return Err(BuildError::Pc(problem.into()));
                }
                let disk = BackedDisk::new(disk, backing);
                let disk = disk.map_err(|source| BuildError::Pc(source.into()))?;
                WatchedDisk::over_backed(disk, map.path.to_string(), kept)
            }
        };
        disks.push(Arc::new(disk.with_location(volume, path)));
    }
    Ok(disks)
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::path::Path;

    use rustix::fs::{AtFlags, CWD, StatxFlags, statx};
    use serde_json::json;
    use tempfile::TempDir;

    use super::*;

    const MIB: u64 = 1 << 20;

    fn resize(directory: &TempDir, path: &str, bytes: u64) {
        let file = File::create(directory.path().join(path)).unwrap();
        file.set_len(bytes).unwrap();
    }

    /// Creates `db.raw`, which is linked to `image.raw`.
    fn linked_disk() -> (TempDir, ValidatedSpec) {
        let directory = tempfile::tempdir().unwrap();
        let described = |path: &str| {
            json!({
                "volume": format!("dir:{}", directory.path().display()), "path": path, "cluster_id": "c",
                "broker_uid": 60000, "fence_class": "none", "size_bytes": MIB,
            })
        };
        let mut disk = described("db.raw");
        disk["backing"] =
            json!({"image": {"file": described("image.raw"), "token": 1}, "map": "db.map"});
        let file = json!({
            "version": 1, "vm_id": 7, "vm_name": "db", "node_id": 2, "node_uid": 60002, "token": 12,
            "memory_mib": 64, "vcpus": 1, "disks": [disk], "nics": [],
            "boot": {"self-check": {"working_set_mib": 16, "dirty_mib_s": 10}},
        });
        let spec = ValidatedSpec::new(serde_json::from_value(file).unwrap()).unwrap();
        for (path, bytes) in [("db.raw", MIB), ("db.map", 1 << 16), ("image.raw", MIB)] {
            resize(&directory, path, bytes);
        }
        (directory, spec)
    }

    #[tokio::test]
    async fn truncated_image_is_refused() {
        let (directory, spec) = linked_disk();
        for (bytes, problem) in [
            (MIB, None),
            (MIB / 2, Some("the image of disk 0 is truncated")),
        ] {
            resize(&directory, "image.raw", bytes);
            let opened = open_disks(&spec, Vec::new(), Vec::new()).await;
            assert_eq!(opened.err().map(|it| it.to_string()).as_deref(), problem);
        }
    }

    #[tokio::test]
    async fn a_disk_bypasses_the_page_cache_but_its_image_does_not() {
        let (directory, spec) = linked_disk();
        let path = |name: &str| directory.path().canonicalize().unwrap().join(name);
        let status = statx(CWD, path("db.raw"), AtFlags::empty(), StatxFlags::DIOALIGN);
        if !status.is_ok_and(|it| (1..=4096).contains(&it.stx_dio_offset_align)) {
            host_util::skip!("direct_io", "the temporary directory has no direct I/O");
            return;
        }
        let file = File::options().read(true).write(true).open(path("db.raw"));
        let local = vec![Some(LocalFile::handed(file.unwrap()).unwrap())];
        let disks = open_disks(&spec, local, Vec::new()).await.unwrap();
        disks[0].read(0, 4096).await.unwrap();
        let data = vec![1; MIB as usize].into();
        disks[0].write(0, data).await.unwrap();
        let is_direct = |name: &str| {
            let mut open = std::fs::read_dir("/proc/self/fd").unwrap().flatten();
            let found = open.find(|it| it.path().read_link().is_ok_and(|to| to == path(name)));
            let info = Path::new("/proc/self/fdinfo").join(found.unwrap().file_name());
            let info = std::fs::read_to_string(info).unwrap();
            let flags = info.lines().find_map(|it| it.strip_prefix("flags:\t"));
            i32::from_str_radix(flags.unwrap(), 8).unwrap() & libc::O_DIRECT != 0
        };
        assert_eq!(["db.raw", "image.raw"].map(is_direct), [true, false]);
    }
}
