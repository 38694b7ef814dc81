//! Answers the requests of one connection to a share or pool.
//!
//! A connection either opens one disk for its I/O, or looks files up for the broker's own operations.

mod liveness;

use std::collections::HashMap;
use std::io;
use std::ops::Deref;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use cluster_model::Token;
use cluster_model::storage::lun::LunFileId;
use futures::FutureExt;
use futures::future::BoxFuture;
use host_util::lock::MutexExt;
use session_store::{Draft, File, NewFile, PRIVATE_PREFIX, Session};
use storage_disk::lun::channel::Channel;
use storage_disk::lun::wire::{
    self, Answer, DATA_BYTES_MAX, Failure, FileInfo, Frame, REQUEST_BYTES_MAX, Reply, Request,
    Target,
};
use storage_disk::store::files::PrivatePath;
use storage_disk::volume::DiskPath;
use tokio::io::{AsyncReadExt, BufReader};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::task::JoinSet;

use super::Shared;
use super::error::failure;
use super::pool::Purpose;
use super::slot::{Access, Slot, Writer};

/// The limit on the memory of one connection's requests and unsent replies, in KiB.
const PENDING_KIB_MAX: u32 = 64 << 10;
/// The cost of a request without data, which limits their number. A disk's 256 requests fit with 32 MiB of data.
const REQUEST_KIB: u32 = 128;
/// The limit on one connection's files and drafts. The broker's operations use one or two.
const FILES_MAX: usize = 64;
/// Well below the silence after which a monitor closes its connection.
const WAIT_REPORT_INTERVAL: Duration = Duration::from_secs(2);

type Result<T> = std::result::Result<T, Failure>;

/// A reply's data, which counts against the connection's limit until it is sent.
struct Data(
    Bytes,
    #[expect(dead_code, reason = "a guard")] OwnedSemaphorePermit,
);

impl Deref for Data {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0
    }
}

struct Client {
    shared: Arc<Shared>,
    opened: OnceLock<Arc<Known>>,
    is_guest: AtomicBool,
    files: Mutex<HashMap<LunFileId, Arc<Known>>>,
    drafts: Mutex<HashMap<LunFileId, Arc<Box<dyn Draft>>>>,
}

/// A file that the client has looked up.
struct Known {
    name: String,
    slot: Arc<Slot>,
    writer: OnceLock<Writer>,
    /// For reads beside the owner.
    reader: tokio::sync::Mutex<Option<Arc<dyn File>>>,
}

pub(super) async fn serve(
    shared: Arc<Shared>,
    channel: Channel,
    outlasts_outages: bool,
) -> io::Result<()> {
    let client = Arc::new(Client {
        shared,
        opened: OnceLock::new(),
        is_guest: AtomicBool::new(false),
        files: Mutex::default(),
        drafts: Mutex::default(),
    });
    let (input, output, buffers) = (channel.input, channel.output, channel.buffers);
    let (replies, queue) = mpsc::unbounded_channel::<Frame<Reply, Data>>();
    let mut reads = JoinSet::new();
    let room = Arc::new(Semaphore::new(PENDING_KIB_MAX as usize));
    let receive = async {
        let mut input = BufReader::with_capacity(16 << 10, input);
        loop {
            let frame = wire::read_message::<Request>(&mut input, REQUEST_BYTES_MAX).await?;
            let window = buffers.window_of(&frame)?;
            let Frame {
                mut id,
                message,
                data,
            } = frame;
            let (bytes, is_read) = match message {
                Request::Read { length, .. } => (DATA_BYTES_MAX.min(length as usize), true),
                Request::Probe { .. } | Request::ReadHeartbeat(_) => (data, true),
                _ => (window.as_ref().map_or(data, |it| it.len()), false),
            };
            let room = room.clone();
            let room = room.acquire_many_owned(REQUEST_KIB + (bytes >> 10) as u32);
            let room = room.await.map_err(io::Error::other)?;
            let mut written = BytesMut::with_capacity(data);
            let mut rest = (&mut input).take(data as u64);
            while written.len() < data {
                if rest.read_buf(&mut written).await? == 0 {
                    return Err(io::ErrorKind::UnexpectedEof.into());
                }
            }
            // The storage's client signs or checksums the data, and may keep it after a failure, so it needs a copy.
            if let Some(window) = window.filter(|_| !is_read) {
                written.extend_from_slice(&window);
            }
            let (client, replies) = (client.clone(), replies.clone());
            let buffers = buffers.clone();
            let answered = async move {
                let mut data = Bytes::new();
                let message = client.execute(message, written.freeze(), &mut data).await;
                if buffers.place_reply(&mut id, &data) {
                    data = Bytes::new();
                }
                let data = Data(data, room);
                let _ = replies.send(Frame { id, message, data });
            };
            // Any other request runs to its end, because a claim must wait for the storage's answer to it.
            if is_read {
                drop(reads.spawn(answered))
            } else {
                drop(host_util::spawn(answered))
            }
            while reads.try_join_next().is_some() {}
        }
    };
    tokio::select! {
        ended = receive => ended,
        () = client.report_waits(&room, &replies), if outlasts_outages => Ok(()),
        ended = wire::send_frames(output, queue) => ended,
    }
}

