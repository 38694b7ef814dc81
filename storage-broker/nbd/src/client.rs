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
use handshake::Greeted;
use replies::{Asked, Open, Reply};

/// How long one call may take, unless the caller knows better: longer than a storage server takes to come back.
const CALL_TIMEOUT: Duration = Duration::from_secs(60);

/// For all of the handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(30);

/// Calls on their way at once.
const CALLS_MAX: usize = 128;

/// Their payloads, both ways, in bytes at most: 64 of 1 MiB keep any link busy.
const PAYLOADS_BYTES_MAX: u32 = 2 * PAYLOAD_BYTES_MAX;

/// A call for zeroes covers so much at most, so that a server that has to write them answers in time.
const ZEROES_BYTES_MAX: u64 = 128 << 20;

/// Zeroes that are written where the server has no call for them.
const WRITTEN_ZEROES_BYTES: u64 = 1 << 20;

/// Why there is no connection to an export.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// The stream broke, or the server fell silent.
    #[error("the connection to the NBD server was lost: {0}")]
    Stream(#[from] io::Error),
    /// The other side does not speak as it should.
    #[error("not a usable NBD server: {0}")]
    Protocol(&'static str),
    /// The server refuses.
    #[error("the NBD server refuses export `{export}`: {why}")]
    Refused {
        /// The export asked for.
        export: String,
        /// Its words, or its number where it has none.
        why: String,
    },
}

/// Why a call failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NbdError {
    /// There are no such bytes.
    #[error("the request for {length} bytes at {offset} exceeds the export size ({size_bytes})")]
    OutOfRange {
        /// First byte.
        offset: u64,
        /// How many.
        length: u64,
        /// The export's size.
        size_bytes: u64,
    },
    /// The server has larger blocks.
    #[error(
        "the request for {length} bytes at {offset} is not aligned to the export's {block_bytes}-byte blocks"
    )]
    Unaligned {
        /// First byte.
        offset: u64,
        /// How many.
        length: u64,
        /// [`NbdDisk::block_bytes`].
        block_bytes: u32,
    },
    /// More than the server takes at once.
    #[error("the request for {length} bytes is too large: the server's limit is {max_bytes}")]
    TooLarge {
        /// How many.
        length: u64,
        /// [`NbdDisk::payload_bytes_max`].
        max_bytes: u32,
    },
    /// The server could not do it. The connection goes on.
    #[error("the NBD server answered with error {code}: {why}")]
    Refused {
        /// One of the protocol's error values, mostly an errno of Linux.
        code: u32,
        /// Its words, if it had any.
        why: String,
    },
    /// The connection has ended; what was on its way may have been done or not.
    #[error("the connection to the NBD server has ended: {why}")]
    Lost {
        /// How.
        why: Arc<str>,
    },
}

/// An export of an NBD server. Calls may be made from many tasks at once; how many are on their way is bounded. Dropping
/// a call's future abandons the reply, not the request. Dropping this takes leave of the server.
#[derive(Debug)]
pub struct NbdDisk {
    greeted: Greeted,
    queue: mpsc::Sender<Frame>,
    open: Arc<Open>,
    calls: Arc<Semaphore>,
    payloads: Arc<Semaphore>,
}

