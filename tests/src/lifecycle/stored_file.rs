//! Reads, damages and removes a volume's files past the cluster: in its directory, in the layout of a LUN, or in an RBD pool.

use std::collections::BTreeSet;
use std::fmt;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use anyhow::{Context, ensure};
use host_util::lock::MutexExt;
use lun_layout::{Device, DirectFile, FileSummary, Lun, Reader, Scan};

use super::cluster::Cluster;
use super::pool::Pool;

/// The private directories with the records of files, and with the definitions of VMs.
pub const RECORDS: &str = ".baton-files/";
pub const DEFINITIONS: &str = ".baton-vms/";

/// The path of a file's record.
pub fn record_of(file: &str) -> String {
    format!("{RECORDS}{file}.json")
}

/// The place where a volume keeps its files.
pub enum Store {
    /// Also the directory that an NFS or SMB server exports.
    Directory(PathBuf),
    /// The file behind a LUN.
    Lun(PathBuf),
    Pool(Arc<Pool>),
}

/// A file on a volume.
pub struct StoredFile {
    pub volume: Store,
    pub name: String,
}

/// A LUN whose scans do not flush the cluster's writes.
struct Unflushed {
    file: DirectFile,
    /// The offset of the last read.
    last_read: Mutex<Option<u64>>,
}

impl Unflushed {
    fn open(path: &Path) -> anyhow::Result<(Arc<Unflushed>, Lun)> {
        let device = Arc::new(Unflushed {
            file: DirectFile::new(File::open(path)?)?,
            last_read: Mutex::default(),
        });
        let lun = Lun::open(device.clone(), Lun::identify(&*device)?)?;
        Ok((device, lun))
    }
}

impl Device for Unflushed {
    fn size_bytes(&self) -> io::Result<u64> {
        self.file.size_bytes()
    }

    fn sector_bytes(&self) -> u64 {
        self.file.sector_bytes()
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        *self.last_read.locked() = Some(offset);
        self.file.read_at(buffer, offset)
    }

    fn write_at(&self, _: &[u8], _: u64) -> io::Result<()> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }

    fn zero(&self, _: u64, _: u64) -> io::Result<()> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }

    fn flush(&self) -> io::Result<()> {
        Ok(())
    }
}

/// Scans a LUN. The scan starts again if the cluster deletes a file under it.
pub fn scan(path: &Path) -> anyhow::Result<(Lun, Scan)> {
    let (_, lun) = Unflushed::open(path)?;
    loop {
        match lun.scan() {
            Err(lun_layout::LunError::NotFound) => {}
            scan => return Ok((lun, scan?)),
        }
    }
}

/// The paths of the files in a directory of `root` and its subdirectories.
fn files_below(root: &Path, directory: &str) -> Vec<String> {
    let mut paths = Vec::new();
    for name in super::world::file_names(&root.join(directory)) {
        let path = format!("{directory}{name}");
        if root.join(&path).is_dir() {
            paths.extend(files_below(root, &format!("{path}/")));
        } else {
            paths.push(path);
        }
    }
    paths
}

impl Cluster {
    /// The file behind an item of `disks` in `vm show`.
    pub(super) fn disk_file(&self, disk: &serde_json::Value) -> anyhow::Result<StoredFile> {
        let file = disk["volume"].as_str().zip(disk["path"].as_str());
        let file = file.and_then(|(volume, name)| {
            Some(StoredFile {
                volume: self.stores().remove(volume)?,
                name: name.into(),
            })
        });
        file.with_context(|| format!("the disk is on no known volume: {disk}"))
    }
}

impl Store {
    /// The paths of all files, including those in private directories.
    pub fn all_files(&self) -> anyhow::Result<BTreeSet<String>> {
        Ok(match self {
            Store::Directory(folder) => files_below(folder, "").into_iter().collect(),
            Store::Lun(path) => {
                let files = scan(path)?.1.files.into_iter();
                files.map(|it| it.attributes.name).collect()
            }
            Store::Pool(pool) => {
                let images = pool.top_files()?.into_iter();
                images.chain(pool.private_files("")?).collect()
            }
        })
    }

    /// The names of the files at the top of the volume, hidden ones included.
    pub fn top_files(&self) -> anyhow::Result<Vec<String>> {
        match self {
            Store::Directory(folder) => {
                let mut names = super::world::file_names(folder);
                names.retain(|name| folder.join(name).is_file());
                Ok(names)
            }
            Store::Lun(path) => {
                let files = scan(path)?.1.files.into_iter();
                let names = files.map(|it| it.attributes.name);
                Ok(names.filter(|name| !name.contains('/')).collect())
            }
            Store::Pool(pool) => pool.top_files(),
        }
    }
}

