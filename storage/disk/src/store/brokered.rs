//! The volume interface on a shared LUN, an SMB share or an RBD pool, through the broker that serves it.

mod private_files;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use cluster_model::ids::Token;
use futures::stream::BoxStream;
use futures::{Stream, StreamExt, TryStreamExt};
use tokio::sync::OnceCell;

use super::backend::{Fence, Files, Space, Volume};
use super::image::Image;
use super::{
    Adopted, DiskStat, DiskToDelete, NewDisk, Probe, VolumeError, VolumeRef, check_existing,
};
use crate::device::DeviceError;
use crate::dialer::Dialer;
use crate::disk::dial_broker;
use crate::fence::DISK_MODE;
use crate::lun::connection::Connection;
use crate::lun::wire::{Answer, Failure, FileInfo, Request, Target};
use crate::nfs::FileHandle;
use crate::volume::{DiskPath, VolumeAddress};

/// Outlasts the broker's own wait for an eviction. Callers have shorter limits.
const CALL_TIMEOUT: Duration = Duration::from_secs(600);
/// Blocks that are written concurrently.
const IN_FLIGHT: usize = 8;

type Result<T> = std::result::Result<T, VolumeError>;

/// One operation's view of the volume. Its drafts last as long as its connection.
#[derive(Clone)]
pub(super) struct BrokeredVolume {
    reference: VolumeRef,
    dialer: Dialer,
    connection: Arc<OnceCell<Connection>>,
    call_timeout: Duration,
}

impl BrokeredVolume {
    pub(super) fn new(reference: &VolumeRef, dialer: &Dialer) -> BrokeredVolume {
        BrokeredVolume {
            reference: reference.clone(),
            dialer: dialer.clone(),
            connection: Arc::default(),
            call_timeout: CALL_TIMEOUT,
        }
    }

    async fn call(
        &self,
        request: Request,
        data: Bytes,
    ) -> std::result::Result<(Answer, Bytes), Failure> {
        let route = self.reference.relay.as_ref();
        let dial = || dial_broker(&self.dialer, route, self.call_timeout);
        let connection = self.connection.get_or_try_init(dial).await?;
        Ok(connection.call(request, data).await?)
    }

    /// Makes a call about the file `name`.
    async fn ask(&self, what: &str, name: &str, request: Request) -> Result<Answer> {
        let offered = match request {
            Request::Claim(target) | Request::Flush(target) | Request::Grow { target, .. } => {
                target.token
            }
            _ => Token::NONE,
        };
        let failure = match self.call(request, Bytes::new()).await {
            Ok((answer, _)) => return Ok(answer),
            Err(failure) => failure,
        };
        let volume = self.reference.url.to_string();
        Err(match (failure, name.parse()) {
            (Failure::NotFound, Ok(path)) => VolumeError::NotFound { volume, path },
            (Failure::Refused(present), Ok(path)) if present > offered => VolumeError::NewerToken {
                path,
                present,
                offered,
            },
            (failure, _) => self.failed(what, failure),
        })
    }

    fn failed(&self, what: &str, failure: Failure) -> VolumeError {
        let kind = match failure {
            Failure::Full | Failure::NoSpace(_) => io::ErrorKind::StorageFull,
            Failure::Invalid(_) => io::ErrorKind::InvalidInput,
            Failure::Exists => io::ErrorKind::AlreadyExists,
            _ => io::ErrorKind::Other,
        };
        let volume = self.reference.url.to_string();
        VolumeError::from_io(&volume, what, io::Error::new(kind, failure))
    }

    async fn ask_files(&self, what: &str, request: Request) -> Result<Vec<FileInfo>> {
        match self.ask(what, "", request).await? {
            Answer::Files(files) => Ok(files),
            _ => Err(self.failed(what, Failure::Invalid("the reply lists no files".into()))),
        }
    }

    async fn lookup(&self, name: &str) -> Result<Option<FileInfo>> {
        let request = Request::Lookup { name: name.into() };
        Ok(self
            .ask_files(&format!("look up `{name}`"), request)
            .await?
            .pop())
    }

