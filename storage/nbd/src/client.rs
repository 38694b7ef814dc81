//! The NBD client: a handle to the task that owns the connection.
//!
//! ```text
//!  read, write, … ─► bounds ─► queue ─► write ─► server
//!        ▲                                         │
//!        └──────── reply, by its cookie ◄── read ◄─┘
//! ```
//! Every reply is validated against its request. An invalid reply closes the connection and fails all pending calls.

mod handshake;
mod replies;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use storage_disk::disk::Extent;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::sync::{Semaphore, mpsc, oneshot};

use crate::frame::{Frame, within, write_all};
use crate::wire::{PAYLOAD_BYTES_MAX, Request, command, export, flag};
use handshake::ExportInfo;
use replies::{Expected, PendingCalls, Reply};

/// The default timeout for one call. It outlasts a restart of the storage server.
const CALL_TIMEOUT: Duration = Duration::from_secs(60);

/// The timeout for the whole handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(30);

/// The limit on calls in flight.
const CALLS_MAX: usize = 128;

/// The limit on payloads in flight in both directions. 64 requests of 1 MiB saturate any link.
const PAYLOADS_BYTES_MAX: u32 = 2 * PAYLOAD_BYTES_MAX;

/// The largest WRITE_ZEROES, so that a server that must write the zeroes answers in time.
const ZEROES_BYTES_MAX: u64 = 128 << 20;

/// The size of each write of zeroes for a server without WRITE_ZEROES.
const WRITTEN_ZEROES_BYTES: u64 = 1 << 20;

/// A failure to open an export.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    #[error("the connection to the NBD server was lost: {0}")]
    Stream(#[from] io::Error),
    #[error("not a usable NBD server: {0}")]
    Protocol(&'static str),
    #[error("the NBD server refuses export `{export}`: {why}")]
    Refused { export: String, why: String },
}

/// A failed call.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NbdError {
    #[error("the request for {length} bytes at {offset} exceeds the export size ({size_bytes})")]
    OutOfRange {
        offset: u64,
        length: u64,
        size_bytes: u64,
    },
    #[error(
        "the request for {length} bytes at {offset} is not aligned to the export's {block_bytes}-byte blocks"
    )]
    Unaligned {
        offset: u64,
        length: u64,
        block_bytes: u32,
    },
    #[error("the request for {length} bytes is too large: the server's limit is {max_bytes}")]
    TooLarge { length: u64, max_bytes: u32 },
    /// The call failed, but the connection remains usable.
    #[error("the NBD server answered with error {code}: {why}")]
    Refused {
        /// The protocol's error value, in most cases a Linux errno.
        code: u32,
        why: String,
    },
    /// Calls in flight may or may not have been executed.
    #[error("the connection to the NBD server has ended: {why}")]
    Lost { why: Arc<str> },
}

/// An export of an NBD server. Many tasks may make calls at once, up to a limit. Dropping a call's future abandons the
/// reply but not the request. Dropping the disk disconnects cleanly.
#[derive(Debug)]
pub struct NbdDisk {
    negotiated: ExportInfo,
    queue: mpsc::Sender<Frame>,
    open: Arc<PendingCalls>,
    calls: Arc<Semaphore>,
    payloads: Arc<Semaphore>,
}

