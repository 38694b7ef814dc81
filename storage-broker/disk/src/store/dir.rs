//! A volume in a local directory. A small file next to each disk records its fencing token.
//!
//! The file system does not enforce tokens. The record makes requests idempotent, and shows an administrator who may use a disk.

use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

use cluster_model::ids::Token;
use nix::fcntl::{AT_FDCWD, AtFlags, FallocateFlags, OFlag, fallocate};
use nix::sys::stat::Mode;
use serde::{Deserialize, Serialize};

use super::image::{BLOCK_BYTES, Image};
use super::listing::existing;
use super::{
    DiskStat, DiskToDelete, NewDisk, Probe, VolumeError, VolumeRef, beside, judge_existing,
};
use crate::disk::open_beneath;
use crate::nfs::FileHandle;
use crate::volume::{DiskPath, IDENTITY_BYTES_MAX, IDENTITY_FILE, Identity};

/// What is known of a disk beside its content.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    token: Token,
}

/// The largest record that is read.
const RECORD_BYTES_MAX: u64 = 4096;

#[derive(Clone, Debug)]
pub(super) struct DirVolume {
    directory: PathBuf,
    name: String,
    reference: VolumeRef,
}

type Result<T> = std::result::Result<T, VolumeError>;

/// The path of a file of our own beside a disk: `a/b.raw` has `a/.baton-b.raw.json`, its record.
fn own_path(path: &DiskPath, what: &str) -> String {
    let (mut parts, name) = path.parts();
    let own = beside(name, what);
    parts.push(&own);
    parts.join("/")
}

/// Which file it is: one made later may have its number, not its time too.
fn which(file: &std::fs::Metadata) -> FileHandle {
    let made = file.created().ok();
    let since = made.and_then(|made| made.duration_since(std::time::UNIX_EPOCH).ok());
    FileHandle(format!("{}/{since:?}", file.ino()).into())
}

impl DirVolume {
    pub(super) fn new(directory: PathBuf, reference: VolumeRef) -> DirVolume {
        DirVolume {
            name: format!("dir:{}", directory.display()),
            directory,
            reference,
        }
    }

    /// Where a file of the volume is.
    pub(super) fn place(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }

    /// Runs file system work on a blocking thread.
    pub(super) async fn work<T: Send + 'static>(
        &self,
        what: &str,
        work: impl FnOnce(&DirVolume) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let volume = self.clone();
        match tokio::task::spawn_blocking(move || work(&volume)).await {
            Ok(result) => result,
            Err(error) => Err(self.failed(what)(io::Error::other(error))),
        }
    }

    pub(super) fn failed(&self, what: &str) -> impl Fn(io::Error) -> VolumeError {
        move |source| VolumeError::from_io(&self.name, what, source)
    }

    pub(super) fn open(&self, path: &str, flags: OFlag) -> io::Result<std::fs::File> {
        open_beneath(&self.directory, path, flags, file_mode(flags))
    }

    fn read_identity(&self) -> Result<Option<Identity>> {
        let file = match self.open(IDENTITY_FILE, OFlag::O_RDONLY) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(self.failed("read the identity file")(error)),
        };
        let content = read_small(&file, IDENTITY_BYTES_MAX as u64)
            .map_err(self.failed("read the identity file"))?;
        Identity::from_json(&content).map_err(|error| VolumeError::BadIdentity {
            volume: self.name.clone(),
            problem: error.to_string(),
        })
    }

    fn check_owner(&self, identity: &Identity) -> Result<()> {
        if identity.cluster_id == self.reference.cluster_id {
            return Ok(());
        }
        let owner = identity
            .cluster_id
            .chars()
            .filter(|c| !c.is_control())
            .take(100)
            .collect();
        Err(VolumeError::OtherCluster {
            volume: self.name.clone(),
            owner,
        })
    }

    pub(super) fn check_ours(&self) -> Result<()> {
        match self.read_identity()? {
            Some(identity) => self.check_owner(&identity),
            None => Err(VolumeError::NotAdopted {
                volume: self.name.clone(),
            }),
        }
    }

    pub(super) async fn probe(&self) -> Result<Probe> {
        self.work("probe the volume", |volume| {
            let identity = volume.read_identity()?;
            let failed = volume.failed("query the free space");
            let room = nix::sys::statvfs::statvfs(&volume.directory)
                .map_err(|error| failed(error.into()))?;
            let unit = room.fragment_size();
            let writable = nix::unistd::access(&volume.directory, nix::unistd::AccessFlags::W_OK);
            Ok(Probe {
                identity,
                owner_uid: nix::unistd::geteuid().as_raw(),
                size_bytes: room.blocks().saturating_mul(unit),
                free_bytes: room.blocks_available().saturating_mul(unit),
                writable: writable.is_ok(),
            })
        })
        .await
    }

    pub(super) async fn adopt(&self, volume_uuid: &str) -> Result<String> {
        let uuid = volume_uuid.to_owned();
        self.work("adopt the volume", move |volume| {
            if let Some(identity) = volume.read_identity()? {
                volume.check_owner(&identity)?;
                return Ok(identity.volume_uuid);
            }
            let identity = Identity {
                cluster_id: volume.reference.cluster_id.clone(),
                volume_uuid: uuid.clone(),
            };
            // Written whole under another name, then linked: it is there with its content or not
            // at all, and of two clusters one succeeds.
            let failed = volume.failed("write the identity file");
            let temporary = volume.directory.join(format!("{IDENTITY_FILE}.{uuid}.new"));
            write_synced(&temporary, &identity.to_json()).map_err(&failed)?;
            let linked = std::fs::hard_link(&temporary, volume.directory.join(IDENTITY_FILE));
            std::fs::remove_file(&temporary).map_err(&failed)?;
            match linked {
                Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
                    return Err(failed(error));
                }
                _ => {}
            }
            sync_directory(&volume.directory).map_err(&failed)?;
            match volume.read_identity()? {
                Some(identity) => {
                    volume.check_owner(&identity)?;
                    Ok(identity.volume_uuid)
                }
                None => Err(VolumeError::BadIdentity {
                    volume: volume.name.clone(),
                    problem: "it cannot be read back".into(),
                }),
            }
        })
        .await
    }

    fn record(&self, path: &DiskPath) -> Result<Option<Record>> {
        let failed = self.failed("read a disk's token record");
        let file = match self.open(&own_path(path, "json"), OFlag::O_RDONLY) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(failed(error)),
        };
        let content = read_small(&file, RECORD_BYTES_MAX).map_err(&failed)?;
        serde_json::from_slice(&content)
            .map(Some)
            .map_err(|error| failed(io::Error::new(io::ErrorKind::InvalidData, error)))
    }

    fn set_record(&self, path: &DiskPath, record: Record) -> Result<()> {
        let failed = self.failed("write a disk's token record");
        let place = self.directory.join(own_path(path, "json"));
        let temporary = place.with_extension("json.new");
        let content = serde_json::to_vec(&record).unwrap_or_default();
        write_synced(&temporary, &content).map_err(&failed)?;
        std::fs::rename(&temporary, &place).map_err(&failed)?;
        sync_directory(place.parent().unwrap_or(&self.directory)).map_err(&failed)
    }

    fn disk_size(&self, path: &DiskPath) -> Result<Option<u64>> {
        match self
            .open(path.as_str(), OFlag::O_RDONLY)
            .and_then(|file| file.metadata())
        {
            Ok(metadata) if metadata.is_file() => Ok(Some(metadata.len())),
            Ok(_) => Err(VolumeError::Exists {
                volume: self.name.clone(),
                path: path.clone(),
                why: "it is not a regular file",
            }),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(self.failed(&format!("inspect `{path}`"))(error)),
        }
    }

    pub(super) async fn create_disk(&self, disk: &NewDisk) -> Result<()> {
        let image = match &disk.source {
            Some(source) => Some(Image::of(source, disk.size_bytes).await?),
            None => None,
        };
        let wanted = disk.clone();
        let begun = self
            .work("create a disk", move |volume| volume.begin_disk(&wanted))
            .await?;
        let Some(file) = begun else {
            return Ok(());
        };
        let file = std::sync::Arc::new(file);
        if let Some(image) = image {
            for offset in (0..image.size_bytes).step_by(BLOCK_BYTES) {
                let Some(block) = image.block(offset).await? else {
                    continue;
                };
                let file = file.clone();
                self.work("copy the image", move |volume| {
                    file.write_all_at(&block, offset)
                        .map_err(volume.failed("copy the image"))
                })
                .await?;
            }
        }
        let wanted = disk.clone();
        self.work("finish a disk", move |volume| {
            volume.finish_disk(&wanted, &file)
        })
        .await
    }

    /// Whether the disk is there already, or why what is there is another.
    fn is_there(&self, disk: &NewDisk) -> Result<bool> {
        let Some(size_bytes) = self.disk_size(&disk.path)? else {
            return Ok(false);
        };
        let token = self.record(&disk.path)?.map(|record| record.token);
        match judge_existing(token.is_some(), size_bytes, token, disk) {
            Ok(()) => Ok(true),
            Err(why) => Err(VolumeError::Exists {
                volume: self.name.clone(),
                path: disk.path.clone(),
                why,
            }),
        }
    }

    /// A file for the disk's content, which gets the disk's name when it is whole, as on NFS; `None` when the disk is
    /// there already.
    fn begin_disk(&self, disk: &NewDisk) -> Result<Option<std::fs::File>> {
        self.check_ours()?;
        if self.is_there(disk)? {
            return Ok(None);
        }
        let what = format!("create disk `{}`", disk.path);
        let failed = self.failed(&what);
        let new = own_path(&disk.path, "new");
        let place = self.directory.join(&new);
        std::fs::create_dir_all(parent(&place)).map_err(&failed)?;
        remove(&place).map_err(&failed)?;
        let file = self
            .open(&new, OFlag::O_RDWR | OFlag::O_CREAT | OFlag::O_EXCL)
            .map_err(&failed)?;
        file.set_len(disk.size_bytes).map_err(&failed)?;
        Ok(Some(file))
    }

    fn finish_disk(&self, disk: &NewDisk, file: &std::fs::File) -> Result<()> {
        let what = format!("finish disk `{}`", disk.path);
        let failed = self.failed(&what);
        file.sync_all().map_err(&failed)?;
        let place = self.directory.join(disk.path.as_str());
        if !self.is_there(disk)? {
            // The record first: a file without one is somebody else's.
            self.set_record(&disk.path, Record { token: disk.token })?;
            match link(file, &place) {
                // Another maker was faster; its disk is as good.
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                linked => linked.map_err(&failed)?,
            }
        }
        remove(&self.directory.join(own_path(&disk.path, "new"))).map_err(&failed)?;
        sync_directory(parent(&place)).map_err(&failed)
    }

    /// Refuses whoever presents an older token than the disk's.
    fn check_token(&self, path: &DiskPath, offered: Token) -> Result<Option<Record>> {
        let record = self.record(path)?;
        match record {
            Some(Record { token: present, .. }) if present > offered => {
                Err(VolumeError::NewerToken {
                    path: path.clone(),
                    present,
                    offered,
                })
            }
            record => Ok(record),
        }
    }

    pub(super) async fn list(&self) -> Result<Vec<(String, DiskStat)>> {
        self.work("list files", |volume| {
            volume.check_ours()?;
            let failed = volume.failed("list files");
            let mut files = Vec::new();
            for entry in existing(volume.directory.read_dir().map_err(&failed)?) {
                let (name, metadata) = entry.map_err(&failed)?;
                let Ok(name) = name.into_string() else {
                    continue;
                };
                let Ok(path) = name.parse::<DiskPath>() else {
                    continue;
                };
                // A file without a record is somebody else's.
                let Some(record) = volume.record(&path)? else {
                    continue;
                };
                let gid = record.token.gid();
                files.push((
                    name,
                    DiskStat {
                        size_bytes: metadata.len(),
                        uid: metadata.uid(),
                        gid,
                        mode: metadata.mode() & 0o7777,
                    },
                ));
            }
            Ok(files)
        })
        .await
    }

    pub(super) async fn delete_disk(&self, disk: &DiskToDelete) -> Result<()> {
        let disk = disk.clone();
        self.work("delete a disk", move |volume| {
            volume.check_ours()?;
            let there = volume.may_delete(&disk, disk.path.as_str())?;
            // What a maker left that died.
            remove(&volume.directory.join(own_path(&disk.path, "new")))
                .map_err(volume.failed("delete an unfinished disk"))?;
            if there {
                volume.remove_disk(&disk)?;
            }
            Ok(())
        })
        .await
    }

    /// Whether the file with the name `at` is the disk that is to be deleted.
    fn may_delete(&self, disk: &DiskToDelete, at: &str) -> Result<bool> {
        let path = &disk.path;
        match self.check_token(path, disk.token)? {
            None if self.disk_size(path)?.is_some() => Err(VolumeError::Exists {
                volume: self.name.clone(),
                path: path.clone(),
                why: "it was not created by this cluster",
            }),
            Some(record) if record.token >= disk.since => {
                match self
                    .open(at, OFlag::O_RDONLY)
                    .and_then(|file| file.metadata())
                {
                    Ok(file) if disk.file != Some(which(&file)) => {
                        Err(VolumeError::Replaced { path: path.clone() })
                    }
                    Ok(_) => Ok(true),
                    Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
                    Err(error) => Err(self.failed("delete a disk")(error)),
                }
            }
            _ => Ok(false),
        }
    }

    /// Removes a disk that was looked at: under a name that nothing else has, and after another look, as on NFS.
    fn remove_disk(&self, disk: &DiskToDelete) -> Result<()> {
        let failed = self.failed("delete a disk");
        let place = self.directory.join(disk.path.as_str());
        let name = format!("deleted-{:016x}", rand::random::<u64>());
        let name = own_path(&disk.path, &name);
        let doomed = self.directory.join(&name);
        match std::fs::rename(&place, &doomed) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            renamed => renamed.map_err(&failed)?,
        }
        let verdict = self.may_delete(disk, &name);
        if !matches!(verdict, Ok(true)) {
            std::fs::hard_link(&doomed, &place).map_err(&failed)?;
        }
        remove(&doomed).map_err(&failed)?;
        if verdict? {
            remove(&self.directory.join(own_path(&disk.path, "json"))).map_err(&failed)?;
        }
        Ok(())
    }

    pub(super) async fn stat(&self, path: &DiskPath) -> Result<Option<(FileHandle, DiskStat)>> {
        let path = path.clone();
        self.work("inspect a disk", move |volume| {
            volume.check_ours()?;
            let Some(size_bytes) = volume.disk_size(&path)? else {
                return Ok(None);
            };
            let metadata = volume
                .open(path.as_str(), OFlag::O_RDONLY)
                .and_then(|file| file.metadata())
                .map_err(volume.failed("inspect a disk"))?;
            let gid = volume
                .record(&path)?
                .map_or(metadata.gid(), |record| record.token.gid());
            let stat = DiskStat {
                size_bytes,
                uid: metadata.uid(),
                gid,
                mode: metadata.mode() & 0o7777,
            };
            Ok(Some((which(&metadata), stat)))
        })
        .await
    }

    pub(super) async fn claim(&self, path: &DiskPath, token: Token) -> Result<()> {
        let path = path.clone();
        self.work("claim a disk", move |volume| {
            volume.check_ours()?;
            volume.require(&path)?;
            volume.check_token(&path, token)?;
            volume.set_record(&path, Record { token })
        })
        .await
    }

    pub(super) async fn grow_disk(&self, path: &DiskPath, size_bytes: u64) -> Result<()> {
        let path = path.clone();
        self.work("grow a disk", move |volume| {
            volume.check_ours()?;
            volume.require(&path)?;
            let grow = || {
                let file = volume.open(path.as_str(), OFlag::O_RDWR)?;
                if file.metadata()?.len() < size_bytes {
                    // Whenever it is carried out, it makes nothing smaller.
                    let last = size_bytes as i64 - 1;
                    fallocate(&file, FallocateFlags::empty(), last, 1)?;
                    file.sync_all()?;
                }
                Ok(())
            };
            grow().map_err(volume.failed("grow a disk"))
        })
        .await
    }

    fn require(&self, path: &DiskPath) -> Result<()> {
        match self.disk_size(path)? {
            Some(_) => Ok(()),
            None => Err(VolumeError::NotFound {
                volume: self.name.clone(),
                path: path.clone(),
            }),
        }
    }

    pub(super) async fn verify_and_commit(&self, path: &DiskPath, token: Token) -> Result<()> {
        let path = path.clone();
        self.work("verify a disk", move |volume| {
            volume.check_ours()?;
            volume.require(&path)?;
            match volume.check_token(&path, token)? {
                Some(record) if record.token == token => {}
                record => {
                    return Err(VolumeError::Verify(crate::fence::VerifyError::NotOurs {
                        path: path.to_string(),
                        token,
                        uid: volume.reference.broker_uid,
                        gid: record.map_or(0, |record| record.token.gid()),
                        mode: 0,
                    }));
                }
            }
            volume
                .open(path.as_str(), OFlag::O_RDWR)
                .and_then(|file| file.sync_all())
                .map_err(volume.failed("flush a disk"))
        })
        .await
    }
}