    /// Succeeds if another host has removed the file since it was found.
    async fn remove_found(&self, what: &str, found: &FileInfo) -> Result<()> {
        match self.call(Request::Remove(found.target), Bytes::new()).await {
            Ok(_) | Err(Failure::NotFound) => Ok(()),
            Err(failure) => Err(self.failed(what, failure)),
        }
    }

    async fn require(&self, path: &DiskPath) -> Result<FileInfo> {
        let found = self.lookup(path.as_str()).await?;
        found.ok_or_else(|| VolumeError::NotFound {
            volume: self.reference.url.to_string(),
            path: path.clone(),
        })
    }

    /// Creates a draft and writes its chunks. Returns it with the end of its data.
    async fn draft(
        &self,
        what: &str,
        create: Request,
        chunks: impl Stream<Item = Result<(u64, Bytes)>>,
    ) -> Result<(Target, u64)> {
        let created = self.ask_files(what, create).await?.pop();
        let target = created
            .ok_or_else(|| self.failed(what, Failure::NotFound))?
            .target;
        let writes = chunks.map_ok(|(offset, data)| async move {
            let end = offset.saturating_add(data.len() as u64);
            let written = self.call(Request::Write { target, offset }, data).await;
            written
                .map(|_| end)
                .map_err(|failure| self.failed(what, failure))
        });
        let ends = writes.try_buffer_unordered(IN_FLIGHT);
        let end = ends.try_fold(0, |end, next| std::future::ready(Ok(next.max(end))));
        Ok((target, end.await?))
    }

    /// Whether the disk exists already. Fails if a different file has its name.
    async fn already_exists(&self, disk: &NewDisk) -> Result<bool> {
        let Some(found) = self.lookup(disk.path.as_str()).await? else {
            return Ok(false);
        };
        let checked = check_existing(true, found.size_bytes, Some(found.target.token), disk);
        checked.map(|()| true).map_err(|why| VolumeError::Exists {
            volume: self.reference.url.to_string(),
            path: disk.path.clone(),
            why,
        })
    }

    fn stat_of(&self, info: &FileInfo) -> DiskStat {
        DiskStat {
            size_bytes: info.size_bytes,
            uid: self.reference.broker_uid,
            gid: info.target.token.gid(),
            mode: DISK_MODE,
        }
    }

    fn only_on_its_host(&self) -> VolumeError {
        let failure = Failure::Invalid(
            "only the storage broker of a host can do that with this volume".into(),
        );
        self.failed("inspect the storage", failure)
    }
}

/// Streams the blocks of an image that are not all zeroes.
fn blocks(image: Option<&Image>) -> BoxStream<'static, Result<(u64, Bytes)>> {
    match image {
        Some(image) => image.blocks().err_into().boxed(),
        None => futures::stream::empty().boxed(),
    }
}

fn handle_of(info: &FileInfo) -> FileHandle {
    let id = info.target.file;
    FileHandle(format!("{}/{}/{}", id.head, id.serial, id.nonce).into())
}

#[async_trait]
impl Volume for BrokeredVolume {
    async fn probe(&self) -> Result<Probe> {
        Err(self.only_on_its_host())
    }

    async fn pinned_url(&self) -> Result<VolumeAddress> {
        Err(self.only_on_its_host())
    }

    async fn adopt(&self, _: &str) -> Result<(Adopted, String)> {
        Err(self.only_on_its_host())
    }

    async fn stat(&self, path: &DiskPath) -> Result<Option<(FileHandle, DiskStat)>> {
        let found = self.lookup(path.as_str()).await?;
        Ok(found.map(|info| (handle_of(&info), self.stat_of(&info))))
    }

    async fn fence(&self, path: &DiskPath, claim: Option<Token>) -> Result<Box<dyn Fence>> {
        let found = self.require(path).await?.target;
        match claim {
            Some(offered) if offered < found.token => Err(VolumeError::NewerToken {
                path: path.clone(),
                present: found.token,
                offered,
            }),
            _ => Ok(Box::new(FileLock {
                volume: self.clone(),
                path: path.clone(),
                found,
            })),
        }
    }

    fn files(&self) -> Result<&dyn Files> {
        let lun = self.reference.url.clone().into_lun();
        match lun.filter(|lun| lun.is_whole) {
            Some(lun) => Err(VolumeError::Device(DeviceError::NoFiles {
                path: lun.device.path,
            })),
            None => Ok(self),
        }
    }
}

