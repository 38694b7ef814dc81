//! A TLS stream whose records rustls protects. It makes one system call for many records, and rustls decrypts them in the
//! buffer that they arrived in.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, BytesMut};
use rustls::{CommonState, ContentType, InvalidMessage};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::session::{Intent, Output, RECORD_BYTES, Session, Sinks, Step, invalid, truncated};
use crate::net::{BoxStream, Stream};

const HEADER_BYTES: usize = 5;
/// The longest encrypted record, without its header (RFC 8446, section 5.2).
const CIPHERTEXT_BYTES_MAX: usize = RECORD_BYTES + 256;
/// The input buffer holds rustls's largest handshake message, and fits a CPU's second-level cache.
const INPUT_BYTES: usize = 160 << 10;
/// The most data that one write encrypts: a whole chunk with its headers.
const WRITE_BYTES_MAX: usize = 17 * RECORD_BYTES;

/// Received records. rustls gets one at a time, so that it decrypts only what the reader has room for.
///
/// ```text
///  0      start            offered           end
///  ├ used ─┼ given to rustls ┼ not yet given ─┼ free ┤
/// ```
struct Input {
    bytes: Vec<u8>,
    start: usize,
    offered: usize,
    end: usize,
}

impl Input {
    /// Gives rustls the next record, or returns how many more bytes that needs at least.
    fn offer(&mut self) -> io::Result<Option<usize>> {
        let rest = &self.bytes[self.offered..self.end];
        let Some(&[kind, _, _, high, low]) = rest.first_chunk::<HEADER_BYTES>() else {
            return Ok(Some(HEADER_BYTES - rest.len()));
        };
        let length = usize::from(u16::from_be_bytes([high, low]));
        let refuse = |why| Err(invalid(rustls::Error::InvalidMessage(why)));
        if matches!(ContentType::from(kind), ContentType::Unknown(_)) {
            return refuse(InvalidMessage::InvalidContentType);
        }
        if length > CIPHERTEXT_BYTES_MAX {
            return refuse(InvalidMessage::MessageTooLarge);
        }
        if rest.len() < HEADER_BYTES + length {
            return Ok(Some(HEADER_BYTES + length - rest.len()));
        }
        self.offered += HEADER_BYTES + length;
        Ok(None)
    }

    /// Returns the free space, after moving the unused bytes to the front.
    fn room(&mut self) -> &mut [u8] {
        if self.start != 0 {
            self.bytes.copy_within(self.start..self.end, 0);
            (self.offered, self.end) = (self.offered - self.start, self.end - self.start);
            self.start = 0;
        }
        &mut self.bytes[self.end..]
    }
}

pub struct TlsStream {
    transport: BoxStream,
    session: Session,
    input: Input,
    output: Output,
    /// Decrypted data that the reader had no room for.
    surplus: BytesMut,
    peer_closed: bool,
    closed: bool,
    /// The first TLS error, after which the session must not be used.
    failure: Option<String>,
}

impl TlsStream {
    pub fn new(transport: BoxStream, session: Session) -> TlsStream {
        TlsStream {
            transport,
            session,
            input: Input {
                bytes: vec![0; INPUT_BYTES],
                start: 0,
                offered: 0,
                end: 0,
            },
            output: Output::default(),
            surplus: BytesMut::new(),
            peer_closed: false,
            closed: false,
            failure: None,
        }
    }

    pub fn state(&self) -> &CommonState {
        self.session.state()
    }

    pub fn transport(&self) -> &dyn Stream {
        &*self.transport
    }

    /// Takes the stream apart. Nothing is lost if the last call was [`handshake`](Self::handshake).
    pub fn into_parts(self) -> (BoxStream, Session) {
        (self.transport, self.session)
    }

    /// Continues the session over another transport. `replace` gets the former one and the bytes that were read ahead.
    #[cfg(feature = "rdma")]
    pub(crate) fn replace_transport(
        mut self,
        replace: impl FnOnce(BoxStream, &[u8]) -> io::Result<BoxStream>,
    ) -> io::Result<TlsStream> {
        let input = &mut self.input;
        self.transport = replace(self.transport, &input.bytes[input.offered..input.end])?;
        input.end = input.offered;
        Ok(self)
    }