fn is_private(name: &str) -> bool {
    name.starts_with(PRIVATE_PREFIX)
}

/// Keeps a client from naming a file outside the volume, or a disk's token file.
fn check_name(name: &str) -> Result<()> {
    let is_valid = if is_private(name) {
        PrivatePath::parse(name).is_ok_and(|it| it.has_parent())
    } else {
        // An SMB server ignores case.
        name.to_lowercase().parse::<DiskPath>().is_ok()
    };
    let invalid = || Failure::Invalid("the file's name is invalid".into());
    is_valid.then_some(()).ok_or_else(invalid)
}

fn describe(name: String, found: session_store::FileInfo) -> FileInfo {
    let file = LunFileId {
        head: 0,
        serial: xxhash_rust::xxh3::xxh3_64(name.as_bytes()),
        nonce: found.identity,
    };
    let (token, size_bytes) = (Token(found.token), found.size_bytes);
    FileInfo {
        target: Target { file, token },
        name,
        size_bytes,
    }
}

impl Known {
    fn writer(&self) -> Result<&Writer> {
        if is_private(&self.name) {
            Err(Failure::Invalid("a private file cannot change".into()))
        } else {
            Ok(self.writer.get_or_init(|| self.slot.writer()))
        }
    }
}

impl Client {
    /// Tells the owner of an open disk that its requests are still in progress. It would otherwise take a storage outage
    /// for a hung broker, and reconnect at the cost of a re-key. Never returns.
    async fn report_waits(
        &self,
        room: &Semaphore,
        replies: &mpsc::UnboundedSender<Frame<Reply, Data>>,
    ) {
        let unsent = Arc::new(Semaphore::new(1));
        while let Ok(permit) = unsent.clone().acquire_owned().await {
            tokio::time::sleep(WAIT_REPORT_INTERVAL).await;
            let has_requests = room.available_permits() < PENDING_KIB_MAX as usize;
            if has_requests && self.is_guest.load(Ordering::Relaxed) {
                let _ = replies.send(Frame {
                    id: wire::PROGRESS_ID,
                    message: Err(Failure::Unavailable("waiting for the storage".into())),
                    data: Data(Bytes::new(), permit),
                });
            }
        }
    }

    async fn session(&self, purpose: Purpose) -> Result<Arc<dyn Session>> {
        let signed_in = self.shared.pool.session(purpose).await;
        Ok(signed_in.map_err(failure)?.session)
    }

    /// Runs an operation that may be repeated. An idle session shows its end only when it is used.
    async fn ask<T, F: Future<Output = session_store::Result<T>>>(
        &self,
        purpose: Purpose,
        operation: impl Fn(Arc<dyn Session>) -> F,
    ) -> Result<T> {
        match operation(self.session(purpose).await?).await {
            Err(session_store::StoreError::Lost(_)) => {
                operation(self.session(purpose).await?).await
            }
            result => result,
        }
        .map_err(failure)
    }

    async fn lookup(&self, name: &str) -> Result<Option<(FileInfo, Arc<Known>)>> {
        check_name(name)?;
        let found = self.ask(Purpose::Metadata, |it| async move { it.stat(name).await });
        let Some(info) = found.await?.map(|it| describe(name.to_owned(), it)) else {
            return Ok(None);
        };
        let mut files = self.files.locked();
        if files.len() >= FILES_MAX {
            return Err(Failure::Invalid("too many files are open".into()));
        }
        let known = files.entry(info.target.file).or_insert_with(|| {
            Arc::new(Known {
                name: name.to_owned(),
                slot: self.shared.slot(info.target.file, name),
                writer: OnceLock::new(),
                reader: Default::default(),
            })
        });
        Ok(Some((info, known.clone())))
    }