#[async_trait]
impl Files for BrokeredVolume {
    async fn list(&self) -> Result<Vec<(String, DiskStat)>> {
        let prefix = String::new();
        let files = self
            .ask_files("list files", Request::List { prefix })
            .await?;
        Ok(files
            .iter()
            .map(|info| (info.name.clone(), self.stat_of(info)))
            .collect())
    }

    async fn create_disk(&self, disk: &NewDisk, image: Option<&Image>) -> Result<()> {
        if self.already_exists(disk).await? {
            return Ok(());
        }
        let (what, name) = (
            format!("create disk `{}`", disk.path),
            disk.path.to_string(),
        );
        let create = Request::Create {
            size_bytes: disk.size_bytes,
            token: disk.token,
            is_scattered: name.ends_with(".snap"),
        };
        let (target, _) = self.draft(&what, create, blocks(image)).await?;
        let publish = Request::Publish {
            target,
            name,
            size_bytes: disk.size_bytes,
            replace: false,
        };
        match self.call(publish, Bytes::new()).await {
            // Another creator was faster, and its disk is equivalent.
            Err(Failure::Exists) if self.already_exists(disk).await? => Ok(()),
            published => published
                .map(drop)
                .map_err(|failure| self.failed(&what, failure)),
        }
    }

    async fn grow_disk(&self, path: &DiskPath, size_bytes: u64, token: Token) -> Result<()> {
        let target = Target {
            token,
            ..self.require(path).await?.target
        };
        let request = Request::Grow { target, size_bytes };
        self.ask("grow a disk", path.as_str(), request)
            .await
            .map(drop)
    }

    async fn delete_disk(&self, disk: &DiskToDelete) -> Result<()> {
        let path = disk.path.clone();
        match self.lookup(path.as_str()).await? {
            Some(found) if found.target.token > disk.token => Err(VolumeError::NewerToken {
                path,
                present: found.target.token,
                offered: disk.token,
            }),
            Some(found) if found.target.token >= disk.since => {
                if disk.file != Some(handle_of(&found)) {
                    return Err(VolumeError::Replaced { path });
                }
                self.remove_found("delete a disk", &found).await
            }
            _ => Ok(()),
        }
    }
}

#[async_trait]
impl Space for BrokeredVolume {
    async fn used_bytes(&self, path: &DiskPath) -> Result<u64> {
        let mut volume = BrokeredVolume::new(&self.reference, &self.dialer);
        // A caller waits for a LUN's map without a limit. The server reports its progress, so silence means a hang.
        if self.reference.url.kind().has_lun_server() {
            volume.call_timeout = crate::disk::CALL_TIMEOUT;
        }
        let Some(found) = volume.lookup(path.as_str()).await? else {
            return Ok(0);
        };
        let request = Request::Measure(found.target.file);
        match volume.ask("measure a file", path.as_str(), request).await {
            Ok(Answer::Bytes(bytes)) => Ok(bytes),
            Ok(_) | Err(VolumeError::NotFound { .. }) => Ok(0),
            Err(error) => Err(error),
        }
    }

    async fn commit(&self, path: &DiskPath) -> Result<()> {
        let request = Request::Flush(self.require(path).await?.target);
        self.ask("commit a file", "", request).await.map(drop)
    }
}

/// The record of the host that may write a file, and of its token.
struct FileLock {
    volume: BrokeredVolume,
    path: DiskPath,
    found: Target,
}

#[async_trait]
impl Fence for FileLock {
    fn is_enforced(&self) -> bool {
        true
    }

    async fn claim(&self, token: Token) -> Result<()> {
        let request = Request::Claim(Target {
            token,
            ..self.found
        });
        let what = format!("claim `{}`", self.path);
        self.volume
            .ask(&what, self.path.as_str(), request)
            .await
            .map(drop)
    }

    async fn verify_and_commit(&self, token: Token) -> Result<()> {
        let request = Request::Flush(Target {
            token,
            ..self.found
        });
        let what = format!("verify `{}`", self.path);
        self.volume
            .ask(&what, self.path.as_str(), request)
            .await
            .map(drop)
    }
}
