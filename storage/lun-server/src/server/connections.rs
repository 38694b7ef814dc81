//! Reads the requests of one connection, and sends their replies.

use std::collections::HashMap;
use std::io;
use std::ops::Deref;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use cluster_model::storage::lun::LunFileId;
use host_util::lock::MutexExt;
use lun_layout::Buffer;
use storage_disk::lun::channel::Channel;
use storage_disk::lun::wire::{self, Answer, Frame, REQUEST_BYTES_MAX, Reply, Request};
use tokio::io::{AsyncReadExt, BufReader};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::task::JoinSet;

use super::Shared;
use crate::session::Slot;

/// The limit on the memory of one connection's requests and unsent replies, in KiB.
const PENDING_KIB_MAX: u32 = 64 << 10;
/// The cost of a request without data, which limits their number. A disk's 256 requests fit with 32 MiB of data.
const REQUEST_KIB: u32 = 128;
/// The longest wait for a session. It is shorter than a disk's call timeout, which would cost a re-key.
const SESSION_TIMEOUT: Duration = Duration::from_secs(8);
/// The interval of the frames that show a client that a map is loading.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// A reply's data, which counts against the connection's limit until it is sent.
struct Data {
    buffer: Option<Buffer>,
    _room: OwnedSemaphorePermit,
}

impl Deref for Data {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        self.buffer.as_deref().unwrap_or_default()
    }
}

/// The server's state of one client.
pub struct Connection {
    shared: Arc<Shared>,
    /// The files that the client has used, which the host does not give up as idle.
    files: Mutex<HashMap<LunFileId, Arc<Slot>>>,
}

impl Connection {
    pub(super) fn new(shared: Arc<Shared>) -> Connection {
        let files = Mutex::default();
        Connection { shared, files }
    }

    /// Executes a request. It takes the data of a write from `data`, and leaves the data of a read there. A read
    /// may use a buffer that it finds in `data`.
    pub async fn execute(&self, request: Request, data: &mut Option<Buffer>) -> Reply {
        let keep = |id, slot: &Arc<Slot>| drop(self.files.locked().insert(id, slot.clone()));
        let session = self.shared.ready(SESSION_TIMEOUT).await?;
        session.execute(request, data, keep).await
    }

    /// Restarts the client's timeout while the map of one of its files is loading. Ends with the connection.
    async fn report_progress(&self, replies: &mpsc::UnboundedSender<Frame<Reply, Data>>) {
        let (room, mut reported) = (Arc::new(Semaphore::new(1)), 0);
        while let Ok(_room) = room.clone().acquire_owned().await {
            self.shared.runtime.sleep(PROGRESS_INTERVAL).await;
            let progress = self.progress();
            if std::mem::replace(&mut reported, progress) != progress {
                let _ = replies.send(Frame {
                    id: wire::PROGRESS_ID,
                    message: Ok(Answer::Done),
                    data: Data {
                        buffer: None,
                        _room,
                    },
                });
            }
        }
    }

    fn progress(&self) -> u64 {
        let files = self.files.locked();
        files
            .values()
            .map(|it| it.map.progress.load(Ordering::Relaxed))
            .sum()
    }
}

impl Shared {
    pub(super) async fn serve(self: Arc<Shared>, channel: Channel) -> io::Result<()> {
        let (input, output, buffers) = (channel.input, channel.output, channel.buffers);
        let (replies, queue) = mpsc::unbounded_channel::<Frame<Reply, Data>>();
        // Dropping a request leaves its system call running, and that keeps its file locked.
        let mut requests = JoinSet::new();
        let connection = Arc::new(Connection::new(self.clone()));
        let receive = async {
            let mut input = BufReader::with_capacity(16 << 10, input);
            let room = Arc::new(Semaphore::new(PENDING_KIB_MAX as usize));
            loop {
                let frame = wire::read_message::<Request>(&mut input, REQUEST_BYTES_MAX).await?;
                let window = buffers.window_of(&frame)?;
                let Frame {
                    mut id,
                    message,
                    data,
                } = frame;
                let bytes = match message {
                    Request::Read { length, .. } => wire::DATA_BYTES_MAX.min(length as usize),
                    _ => window.as_ref().map_or(data, |it| it.len()),
                };
                let room = room
                    .clone()
                    .acquire_many_owned(REQUEST_KIB + (bytes >> 10) as u32);
                let _room = room.await.map_err(io::Error::other)?;
                let mut buffer = (data > 0).then(|| Buffer::zeroed(data));
                input
                    .read_exact(buffer.as_deref_mut().unwrap_or_default())
                    .await?;
                let mut buffer = window.map(Buffer::external).or(buffer);
                let (connection, replies) = (connection.clone(), replies.clone());
                let buffers = buffers.clone();
                while requests.try_join_next().is_some() {}
                requests.spawn(async move {
                    let message = connection.execute(message, &mut buffer).await;
                    let buffer = buffer.filter(|_| message.is_ok());
                    let is_placed =
                        buffers.place_reply(&mut id, buffer.as_deref().unwrap_or_default());
                    let buffer = buffer.filter(|_| !is_placed);
                    let _ = replies.send(Frame {
                        id,
                        message,
                        data: Data { buffer, _room },
                    });
                });
            }
        };
        tokio::select! {
            ended = receive => ended,
            () = connection.report_progress(&replies) => Ok(()),
            ended = wire::send_frames(output, queue) => ended,
            () = self.stop.cancelled() => Ok(()),
        }
    }
}
