//! Reads and writes frames on a stream, with timeouts.
//!
//! Every migration connection uses this layer. Frames are numbered in each direction, so a lost or repeated one is an
//! error. Idle peers send heartbeats, so silence for `dead_after` means that the link or the peer has failed.

use crate::error::{FrameError, ReceiveError, SendError};
use crate::frame::{Frame, HEADER_BYTES, Header, Kind, SharedFrame};
use crate::net::BoxStream;
use crate::socket_options::{LinkSample, sample_link};
use crate::tls::tcp_under;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt, ReadHalf, WriteHalf};
use tokio::time::{Instant, timeout};

/// A connection error, before it is attributed to a side and a channel.
#[derive(Debug)]
pub enum WireError {
    Io(io::Error),
    /// Nothing arrived for `dead_after`, or the connection ended after over a third of that in silence.
    Silent(Duration),
    Frame(FrameError),
}

impl From<FrameError> for WireError {
    fn from(error: FrameError) -> WireError {
        WireError::Frame(error)
    }
}

impl WireError {
    pub fn at_source(self, channel: u16) -> SendError {
        match self {
            WireError::Io(source) => SendError::Connection { channel, source },
            WireError::Silent(bound) => SendError::PeerSilent {
                channel,
                silent_ms: bound.as_millis() as u64,
            },
            WireError::Frame(source) => SendError::Protocol { channel, source },
        }
    }

    pub fn at_destination(self, channel: u16) -> ReceiveError {
        match self {
            WireError::Io(source) => ReceiveError::Connection { channel, source },
            WireError::Silent(bound) => ReceiveError::PeerSilent {
                channel,
                silent_ms: bound.as_millis() as u64,
            },
            WireError::Frame(source) => ReceiveError::Protocol { channel, source },
        }
    }
}

/// Splits a stream into halves, each with its own sequence numbers.
///
/// The halves share a lock, which TLS holds while it encrypts or decrypts. Contention is negligible, because one
/// direction carries only occasional replies.
pub fn split(stream: BoxStream, dead_after: Duration) -> (FrameReader, FrameWriter) {
    let tcp = tcp_under(&stream).and_then(|tcp| tcp.as_fd().try_clone_to_owned().ok());
    let (reader, writer) = tokio::io::split(stream);
    (
        FrameReader {
            stream: reader,
            sequence: 0,
            dead_after,
        },
        FrameWriter {
            stream: writer,
            sequence: 0,
            tcp,
            written_bytes_s: 0,
        },
    )
}

/// Reads frames in their order.
pub struct FrameReader {
    stream: ReadHalf<BoxStream>,
    sequence: u32,
    dead_after: Duration,
}

impl FrameReader {
    /// Reads a frame, and returns its verified header. The payload is in the first `length` bytes of `buffer`, which
    /// grows as needed. The caller must verify the payload's checksum, and can do that on another thread.
    pub async fn next(&mut self, buffer: &mut Vec<u8>) -> Result<Header, WireError> {
        let header = self.header().await?;
        let length = header.length as usize;
        if buffer.len() < length {
            buffer.resize(length, 0);
        }
        self.fill(&mut buffer[..length]).await?;
        Ok(header)
    }

    /// Like [`next`](Self::next), for a payload that is passed on without a copy. `buffer` is reused once the earlier
    /// payloads have been dropped.
    pub(crate) async fn next_shared(
        &mut self,
        buffer: &mut BytesMut,
    ) -> Result<(Header, Bytes), WireError> {
        let header = self.header().await?;
        buffer.reserve(header.length as usize);
        self.fill(buffer.limit(header.length as usize)).await?;
        Ok((header, buffer.split().freeze()))
    }

    async fn header(&mut self) -> Result<Header, WireError> {
        let mut bytes = [0; HEADER_BYTES];
        self.fill(&mut bytes[..]).await?;
        let header = Header::decode(&bytes)?;
        if header.sequence != self.sequence {
            let (expected, found) = (self.sequence, header.sequence);
            return Err(FrameError::Sequence { expected, found }.into());
        }
        self.sequence = self.sequence.wrapping_add(1);
        Ok(header)
    }

    /// Reads and verifies a frame of `kind`. If the peer sent *Error* instead, returns its reason as `Err(Ok(..))`.
    pub async fn expect(&mut self, kind: Kind) -> Result<Vec<u8>, Result<String, WireError>> {
        let expected = self.expect_one_of(&[kind]).await;
        expected.map(|(_, payload)| payload)
    }

