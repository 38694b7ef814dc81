//! Requests and their replies (`doc/proto.md`, "Transmission").
//!
//! ```text
//!  stream ─► read: one request after the other ─► work: all at once ─► write: replies as they come ─► stream
//!             └── waits while the bounds are reached ◄── a reply has been written ──────────┘
//! ```

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use futures::stream::{FuturesUnordered, StreamExt};
use storage_disk::disk::{DiskError, Extent};
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};

use super::ServeError;
use super::handshake::{ALLOCATION_ID, Session};
use crate::frame::{Frame, read_payload, within, write_all};
use crate::wire::{Head, PAYLOAD_BYTES_MAX, Request, chunk, command, errno, flag, magic, state};

/// The limit on unanswered requests per client.
const REQUESTS_MAX: usize = 128;

/// The limit on their payloads in both directions: two of the largest, or 64 of 1 MiB.
const PAYLOADS_BYTES_MAX: u32 = 2 * PAYLOAD_BYTES_MAX;

/// The time that a client has to finish a request or read a reply. It targets only hung clients: about 100 KiB/s
/// suffices for the largest payload.
pub(super) const CLIENT_TIMEOUT: Duration = Duration::from_secs(300);

/// The time for pending requests after the client disconnects. It is limited because the disk may be held.
const LAST_REPLIES_TIMEOUT: Duration = Duration::from_secs(10);

/// The size of the buffer for request headers.
const BUFFER_BYTES: usize = 64 << 10;

/// A request's share of the limits, held until its reply has been written.
type Permits = (OwnedSemaphorePermit, OwnedSemaphorePermit);

struct Job {
    request: Request,
    payload: Bytes,
    held: Permits,
}

/// Serves requests until the client disconnects.
pub(super) async fn run<S>(
    stream: S,
    session: &Session,
    client_timeout: Option<Duration>,
) -> Result<(), ServeError>
where
    S: AsyncRead + AsyncWrite + Unpin + Send,
{
    let (reader, mut writer) = tokio::io::split(stream);
    let (jobs, mut work) = mpsc::channel::<Job>(REQUESTS_MAX);
    let (replies, outbox) = mpsc::channel(REQUESTS_MAX);
    let (leaves, left) = oneshot::channel();
    let read = async {
        read_requests(reader, jobs, client_timeout).await?;
        let _ = leaves.send(());
        Ok(())
    };
    let work = async move {
        let mut open = FuturesUnordered::new();
        loop {
            tokio::select! {
                job = work.recv() => match job {
                    Some(job) => open.push(answer(session, job)),
                    None => break,
                },
                // Requests are executed even if the client no longer reads replies.
                Some(reply) = open.next() => drop(replies.send(reply).await),
            }
        }
        let last_replies = async {
            while let Some(reply) = open.next().await {
                let _ = replies.send(reply).await;
            }
        };
        let _ = tokio::time::timeout(LAST_REPLIES_TIMEOUT, last_replies).await;
        Ok(())
    };
    let write = async {
        if let Err(error) = write_all(outbox, &mut writer, client_timeout).await {
            // The client may have left cleanly, with its DISCONNECT still unread.
            return match tokio::time::timeout(LAST_REPLIES_TIMEOUT, left).await {
                Ok(Ok(())) => Ok(()),
                _ => Err(ServeError::from(error)),
            };
        }
        // The client may already have closed the stream.
        let _ = within(LAST_REPLIES_TIMEOUT, writer.shutdown()).await;
        Ok(())
    };
    tokio::try_join!(read, work, write)?;
    Ok(())
}

/// Reads requests until the client disconnects or the stream ends.
async fn read_requests(
    reader: impl AsyncRead + Unpin,
    jobs: mpsc::Sender<Job>,
    client_timeout: Option<Duration>,
) -> Result<(), ServeError> {
    let mut reader = BufReader::with_capacity(BUFFER_BYTES, reader);
    let requests = Arc::new(Semaphore::new(REQUESTS_MAX));
    let payloads = Arc::new(Semaphore::new(PAYLOADS_BYTES_MAX as usize));
    loop {
        // There is no timeout between requests.
        match reader.fill_buf().await {
            Ok([]) => return Ok(()),
            Ok(_) => {}
            Err(error) if error.kind() == io::ErrorKind::ConnectionReset => return Ok(()),
            Err(error) => return Err(error.into()),
        }
        let mut head = [0; Request::BYTES];
        within(client_timeout, reader.read_exact(&mut head)).await?;
        let request =
            Request::decode(&head).ok_or(ServeError::Protocol("invalid request magic"))?;
        let bytes = match request.command {
            command::DISCONNECT => return Ok(()),
            command::WRITE if request.length > PAYLOAD_BYTES_MAX => {
                return Err(ServeError::Protocol(
                    "a WRITE exceeds the advertised maximum size",
                ));
            }
            command::READ | command::WRITE => request.length.min(PAYLOAD_BYTES_MAX),
            _ => 0,
        };
        let closed = |_| ServeError::Protocol("the request limiter was closed");
        let held = (
            requests.clone().acquire_owned().await.map_err(closed)?,
            payloads
                .clone()
                .acquire_many_owned(bytes)
                .await
                .map_err(closed)?,
        );
        let payload = match request.command {
            command::WRITE => {
                within(client_timeout, read_payload(&mut reader, request.length)).await?
            }
            _ => Bytes::new(),
        };
        let job = Job {
            request,
            payload,
            held,
        };
        if jobs.send(job).await.is_err() {
            return Ok(());
        }
    }
}