    /// Authenticates both sides, and reads nothing beyond the handshake. After a failure, the peer gets an alert.
    pub async fn handshake(&mut self) -> io::Result<()> {
        loop {
            let advanced = self.advance(Intent::Receive, None);
            let sent = poll_fn(|context| Pin::new(&mut *self).poll_flush(context)).await;
            advanced.and(sent)?;
            if !self.state().is_handshaking() {
                return Ok(());
            }
            if self.peer_closed {
                return Err(truncated());
            }
            while let Some(missing) = self.input.offer()? {
                poll_fn(|context| self.poll_receive(context, missing)).await?;
            }
        }
    }

    /// Processes the offered records, and then carries out `intent`.
    fn advance(&mut self, intent: Intent<'_>, reader: Option<&mut ReadBuf<'_>>) -> io::Result<()> {
        if let Some(failure) = &self.failure {
            return Err(invalid(failure.clone()));
        }
        let mut sinks = Sinks {
            output: &mut self.output,
            reader,
            surplus: &mut self.surplus,
        };
        let input = &mut self.input;
        let mut step = |session: &mut Session, intent| {
            let records = &mut input.bytes[input.start..input.offered];
            let (used, step) = session.step(records, intent, &mut sinks);
            input.start += used;
            step
        };
        loop {
            match step(&mut self.session, intent) {
                Ok(Step::Again) => {}
                Ok(Step::PeerClosed) => self.peer_closed = true,
                Ok(Step::Done | Step::Closed) => return Ok(()),
                Err(error) => {
                    // rustls has queued an alert, and hands that out before it reads any further.
                    while self.session.state().wants_write()
                        && step(&mut self.session, Intent::Receive).is_ok()
                    {}
                    self.failure = Some(error.to_string());
                    return Err(error);
                }
            }
        }
    }

    fn poll_receive(&mut self, context: &mut Context<'_>, limit: usize) -> Poll<io::Result<()>> {
        let room = self.input.room();
        if room.is_empty() {
            return Poll::Ready(Err(invalid("a TLS handshake message is too long")));
        }
        let limit = limit.min(room.len());
        let mut room = ReadBuf::new(&mut room[..limit]);
        ready!(Pin::new(&mut self.transport).poll_read(context, &mut room))?;
        let received = room.filled().len();
        self.input.end += received;
        Poll::Ready(if received == 0 {
            Err(truncated())
        } else {
            Ok(())
        })
    }

    fn poll_transmit(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.output.unsent().is_empty() {
            let transport = Pin::new(&mut self.transport);
            match ready!(transport.poll_write(context, self.output.unsent()))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => self.output.consume(written),
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncRead for TlsStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let waiting = self.surplus.len().min(buffer.remaining());
        buffer.put_slice(&self.surplus[..waiting]);
        self.surplus.advance(waiting);
        while buffer.remaining() != 0 && !self.peer_closed {
            let has_data = buffer.filled().len() > before;
            let result = match self.input.offer() {
                Ok(None) => self.advance(Intent::Receive, Some(buffer)),
                _ if has_data => break,
                Ok(Some(_)) => match &self.failure {
                    Some(failure) => Err(invalid(failure.clone())),
                    None => ready!(self.poll_receive(context, INPUT_BYTES)),
                },
                Err(error) => Err(error),
            };
            match result {
                Ok(()) => {}
                // The data before a damaged record is valid. The next read reports the failure.
                Err(_) if has_data => break,
                Err(error) => return Poll::Ready(Err(error)),
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for TlsStream {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if self.closed {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        }
        ready!(self.poll_transmit(context))?;
        let mut accepted = 0;
        for slice in slices {
            let part = &slice[..slice.len().min(WRITE_BYTES_MAX - accepted)];
            if !part.is_empty() {
                self.advance(Intent::Send(part), None)?;
            }
            accepted += part.len();
        }
        // The next write or flush sends what the socket has no room for.
        let _ = self.poll_transmit(context)?;
        Poll::Ready(Ok(accepted))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_transmit(context))?;
        Pin::new(&mut self.transport).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !std::mem::replace(&mut self.closed, true) && self.failure.is_none() {
            self.advance(Intent::Close, None)?;
        }
        ready!(self.poll_transmit(context))?;
        match ready!(Pin::new(&mut self.transport).poll_shutdown(context)) {
            Err(error) if error.kind() == io::ErrorKind::NotConnected => Poll::Ready(Ok(())),
            result => Poll::Ready(result),
        }
    }
}
