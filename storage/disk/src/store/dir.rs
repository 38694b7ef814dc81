//! A volume in a local directory. A small file next to each disk records its fencing token.
//!
//! The file system does not enforce tokens. The record makes requests idempotent, and shows an administrator who may use a disk.

mod lifecycle;
mod operations;

use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use cluster_model::ids::Token;
use nix::fcntl::OFlag;
use nix::sys::stat::Mode;
use serde::{Deserialize, Serialize};

use super::{VolumeError, VolumeRef, sidecar_name};
use crate::disk::open_beneath;
use crate::nfs::FileHandle;
use crate::volume::{DiskPath, IDENTITY_BYTES_MAX, IDENTITY_FILE, Identity};

/// The contents of a disk's token file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    token: Token,
}

/// The largest record that is read.
const RECORD_BYTES_MAX: u64 = 4096;
/// The attempts to write a record among concurrent writers. The random pauses add up to about 2 s.
const RECORD_ATTEMPTS_MAX: u32 = 10;

#[derive(Clone, Debug)]
pub(super) struct DirVolume {
    directory: PathBuf,
    name: String,
    reference: VolumeRef,
}

type Result<T> = std::result::Result<T, VolumeError>;

/// Returns the path of an internal file next to a disk, such as `a/.baton-b.raw.json` for `a/b.raw`.
fn sidecar_path(path: &DiskPath, what: &str) -> String {
    let (mut parts, name) = path.parts();
    let own = sidecar_name(name, what);
    parts.push(&own);
    parts.join("/")
}

/// Identifies a file by inode and creation time, because inode numbers are reused.
fn file_identity(file: &std::fs::Metadata) -> FileHandle {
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

    pub(super) fn host_path(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }

    /// Runs file system work on a blocking thread.
    pub(super) async fn work<T: Send + 'static>(
        &self,
        what: &str,
        work: impl FnOnce(&DirVolume) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let volume = self.clone();
        match host_util::spawn_blocking(move || work(&volume)).await {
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

    async fn write_identity(&self, volume_uuid: &str) -> Result<String> {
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
            // Linking a complete temporary file makes the identity appear atomically, and lets only one of two clusters
            // succeed.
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
        let file = match self.open(&sidecar_path(path, "json"), OFlag::O_RDONLY) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(failed(error)),
        };
        let content = read_small(&file, RECORD_BYTES_MAX).map_err(&failed)?;
        serde_json::from_slice(&content)
            .map(Some)
            .map_err(|error| failed(io::Error::new(io::ErrorKind::InvalidData, error)))
    }

    /// Replaces a disk's record, unless the disk has a newer token.
    ///
    /// A hung host could hold a lock for ever, so writers cancel each other instead. Each writes a draft, removes all other
    /// drafts, checks the token, and renames its draft. Of two writers, the later one therefore either reads the earlier
    /// one's record or makes its rename fail.
    fn set_record(&self, path: &DiskPath, record: Record) -> Result<()> {
        let failed = self.failed("write a disk's token record");
        let place = self.directory.join(sidecar_path(path, "json"));
        let content = serde_json::to_vec(&record).unwrap_or_default();
        for attempt in 0..RECORD_ATTEMPTS_MAX {
            let name = format!("claim-{:016x}", rand::random::<u64>());
            let draft = self.directory.join(sidecar_path(path, &name));
            let mut written = write_synced(&draft, &content)
                .and_then(|()| self.remove_drafts(path, Some(draft.as_path())));
            if written.is_ok() {
                self.check_replacement(path, record.token)
                    .inspect_err(|_| drop(remove(&draft)))?;
                written = std::fs::rename(&draft, &place);
            }
            let Err(error) = written else {
                return sync_directory(parent(&place)).map_err(&failed);
            };
            let _ = remove(&draft);
            if !matches!(
                error.kind(),
                io::ErrorKind::NotFound | io::ErrorKind::StaleNetworkFileHandle
            ) {
                return Err(failed(error));
            }
            let pause_ms_max: u64 = 4 << attempt;
            std::thread::sleep(Duration::from_millis(rand::random_range(0..pause_ms_max)));
        }
        Err(failed(io::ErrorKind::ResourceBusy.into()))
    }

    /// Checks the token if the disk exists. A record that an interrupted deletion left behind must not block the name.
    fn check_replacement(&self, path: &DiskPath, offered: Token) -> Result<()> {
        if self.disk_size(path)?.is_some() {
            self.check_token(path, offered)?;
        }
        Ok(())
    }

    /// Removes the drafts of a disk's record, except `own`.
    fn remove_drafts(&self, path: &DiskPath, own: Option<&Path>) -> io::Result<()> {
        let prefix = sidecar_name(path.parts().1, "claim-");
        let place = self.directory.join(path.as_str());
        for entry in parent(&place).read_dir()? {
            let entry = entry?;
            let name = entry.file_name();
            let id = name
                .to_str()
                .and_then(|name| name.strip_prefix(prefix.as_str()));
            let is_draft = id.is_some_and(|id| u64::from_str_radix(id, 16).is_ok());
            if is_draft && own.and_then(Path::file_name) != Some(name.as_os_str()) {
                remove(&entry.path())?;
            }
        }
        Ok(())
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

    /// Returns the disk's record, unless its token is newer than `offered`.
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

    async fn claim(&self, path: &DiskPath, token: Token) -> Result<()> {
        let path = path.clone();
        self.work("claim a disk", move |volume| {
            volume.check_ours()?;
            volume.require(&path)?;
            volume.check_token(&path, token)?;
            volume.set_record(&path, Record { token })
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

    async fn verify_and_commit(&self, path: &DiskPath, token: Token) -> Result<()> {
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

fn parent(place: &Path) -> &Path {
    place.parent().unwrap_or(place)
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

/// Removes a file that may be gone already.
pub(super) fn remove(place: &Path) -> io::Result<()> {
    match std::fs::remove_file(place) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

fn sync_directory(path: &Path) -> io::Result<()> {
    std::fs::File::open(path)?.sync_all()
}