    /// An opened disk keeps working even if the storage has given it a new identity, as a restored share does.
    fn known(&self, id: LunFileId) -> Result<Arc<Known>> {
        let looked_up = || self.files.locked().get(&id).cloned();
        let known = self.opened.get().cloned().or_else(looked_up);
        known.ok_or(Failure::NotFound)
    }

    /// Reads without the session that may have the lock.
    async fn beside<T, F: Future<Output = session_store::Result<T>>>(
        &self,
        known: &Known,
        operation: impl FnOnce(Arc<dyn File>) -> F,
    ) -> Result<T> {
        let file = match &mut *known.reader.lock().await {
            Some(file) => file.clone(),
            absent => {
                let name = &known.name;
                let opened = self.ask(
                    Purpose::Bulk,
                    |it| async move { it.open(name, false).await },
                );
                absent.insert(opened.await?.into()).clone()
            }
        };
        let result = operation(file).await;
        if result.is_err() {
            *known.reader.lock().await = None;
        }
        result.map_err(failure)
    }

    async fn execute(&self, request: Request, written: Bytes, read: &mut Bytes) -> Reply {
        match request {
            Request::Lookup { name } => {
                let found = self.lookup(&name).await?.map(|(info, _)| info);
                return Ok(Answer::Files(Vec::from_iter(found)));
            }
            Request::Open {
                name,
                token,
                is_guest,
            } => {
                let (info, known) = self.lookup(&name).await?.ok_or(Failure::NotFound)?;
                let known = self.opened.get_or_init(|| known);
                if is_guest {
                    known.writer()?.prepare(token).await?;
                    self.is_guest.store(true, Ordering::Relaxed);
                }
                return Ok(Answer::Files(vec![info]));
            }
            Request::List { prefix } => return self.list(&prefix).await.map(Answer::Files),
            Request::Measure(id) => {
                let name = &self.known(id)?.name;
                let used = self.ask(Purpose::Bulk, |it| async move { it.used_bytes(name).await });
                return used.await.map(Answer::Bytes);
            }
            Request::Create {
                size_bytes, token, ..
            } => return self.create(size_bytes, token).await,
            Request::Publish {
                target,
                name,
                size_bytes,
                replace,
            } => {
                self.publish(target.file, &name, size_bytes, replace)
                    .await?
            }
            Request::Remove(target) => match self.known(target.file)? {
                known if is_private(&known.name) => {
                    let name = &known.name;
                    let remove =
                        |it: Arc<dyn Session>| async move { it.remove_private(name).await };
                    self.ask(Purpose::Bulk, remove).await?;
                }
                known => known.writer()?.remove(target.token).await?,
            },
            Request::Claim(it) => self.known(it.file)?.writer()?.claim(it.token).await?,
            Request::Release(it) => self.known(it.file)?.writer()?.release(it.token).await?,
            Request::Grow { target, size_bytes } => {
                let (known, access) = (self.known(target.file)?, (target.token, Access::Write));
                known
                    .writer()?
                    .run(access, |it| it.grow(size_bytes))
                    .await?;
            }
            Request::Read {
                target,
                offset,
                length,
                is_guest,
            } => *read = self.read(target, (offset, length), is_guest).await?,
            Request::NextData {
                target,
                offset,
                is_guest,
            } => {
                let (known, access) = (self.known(target.file)?, (target.token, Access::Read));
                let range = if is_guest {
                    let found = known.writer()?.run(access, |it| it.next_data(offset));
                    found.await?.flatten()
                } else {
                    let find = |it: Arc<dyn File>| async move { it.next_data(offset).await };
                    self.beside(&known, find).await?
                };
                return Ok(Answer::Range(range.map(|it| (it.start, it.end))));
            }
            Request::Write { target, offset } => {
                let draft = self.drafts.locked().get(&target.file).cloned();
                match draft {
                    Some(draft) => draft.write(offset, written).await.map_err(failure)?,
                    None => return self.change(target, |it| it.write(offset, written)).await,
                }
            }
            Request::Zero {
                target,
                offset,
                length,
            } => return self.change(target, |it| it.zero(offset, length)).await,
            Request::Flush(target) => self.flush(target).await?,
            Request::Probe { target, name } => self.probe(&name, target.token).await?,
            Request::WriteHeartbeat(slot) => self.write_heartbeat(&slot, written).await?,
            Request::ReadHeartbeat(slot) => *read = self.read_heartbeat(&slot).await?,
            _ => {
                let unknown = "this storage broker does not know the request";
                return Err(Failure::Invalid(unknown.into()));
            }
        }
        Ok(Answer::Done)
    }