fn file_mode(flags: OFlag) -> Mode {
    if flags.contains(OFlag::O_CREAT) {
        Mode::S_IRUSR | Mode::S_IWUSR
    } else {
        Mode::empty()
    }
}

fn read_small(file: &std::fs::File, bound: u64) -> io::Result<Vec<u8>> {
    let length = file.metadata()?.len();
    if length > bound {
        return Err(io::Error::new(
            io::ErrorKind::InvalidData,
            "the file is too long",
        ));
    }
    let mut content = vec![0; length as usize];
    file.read_exact_at(&mut content, 0)?;
    Ok(content)
}

fn write_synced(path: &Path, content: &[u8]) -> io::Result<()> {
    let mut file = std::fs::File::create(path)?;
    let written = io::Write::write_all(&mut file, content).and_then(|()| file.sync_all());
    // On a full volume, the empty file would stay for ever.
    written.inspect_err(|_| drop(std::fs::remove_file(path)))
}

fn parent(place: &Path) -> &Path {
    place.parent().unwrap_or(place)
}

/// Removes a file that may be gone already.
pub(super) fn remove(place: &Path) -> io::Result<()> {
    match std::fs::remove_file(place) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Gives an open file a name, which must be free. By its path it might be another maker's by now.
fn link(file: &std::fs::File, place: &Path) -> io::Result<()> {
    let open = format!("/proc/self/fd/{}", file.as_raw_fd());
    let follow = AtFlags::AT_SYMLINK_FOLLOW;
    nix::unistd::linkat(AT_FDCWD, open.as_str(), AT_FDCWD, place, follow)?;
    Ok(())
}

fn sync_directory(path: &Path) -> io::Result<()> {
    std::fs::File::open(path)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    const SINCE: Token = Token(10);

    fn disk(token: u32) -> NewDisk {
        NewDisk {
            path: "d.raw".parse().unwrap(),
            size_bytes: 4096,
            token: Token(token),
            since: SINCE,
            source: None,
        }
    }

    #[tokio::test]
    async fn who_stood_still_neither_empties_nor_deletes_a_disk_that_is_in_use() {
        let directory = tempfile::tempdir().unwrap();
        let url = format!("dir:{}", directory.path().display());
        let reference = VolumeRef::parse(&url, "", "cluster-one", 50_000).unwrap();
        let volume = DirVolume::new(directory.path().into(), reference);
        volume.adopt("1111").await.unwrap();

        let late = volume.begin_disk(&disk(12)).unwrap().unwrap();
        volume.create_disk(&disk(14)).await.unwrap();
        let place = directory.path().join("d.raw");
        std::fs::write(&place, [7; 4096]).unwrap();
        late.write_all_at(&[1; 4096], 0).unwrap();
        let error = volume.finish_disk(&disk(12), &late).unwrap_err();
        assert!(error.to_string().contains("newer fencing token"), "{error}");
        assert_eq!(std::fs::read(&place).unwrap(), [7; 4096]);

        let (file, _) = volume.stat(&disk(14).path).await.unwrap().unwrap();
        let remove = |file: &FileHandle, token, since| {
            volume.remove_disk(&DiskToDelete {
                path: disk(14).path,
                file: Some(file.clone()),
                token: Token(token),
                since,
            })
        };
        let error = remove(&file, 12, SINCE).unwrap_err();
        assert!(error.to_string().contains("newer"), "{error}");
        remove(&file, 16, Token(15)).unwrap();
        let error = remove(&FileHandle("0".into()), 14, SINCE).unwrap_err();
        assert!(error.to_string().contains("was replaced"), "{error}");
        assert_eq!(std::fs::read(&place).unwrap(), [7; 4096]);
        remove(&file, 14, SINCE).unwrap();
        assert!(!place.exists());
    }
}