/// The result of a request.
enum Answer {
    Done,
    Data(Bytes),
    Extents(Vec<Extent>),
    Refused(u32, String),
}

impl From<DiskError> for Answer {
    fn from(error: DiskError) -> Answer {
        let code = match &error {
            DiskError::OutOfRange { .. } | DiskError::NotWhole { .. } => errno::INVAL,
            DiskError::GivenBack => errno::NOSPC,
            DiskError::Closed => errno::SHUTDOWN,
            DiskError::Failed { .. } => errno::IO,
        };
        Answer::Refused(code, error.to_string())
    }
}

async fn answer(session: &Session, job: Job) -> Frame<Permits> {
    let request = job.request;
    let answer = execute(session, &request, job.payload)
        .await
        .unwrap_or_else(Answer::from);
    let (head, payload) = encode(session, &request, answer);
    Frame {
        head,
        payload,
        _held: job.held,
    }
}

/// Returns the flags that are valid for a command.
fn known_flags(command: u16) -> u16 {
    flag::FUA
        | match command {
            command::READ => flag::DONT_FRAGMENT,
            command::WRITE_ZEROES => flag::NO_HOLE,
            command::BLOCK_STATUS => flag::ONE_EXTENT,
            _ => 0,
        }
}

async fn execute(
    session: &Session,
    request: &Request,
    payload: Bytes,
) -> Result<Answer, DiskError> {
    let disk = &session.export.disk;
    let Request {
        flags,
        command,
        offset,
        length,
        ..
    } = *request;
    let refused = |code, why: &str| Ok(Answer::Refused(code, why.to_owned()));
    if flags & !known_flags(command) != 0 {
        return refused(errno::INVAL, "the request has an invalid flag");
    }
    let changes = matches!(
        command,
        command::WRITE | command::WRITE_ZEROES | command::TRIM
    );
    if changes && session.export.read_only {
        return refused(errno::PERM, "the export is read-only");
    }
    let size_bytes = disk.size_bytes();
    let fits = offset
        .checked_add(length.into())
        .is_some_and(|end| end <= size_bytes);
    if changes && !fits && command != command::TRIM {
        return refused(errno::NOSPC, "the request exceeds the disk size");
    }
    match command {
        command::READ if length > PAYLOAD_BYTES_MAX => {
            return refused(errno::INVAL, "the READ exceeds the advertised maximum size");
        }
        command::READ => return Ok(Answer::Data(disk.read(offset, length).await?)),
        command::WRITE if flags & flag::FUA != 0 => {
            disk.write_through(offset, payload).await?;
            return Ok(Answer::Done);
        }
        command::WRITE => disk.write(offset, payload).await?,
        command::WRITE_ZEROES => {
            let may_free = flags & flag::NO_HOLE == 0;
            disk.write_zeroes(offset, length.into(), may_free).await?;
        }
        command::TRIM => disk.discard(offset, length.into()).await?,
        command::FLUSH => disk.flush().await?,
        command::BLOCK_STATUS if !session.allocation || length == 0 => {
            return refused(
                errno::INVAL,
                "no metadata context was negotiated, or the range is empty",
            );
        }
        command::BLOCK_STATUS => {
            let mut extents = disk.extents(offset, length.into()).await?;
            if flags & flag::ONE_EXTENT != 0 {
                extents.truncate(1);
            }
            return Ok(Answer::Extents(extents));
        }
        _ => return refused(errno::INVAL, "unsupported command"),
    }
    if changes && flags & flag::FUA != 0 {
        disk.flush().await?;
    }
    Ok(Answer::Done)
}

fn encode(session: &Session, request: &Request, answer: Answer) -> (Head, Bytes) {
    let simple = |error: u32| {
        Head::default()
            .u32(magic::SIMPLE_REPLY)
            .u32(error)
            .u64(request.cookie)
    };
    let chunk = |kind: u16, length: usize| {
        Head::default()
            .u32(magic::CHUNK)
            .u16(chunk::DONE)
            .u16(kind)
            .u64(request.cookie)
            .u32(length as u32)
    };
    match answer {
        Answer::Done => (simple(0), Bytes::new()),
        Answer::Data(data) if !session.structured => (simple(0), data),
        Answer::Data(data) if data.is_empty() => (chunk(chunk::NONE, 0), data),
        Answer::Data(data) => {
            let head = chunk(chunk::DATA, 8 + data.len()).u64(request.offset);
            (head, data)
        }
        Answer::Extents(extents) => {
            let mut list = BytesMut::with_capacity(4 + 8 * extents.len());
            list.put_u32(ALLOCATION_ID);
            for extent in extents {
                // The extent lies within a request, so its length fits in 32 bits.
                list.put_u32(extent.length as u32);
                list.put_u32(if extent.zeroes {
                    state::HOLE | state::ZERO
                } else {
                    0
                });
            }
            (chunk(chunk::BLOCK_STATUS, list.len()), list.freeze())
        }
        Answer::Refused(error, _) if !session.structured => (simple(error), Bytes::new()),
        Answer::Refused(error, why) => {
            let mut text = BytesMut::with_capacity(6 + why.len());
            text.put_u32(error);
            text.put_u16(why.len() as u16);
            text.put_slice(why.as_bytes());
            (chunk(chunk::ERROR_PLAIN, text.len()), text.freeze())
        }
    }
}