    /// Like [`expect`](Self::expect), for several kinds.
    pub async fn expect_one_of(
        &mut self,
        kinds: &[Kind],
    ) -> Result<(Kind, Vec<u8>), Result<String, WireError>> {
        let mut buffer = Vec::new();
        let header = self.next(&mut buffer).await.map_err(Err)?;
        buffer.truncate(header.length as usize);
        header.verify(&buffer).map_err(|error| Err(error.into()))?;
        match header.kind {
            found if kinds.contains(&found) => Ok((found, buffer)),
            Kind::Error => Err(Ok(crate::frame::decode_error(&buffer))),
            other => Err(Err(FrameError::Unexpected {
                kind: other.label(),
                what: "the handshake is incomplete",
            }
            .into())),
        }
    }

    /// Changes the silence timeout after the handshake.
    pub fn set_dead_after(&mut self, dead_after: Duration) {
        self.dead_after = dead_after;
    }

    /// Discards input until the peer closes. The caller sets the timeout.
    pub async fn drain(&mut self) {
        let mut waste = vec![0; 64 << 10];
        while matches!(self.stream.read(&mut waste).await, Ok(read) if read > 0) {}
    }

    async fn fill(&mut self, mut rest: impl BufMut) -> Result<(), WireError> {
        while rest.has_remaining_mut() {
            // Time each read separately, because a whole frame may take longer on a slow link.
            let since = Instant::now();
            let read = timeout(self.dead_after, self.stream.read_buf(&mut rest)).await;
            // A peer sends heartbeats until it dies, so a close after silence means that the link failed first.
            let was_silent = since.elapsed() > self.dead_after / 3;
            match read {
                Err(_) => return Err(WireError::Silent(self.dead_after)),
                Ok(Err(_) | Ok(0)) if was_silent => return Err(WireError::Silent(since.elapsed())),
                Ok(Err(error)) => return Err(WireError::Io(error)),
                Ok(Ok(0)) => {
                    let closed = "the peer closed the connection";
                    return Err(WireError::Io(io::Error::new(
                        io::ErrorKind::UnexpectedEof,
                        closed,
                    )));
                }
                Ok(Ok(_)) => {}
            }
        }
        Ok(())
    }
}

/// Writes frames and numbers them.
pub struct FrameWriter {
    stream: WriteHalf<BoxStream>,
    sequence: u32,
    /// The socket that carries the stream, if that is known.
    tcp: Option<OwnedFd>,
    /// The rate at which the stream accepted the last shared frame.
    written_bytes_s: u64,
}

impl FrameWriter {
    /// Returns TCP's measurements of the link. Other transports are measured by the duration of a write.
    pub(crate) fn sample_link(&self) -> LinkSample {
        let measured = self.tcp.as_ref().and_then(|tcp| sample_link(tcp).ok());
        measured.unwrap_or(LinkSample {
            bytes_s: self.written_bytes_s,
            queued_bytes: 0,
        })
    }

    /// Writes and flushes a frame, and returns its size.
    ///
    /// Not cancel-safe: no frame may follow an interrupted write.
    pub async fn write(&mut self, frame: &mut Frame) -> io::Result<u64> {
        let bytes = frame.seal(self.sequence);
        self.sequence = self.sequence.wrapping_add(1);
        self.stream.write_all(bytes).await?;
        // Plain TCP has nothing to flush; TLS may still hold the frame's last records.
        self.stream.flush().await?;
        Ok(bytes.len() as u64)
    }

    /// Writes a shared frame without copying its payload, under the same rules as [`write`](Self::write).
    pub async fn write_shared(&mut self, frame: &SharedFrame) -> io::Result<u64> {
        let mut header = [0; HEADER_BYTES];
        Header {
            kind: frame.kind,
            length: frame.payload.len() as u32,
            sequence: self.sequence,
            payload_sum: frame.payload_sum,
        }
        .encode(&mut header);
        self.sequence = self.sequence.wrapping_add(1);
        let mut bytes = Buf::chain(&header[..], &frame.payload[..]);
        let began = Instant::now();
        self.stream.write_all_buf(&mut bytes).await?;
        self.stream.flush().await?;
        let took_ns = began.elapsed().as_nanos() as u64;
        self.written_bytes_s = frame.wire_bytes() * 1_000_000_000 / took_ns.max(1);
        Ok(frame.wire_bytes())
    }

    /// Closes the sending direction. TLS sends *close_notify*, which distinguishes this from truncation.
    pub async fn close(&mut self) {
        let _ = self.stream.shutdown().await;
    }
}