    async fn list(&self, prefix: &str) -> Result<Vec<FileInfo>> {
        let Some(directory) = prefix.strip_suffix('/') else {
            let disks = self.ask(Purpose::Bulk, |it| async move { it.list_disks().await });
            let disks = disks.await?.into_iter();
            return Ok(disks.map(|(name, it)| describe(name, it)).collect());
        };
        PrivatePath::parse(directory).map_err(|error| Failure::Invalid(error.to_string()))?;
        let list = |it: Arc<dyn Session>| async move { it.list_private(directory).await };
        let entries = self.ask(Purpose::Metadata, list).await?.into_iter();
        let entries = entries.map(|(name, size_bytes)| {
            let found = session_store::FileInfo {
                identity: 0,
                size_bytes,
                token: 0,
            };
            describe(format!("{prefix}{name}"), found)
        });
        Ok(entries.collect())
    }

    async fn create(&self, size_bytes: u64, token: Token) -> Reply {
        if self.drafts.locked().len() >= FILES_MAX {
            return Err(Failure::Invalid("too many files are open".into()));
        }
        let new = match token {
            Token::NONE => NewFile::Private,
            Token(token) => NewFile::Disk { size_bytes, token },
        };
        let draft = self.ask(Purpose::Bulk, |it| async move { it.create(new).await });
        let draft = Arc::new(draft.await?);
        let found = session_store::FileInfo {
            identity: rand::random(),
            size_bytes,
            token: token.0,
        };
        let info = describe(String::new(), found);
        self.drafts.locked().insert(info.target.file, draft);
        Ok(Answer::Files(vec![info]))
    }

    /// Names a draft, or renames a private file.
    async fn publish(
        &self,
        id: LunFileId,
        name: &str,
        size_bytes: u64,
        replace: bool,
    ) -> Result<()> {
        check_name(name)?;
        let draft = self.drafts.locked().remove(&id).map(Arc::into_inner);
        let published = match draft {
            Some(Some(draft)) if replace == is_private(name) => {
                draft.publish(name, size_bytes, replace).await
            }
            None if is_private(name) && is_private(&self.known(id)?.name) => {
                let session = self.session(Purpose::Bulk).await?;
                session.rename_private(&self.known(id)?.name, name).await
            }
            _ => return Err(Failure::Invalid("the file cannot get that name".into())),
        };
        published.map_err(failure)
    }

    async fn read(&self, target: Target, range: (u64, u32), is_guest: bool) -> Result<Bytes> {
        let (known, (offset, length)) = (self.known(target.file)?, range);
        if length as usize > DATA_BYTES_MAX {
            return Err(Failure::Invalid("the read is too long".into()));
        }
        let data = if is_guest {
            known.writer()?.check_owner(target.token).await?;
            let access = (target.token, Access::Read);
            let read = known.writer()?.run(access, |it| it.read(offset, length));
            read.await?.unwrap_or_default()
        } else {
            let read = |it: Arc<dyn File>| async move { it.read(offset, length).await };
            self.beside(&known, read).await?
        };
        if data.len() < length as usize && !is_private(&known.name) {
            let short = format!("{} has been shortened on the storage", known.name);
            return Err(Failure::Unavailable(short));
        }
        Ok(data)
    }

    async fn change(
        &self,
        target: Target,
        change: impl for<'f> FnOnce(&'f dyn File) -> BoxFuture<'f, session_store::Result<()>> + Send,
    ) -> Reply {
        let (known, access) = (self.known(target.file)?, (target.token, Access::Write));
        let changed = known.writer()?.run(access, |file| {
            let needs_flush = file.needs_flush();
            let changed = change(file);
            changed.map(move |it| it.map(|()| needs_flush)).boxed()
        });
        Ok(match changed.await? {
            Some(true) => Answer::Unflushed,
            _ => Answer::Done,
        })
    }

    /// A guest's unlocked disk needs nothing, because its writes were flushed with the unlock. The broker's own flushes
    /// must also cover those of a writer that was killed, which only the lock's holder can.
    async fn flush(&self, target: Target) -> Result<()> {
        let known = self.known(target.file)?;
        if !self.is_guest.load(Ordering::Relaxed) {
            let locks = known
                .writer()?
                .run((target.token, Access::Write), |_| async { Ok(()) }.boxed());
            locks.await?;
        }
        let access = (target.token, Access::Flush);
        known.writer()?.run(access, |it| it.flush()).await.map(drop)
    }
}