impl NbdDisk {
    /// Opens an export over a connected stream. The caller provides any encryption.
    pub async fn connect<S>(stream: S, export: &str) -> Result<NbdDisk, ConnectError>
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        NbdDisk::connect_within(stream, export, CALL_TIMEOUT).await
    }

    /// Like [`NbdDisk::connect`], with a chosen timeout per call. A timeout closes the connection, because the
    /// request's outcome is unknown. It must outlast the time for which a server delays requests while its disk is
    /// held.
    pub async fn connect_within<S>(
        mut stream: S,
        export: &str,
        call_timeout: Duration,
    ) -> Result<NbdDisk, ConnectError>
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let negotiated = within(HANDSHAKE_TIMEOUT, handshake::open(&mut stream, export)).await?;
        let (queue, frames) = mpsc::channel(CALLS_MAX);
        let open = Arc::new(PendingCalls::default());
        tokio::spawn(run_connection(
            stream,
            frames,
            open.clone(),
            negotiated,
            call_timeout,
        ));
        Ok(NbdDisk {
            negotiated,
            queue,
            open,
            calls: Arc::new(Semaphore::new(CALLS_MAX)),
            payloads: Arc::new(Semaphore::new(PAYLOADS_BYTES_MAX as usize)),
        })
    }

    pub fn size_bytes(&self) -> u64 {
        self.negotiated.size_bytes
    }

    pub fn is_read_only(&self) -> bool {
        self.has(export::READ_ONLY)
    }

    /// Whether several connections to the export see each other's writes and flushes.
    pub fn can_multi_conn(&self) -> bool {
        self.has(export::MULTI_CONN)
    }

    /// Whether the server reports ranges of zeroes. If not, [`NbdDisk::extents`] treats everything as data.
    pub fn knows_extents(&self) -> bool {
        self.negotiated.allocation_id.is_some()
    }

    /// Returns the required alignment of offsets and lengths, typically 1.
    pub fn block_bytes(&self) -> u32 {
        self.negotiated.block_bytes
    }

    /// The largest read or write, in bytes.
    pub fn payload_bytes_max(&self) -> u32 {
        self.negotiated.payload_bytes_max
    }

    fn has(&self, flag: u16) -> bool {
        self.negotiated.flags & flag != 0
    }

    /// Reads exactly `length` bytes.
    pub async fn read(&self, offset: u64, length: u32) -> Result<Bytes, NbdError> {
        self.check(offset, length.into())?;
        self.check_payload(length as usize)?;
        if length == 0 {
            return Ok(Bytes::new());
        }
        let asked = Expected::Data { offset, length };
        match self
            .call(0, command::READ, (offset, length), asked, Bytes::new())
            .await?
        {
            Reply::Data(data) => Ok(data),
            Reply::Done | Reply::Extents(_) => Ok(Bytes::new()),
        }
    }

    /// Writes data, which is durable only after a later [`NbdDisk::flush`].
    pub async fn write(&self, offset: u64, data: Bytes) -> Result<(), NbdError> {
        self.check(offset, data.len() as u64)?;
        self.check_payload(data.len())?;
        if data.is_empty() {
            return Ok(());
        }
        let range = (offset, data.len() as u32);
        self.call(0, command::WRITE, range, Expected::Nothing, data)
            .await?;
        Ok(())
    }

    /// Zeroes a range. With `may_free` the server may deallocate it. Falls back to writing zeroes if necessary. A long
    /// range takes several calls, each with its own timeout.
    pub async fn write_zeroes(
        &self,
        offset: u64,
        length: u64,
        may_free: bool,
    ) -> Result<(), NbdError> {
        self.check(offset, length)?;
        let flags = if may_free { 0 } else { flag::NO_HOLE };
        let (end, mut at) = (offset + length, offset);
        while at < end {
            let step = if self.has(export::WRITE_ZEROES) {
                let step = (end - at).min(ZEROES_BYTES_MAX);
                let range = (at, step as u32);
                self.call(
                    flags,
                    command::WRITE_ZEROES,
                    range,
                    Expected::Nothing,
                    Bytes::new(),
                )
                .await?;
                step
            } else {
                let max = WRITTEN_ZEROES_BYTES.min(self.payload_bytes_max().into());
                let step = (end - at).min(max);
                let zeroes = BytesMut::zeroed(step as usize).freeze();
                self.write(at, zeroes).await?;
                step
            };
            at += step;
        }
        Ok(())
    }

    /// Makes all acknowledged writes durable.
    pub async fn flush(&self) -> Result<(), NbdError> {
        // A server without FLUSH has no write cache.
        if self.has(export::FLUSH) {
            self.call(0, command::FLUSH, (0, 0), Expected::Nothing, Bytes::new())
                .await?;
        }
        Ok(())
    }

    /// Returns consecutive extents starting at `offset`. They may end before the range does, and the caller then
    /// continues from there. A non-empty range yields at least one.
    pub async fn extents(&self, offset: u64, length: u64) -> Result<Vec<Extent>, NbdError> {
        self.check(offset, length)?;
        if length == 0 {
            return Ok(Vec::new());
        }
        if !self.knows_extents() {
            return Ok(vec![Extent {
                length,
                zeroes: false,
            }]);
        }
        // The largest 32-bit length that is a multiple of every block size.
        let length = length.min(0xffff_0000) as u32;
        let asked = Expected::Extents { length };
        let reply = self.call(
            0,
            command::BLOCK_STATUS,
            (offset, length),
            asked,
            Bytes::new(),
        );
        match reply.await? {
            Reply::Extents(extents) => Ok(extents),
            Reply::Done | Reply::Data(_) => Ok(Vec::new()),
        }
    }

    fn check(&self, offset: u64, length: u64) -> Result<(), NbdError> {
        let (size_bytes, block_bytes) = (self.size_bytes(), self.block_bytes());
        let end = offset.checked_add(length);
        if end.is_none_or(|end| end > size_bytes) {
            return Err(NbdError::OutOfRange {
                offset,
                length,
                size_bytes,
            });
        }
        if !(offset | length).is_multiple_of(block_bytes.into()) {
            return Err(NbdError::Unaligned {
                offset,
                length,
                block_bytes,
            });
        }
        Ok(())
    }

    fn check_payload(&self, length: usize) -> Result<(), NbdError> {
        if length <= self.payload_bytes_max() as usize {
            return Ok(());
        }
        Err(NbdError::TooLarge {
            length: length as u64,
            max_bytes: self.payload_bytes_max(),
        })
    }

    async fn call(
        &self,
        flags: u16,
        command: u16,
        (offset, length): (u64, u32),
        asked: Expected,
        payload: Bytes,
    ) -> Result<Reply, NbdError> {
        let bytes = asked.bytes().max(payload.len() as u32);
        let lost = |_| self.open.lost();
        let held = (
            self.calls.clone().acquire_owned().await.map_err(lost)?,
            self.payloads
                .clone()
                .acquire_many_owned(bytes)
                .await
                .map_err(lost)?,
        );
        let (reply, answer) = oneshot::channel();
        let cookie = self.open.begin(asked, reply, held)?;
        let request = Request {
            flags,
            command,
            cookie,
            offset,
            length,
        };
        let frame = Frame {
            head: request.encode(),
            payload,
            _held: (),
        };
        // The queue cannot be full, because each entry holds a call permit. Awaiting here would leave a registered call
        // unsent if this future were dropped.
        self.queue.try_send(frame).map_err(|_| self.open.lost())?;
        answer.await.map_err(|_| self.open.lost())?
    }
}

/// Sends and receives until the connection ends or the disk is dropped.
async fn run_connection<S>(
    stream: S,
    frames: mpsc::Receiver<Frame>,
    open: Arc<PendingCalls>,
    negotiated: ExportInfo,
    timeout: Duration,
) where
    S: AsyncRead + AsyncWrite + Unpin + Send,
{
    let (reader, mut writer) = tokio::io::split(stream);
    let write = async {
        write_all(frames, &mut writer, Some(timeout)).await?;
        // The disk was dropped, so disconnect cleanly.
        let goodbye = Request {
            flags: 0,
            command: command::DISCONNECT,
            cookie: 0,
            offset: 0,
            length: 0,
        };
        within(timeout, async {
            writer.write_all(goodbye.encode().as_bytes()).await?;
            writer.flush().await?;
            writer.shutdown().await
        })
        .await
    };
    let ended = tokio::select! {
        written = write => match written {
            Ok(()) => "it was closed".to_owned(),
            Err(error) => error.to_string(),
        },
        error = replies::read(reader, &open, &negotiated) => error.to_string(),
        () = open.until_timeout(timeout) => format!("no reply to a request within {timeout:?}"),
    };
    open.end(&ended);
}

#[cfg(test)]
mod tests;