impl NbdDisk {
    /// Opens an export over a stream that somebody has connected, and protected where that is needed.
    ///
    /// # Errors
    /// See [`ConnectError`].
    pub async fn connect<S>(stream: S, export: &str) -> Result<NbdDisk, ConnectError>
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        NbdDisk::connect_within(stream, export, CALL_TIMEOUT).await
    }

    /// The same with another bound on each call: no answer in time ends the connection, since nobody knows what becomes of
    /// the request. A server may hold requests back while its disk is not ours yet, so the bound has to be longer than that.
    ///
    /// # Errors
    /// See [`ConnectError`].
    pub async fn connect_within<S>(
        mut stream: S,
        export: &str,
        call_timeout: Duration,
    ) -> Result<NbdDisk, ConnectError>
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let greeted = within(HANDSHAKE_TIMEOUT, handshake::open(&mut stream, export)).await?;
        let (queue, frames) = mpsc::channel(CALLS_MAX);
        let open = Arc::new(Open::default());
        tokio::spawn(talk(stream, frames, open.clone(), greeted, call_timeout));
        Ok(NbdDisk {
            greeted,
            queue,
            open,
            calls: Arc::new(Semaphore::new(CALLS_MAX)),
            payloads: Arc::new(Semaphore::new(PAYLOADS_BYTES_MAX as usize)),
        })
    }

    /// The export's size.
    pub fn size_bytes(&self) -> u64 {
        self.greeted.size_bytes
    }

    /// Whether the server refuses all that would change it.
    pub fn is_read_only(&self) -> bool {
        self.has(export::READ_ONLY)
    }

    /// Whether several connections to the export see each other's writes and flushes.
    pub fn can_multi_conn(&self) -> bool {
        self.has(export::MULTI_CONN)
    }

    /// Whether the server tells which ranges read as zeroes. If not, [`NbdDisk::extents`] takes all for data.
    pub fn knows_extents(&self) -> bool {
        self.greeted.allocation_id.is_some()
    }

    /// Offsets and lengths have to be multiples of it, in bytes; mostly 1.
    pub fn block_bytes(&self) -> u32 {
        self.greeted.block_bytes
    }

    /// The largest read or write, in bytes.
    pub fn payload_bytes_max(&self) -> u32 {
        self.greeted.payload_bytes_max
    }

    fn has(&self, flag: u16) -> bool {
        self.greeted.flags & flag != 0
    }

    /// Reads exactly `length` bytes.
    ///
    /// # Errors
    /// See [`NbdError`].
    pub async fn read(&self, offset: u64, length: u32) -> Result<Bytes, NbdError> {
        self.check(offset, length.into())?;
        self.check_payload(length as usize)?;
        if length == 0 {
            return Ok(Bytes::new());
        }
        let asked = Asked::Data { offset, length };
        match self
            .call(0, command::READ, (offset, length), asked, Bytes::new())
            .await?
        {
            Reply::Data(data) => Ok(data),
            Reply::Done | Reply::Extents(_) => Ok(Bytes::new()),
        }
    }

    /// Writes; on stable storage only after a later [`NbdDisk::flush`].
    ///
    /// # Errors
    /// See [`NbdError`].
    pub async fn write(&self, offset: u64, data: Bytes) -> Result<(), NbdError> {
        self.check(offset, data.len() as u64)?;
        self.check_payload(data.len())?;
        if data.is_empty() {
            return Ok(());
        }
        let range = (offset, data.len() as u32);
        self.call(0, command::WRITE, range, Asked::Nothing, data)
            .await?;
        Ok(())
    }

    /// Makes a range read as zeroes. With `may_free` the server may take its room back. Where it has no call for this,
    /// zeroes are written. A long range takes several calls, each with its own bound.
    ///
    /// # Errors
    /// See [`NbdError`].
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
                    Asked::Nothing,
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

    /// Puts every write that was answered before on stable storage.
    ///
    /// # Errors
    /// See [`NbdError`].
    pub async fn flush(&self) -> Result<(), NbdError> {
        // A server without it has nothing to flush.
        if self.has(export::FLUSH) {
            self.call(0, command::FLUSH, (0, 0), Asked::Nothing, Bytes::new())
                .await?;
        }
        Ok(())
    }

    /// Which stretches of a range read as zeroes, in order and without gaps from `offset` on. They may end before the range
    /// does (never at once, unless it is empty): then ask again from there.
    ///
    /// # Errors
    /// See [`NbdError`].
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
        // The largest multiple of every block size there is.
        let length = length.min(0xffff_0000) as u32;
        let asked = Asked::Extents { length };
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
        asked: Asked,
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
        // There is room: whatever is in the queue holds a place among the calls. And to wait here would be to leave a call
        // that nobody sends, were this future dropped.
        self.queue.try_send(frame).map_err(|_| self.open.lost())?;
        answer.await.map_err(|_| self.open.lost())?
    }
}

/// Both directions of the connection, until it ends or its disk is dropped.
async fn talk<S>(
    stream: S,
    frames: mpsc::Receiver<Frame>,
    open: Arc<Open>,
    greeted: Greeted,
    timeout: Duration,
) where
    S: AsyncRead + AsyncWrite + Unpin + Send,
{
    let (reader, mut writer) = tokio::io::split(stream);
    let write = async {
        write_all(frames, &mut writer, timeout).await?;
        // The disk was dropped: we take our leave.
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
        error = replies::read(reader, &open, &greeted) => error.to_string(),
        () = open.too_late(timeout) => format!("no reply to a request within {timeout:?}"),
    };
    open.end(&ended);
}

#[cfg(test)]
mod tests;