impl StoredFile {
    fn on_lun(&self, path: &Path) -> anyhow::Result<(Lun, Option<FileSummary>)> {
        let (lun, scan) = scan(path)?;
        let named = scan
            .files
            .into_iter()
            .filter(|it| it.attributes.name == self.name);
        Ok((lun, named.max_by_key(|it| it.id.uuid)))
    }

    /// Returns `None` if the file does not exist.
    pub fn size_bytes(&self) -> anyhow::Result<Option<u64>> {
        Ok(match &self.volume {
            Store::Directory(folder) => fs::metadata(folder.join(&self.name))
                .ok()
                .map(|it| it.len()),
            Store::Lun(path) => self.on_lun(path)?.1.map(|it| it.attributes.size_bytes),
            Store::Pool(pool) => pool.size_bytes(&self.name)?,
        })
    }

    pub fn read_at(&self, buffer: &mut [u8], offset: u64) -> anyhow::Result<()> {
        match &self.volume {
            Store::Directory(folder) => {
                Ok(File::open(folder.join(&self.name))?.read_exact_at(buffer, offset)?)
            }
            Store::Lun(path) => {
                let (lun, file) = self.on_lun(path)?;
                let file = file.with_context(|| format!("{self} does not exist"))?;
                Ok(Reader::open(&lun, file.id)?.read_at(buffer, offset)?)
            }
            Store::Pool(pool) => pool.read_at(&self.name, buffer, offset),
        }
    }

    /// Changes one allocated page, as faulty storage or another program would. `keeps_time` restores the time of the last
    /// modification, where there is one.
    pub fn overwrite(&self, page: &[u8], offset: u64, keeps_time: bool) -> anyhow::Result<()> {
        let (open, mut found) = (
            |path: &Path| File::options().write(true).open(path),
            vec![0; page.len()],
        );
        match &self.volume {
            Store::Directory(folder) => {
                let file = open(&folder.join(&self.name))?;
                let modified = file.metadata()?.modified()?;
                file.write_all_at(page, offset)?;
                if keeps_time {
                    file.set_modified(modified)?;
                }
            }
            Store::Lun(path) => {
                let (device, lun) = Unflushed::open(path)?;
                let file = self.on_lun(path)?.1;
                let file = file.with_context(|| format!("{self} does not exist"))?;
                let location = Reader::open(&lun, file.id)?.locate(offset, page.len() as u64)?;
                // A read reveals the page's place on the device.
                *device.last_read.locked() = None;
                location.read_unverified(&lun, &mut found)?;
                let place = *device.last_read.locked();
                let place = place.with_context(|| format!("{self} has a hole at {offset}"))?;
                open(path)?.write_all_at(page, place)?;
            }
            Store::Pool(pool) => pool.overwrite(&self.name, page, offset)?,
        }
        self.read_at(&mut found, offset)?;
        ensure!(found == page, "the write to {self} has missed {offset}");
        Ok(())
    }

    /// Deletes the file with its token, if it exists. On a LUN, all nodes must be off and must then be recovered,
    /// because their log lists its files.
    pub fn remove(&self) -> anyhow::Result<()> {
        match &self.volume {
            Store::Directory(folder) => {
                let token = folder.join(format!(".baton-{}.json", self.name));
                let paths = [folder.join(&self.name), token];
                paths
                    .iter()
                    .filter(|it| it.exists())
                    .try_for_each(fs::remove_file)?;
            }
            Store::Lun(path) => {
                let device = File::options().read(true).write(true).open(path)?;
                let device = Arc::new(DirectFile::new(device)?);
                let lun = Lun::open(device.clone(), Lun::identify(&*device)?)?;
                for file in lun.scan()?.files {
                    if file.attributes.name == self.name {
                        lun.delete(file.id, file.attributes.token)?;
                    }
                }
            }
            Store::Pool(pool) => pool.remove(&self.name)?,
        }
        Ok(())
    }

    pub fn read(&self) -> anyhow::Result<Vec<u8>> {
        let size_bytes = self
            .size_bytes()?
            .with_context(|| format!("{self} does not exist"))?;
        let mut contents = vec![0; size_bytes as usize];
        self.read_at(&mut contents, 0).map(|()| contents)
    }
}

impl fmt::Display for StoredFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.volume {
            Store::Directory(path) | Store::Lun(path) => path.join(&self.name).display().fmt(f),
            Store::Pool(pool) => write!(f, "rbd:{}/{}", pool.place(), self.name),
        }
    }
}
