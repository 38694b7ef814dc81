//! A TLS stream whose records the kernel protects, which encrypts directly from and to the caller's buffers.
//!
//! rustls performs the handshake and derives the keys. An AES-GCM key must be replaced after 256 GiB, and the peer may
//! replace its own at any time, so only a kernel with key updates qualifies (Linux 6.14; Documentation/networking/tls.rst).

use std::io::{self, IoSlice, IoSliceMut};
use std::net::{Ipv4Addr, TcpListener};
use std::os::fd::{AsFd, AsRawFd};
use std::pin::Pin;
use std::sync::LazyLock;
use std::task::{Context, Poll, ready};

use nix::libc;
use nix::sys::socket::sockopt::{TcpTlsRx, TcpTlsTx, TcpUlp, TlsCryptoInfo};
use nix::sys::socket::{ControlMessageOwned, MsgFlags, TlsGetRecordType, recvmsg, setsockopt};
use rustls::{AlertDescription, CipherSuite, ConnectionTrafficSecrets};
use socket2::{MsgHdr, SockRef};
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf};
use tokio::net::TcpStream;

use super::session::{Key, KeySchedule, RECORD_BYTES, invalid, truncated};
use super::stream::TlsStream;
use crate::net::BoxStream;
use crate::relay::{self, Direction, Socket};
use crate::socket_options::expect_no_padding;

/// The records per key. RFC 8446, section 5.5, allows 2^24.5 for AES-GCM.
const RECORDS_PER_KEY: u64 = 1 << 24;

const ALERT: u8 = 21;
const HANDSHAKE: u8 = 22;
const CLOSE_NOTIFY: [u8; 2] = [1, 0];
/// A *KeyUpdate* message that does not ask the peer for its own.
const KEY_UPDATE: [u8; 5] = [24, 0, 0, 1, 0];

/// Whether this kernel can protect a connection and replace its keys.
pub(crate) fn is_available() -> bool {
    static AVAILABLE: LazyLock<bool> = LazyLock::new(|| {
        let log = |error: &io::Error| tracing::debug!(%error, "kernel TLS is unavailable");
        probe().inspect_err(log).is_ok()
    });
    *AVAILABLE
}

/// Replaces the keys of a throwaway connection, because a real one cannot leave kernel TLS again.
fn probe() -> io::Result<()> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let socket = std::net::TcpStream::connect(listener.local_addr()?)?;
    attach(&socket)?;
    for byte in [1, 2] {
        let key = crypto_info(0, [byte; 16], [byte; 12]);
        setsockopt(&socket, TcpTlsTx, &key)?;
        setsockopt(&socket, TcpTlsRx, &key)?;
    }
    Ok(())
}

fn attach(socket: &impl AsFd) -> io::Result<()> {
    Ok(setsockopt(socket, TcpUlp::default(), b"tls")?)
}

fn crypto_info(sequence: u64, key: [u8; 16], nonce: [u8; 12]) -> TlsCryptoInfo {
    let [a, b, c, d, iv @ ..] = nonce;
    TlsCryptoInfo::Aes128Gcm(libc::tls12_crypto_info_aes_gcm_128 {
        info: libc::tls_crypto_info {
            version: libc::TLS_1_3_VERSION,
            cipher_type: libc::TLS_CIPHER_AES_GCM_128,
        },
        iv,
        key,
        salt: [a, b, c, d],
        rec_seq: sequence.to_be_bytes(),
    })
}

fn for_kernel((sequence, secrets): Key) -> io::Result<TlsCryptoInfo> {
    let ConnectionTrafficSecrets::Aes128Gcm { key, iv } = secrets else {
        return Err(invalid("kernel TLS needs AES-128-GCM"));
    };
    let key = key.as_ref().try_into().map_err(invalid)?;
    let nonce = iv.as_ref().try_into().map_err(invalid)?;
    Ok(crypto_info(sequence, key, nonce))
}

/// Hands a connection to the kernel if possible. Call it directly after the handshake.
pub fn offload(tls: TlsStream) -> io::Result<BoxStream> {
    let suite = tls.state().negotiated_cipher_suite().map(|it| it.suite());
    let is_attached = suite == Some(CipherSuite::TLS13_AES_128_GCM_SHA256)
        && relay::tcp(tls.transport()).is_some_and(|tcp| is_available() && attach(tcp).is_ok());
    Ok(if is_attached {
        Box::new(KernelStream::new(tls)?)
    } else {
        Box::new(tls)
    })
}

pub struct KernelStream {
    socket: Box<Socket>,
    keys: KeySchedule,
    /// The records that the sending key may still protect; 0 if the peer has asked for a new one.
    pub(super) records_left: u64,
    peer_closed: bool,
    closed: bool,
}

fn not_tcp() -> io::Error {
    io::ErrorKind::NotConnected.into()
}

impl KernelStream {
    fn new(tls: TlsStream) -> io::Result<KernelStream> {
        let (transport, session) = tls.into_parts();
        let socket = relay::downcast::<Socket>(transport).map_err(|_| not_tcp())?;
        let (secrets, keys) = session.into_keys()?;
        let tcp = socket.tcp().ok_or_else(not_tcp)?;
        setsockopt(tcp, TcpTlsTx, &for_kernel(secrets.tx)?)?;
        setsockopt(tcp, TcpTlsRx, &for_kernel(secrets.rx)?)?;
        expect_no_padding(tcp)?;
        Ok(KernelStream {
            socket,
            keys,
            records_left: RECORDS_PER_KEY,
            peer_closed: false,
            closed: false,
        })
    }

    pub fn tcp(&self) -> io::Result<&TcpStream> {
        self.socket.tcp().ok_or_else(not_tcp)
    }

    /// Repeats `attempt` until the socket is ready for it.
    ///
    /// tokio's own reads and writes treat a short result as an empty or full socket. Here it may only mark the end of a record.
    fn poll_io<T>(
        &mut self,
        direction: Direction,
        context: &mut Context<'_>,
        mut attempt: impl FnMut(&TcpStream) -> io::Result<T>,
    ) -> Poll<io::Result<T>> {
        self.socket.follow(direction, context)?;
        let tcp = self.tcp()?;
        loop {
            ready!(match direction {
                Direction::Read => tcp.poll_read_ready(context),
                Direction::Write => tcp.poll_write_ready(context),
            })?;
            match attempt(tcp) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                result => return Poll::Ready(result),
            }
        }
    }

    fn poll_send_control(
        &mut self,
        context: &mut Context<'_>,
        kind: u8,
        message: &[u8],
    ) -> Poll<io::Result<()>> {
        // A `struct cmsghdr` and one byte of data.
        let length = size_of::<libc::cmsghdr>() + 1;
        let control = [
            &length.to_ne_bytes()[..],
            &libc::SOL_TLS.to_ne_bytes(),
            &libc::TLS_SET_RECORD_TYPE.to_ne_bytes(),
            &[kind],
        ];
        let (control, slices) = (control.concat(), [IoSlice::new(message)]);
        let header = MsgHdr::new().with_buffers(&slices).with_control(&control);
        let sent = ready!(self.poll_io(Direction::Write, context, |tcp| {
            let send = || SockRef::from(tcp).sendmsg(&header, libc::MSG_NOSIGNAL);
            tcp.try_io(Interest::WRITABLE, send)
        }))?;
        Poll::Ready(if sent == message.len() {
            Ok(())
        } else {
            Err(io::ErrorKind::WriteZero.into())
        })
    }

    /// Reads and handles the record that the kernel has refused to return as data.
    fn receive_control(&mut self) -> io::Result<()> {
        let (mut bytes, mut space) = ([0; KEY_UPDATE.len() + 1], nix::cmsg_space!(u8));
        let mut slices = [IoSliceMut::new(&mut bytes)];
        let (socket, flags) = (self.tcp()?.as_raw_fd(), MsgFlags::empty());
        let received = recvmsg::<()>(socket, &mut slices, Some(&mut space), flags)?;
        let (length, kind) = (received.bytes, received.cmsgs()?.next());
        let Some(ControlMessageOwned::TlsGetRecordType(kind)) = kind else {
            return Err(truncated());
        };
        match (kind, &bytes[..length]) {
            (TlsGetRecordType::Alert, [_, 0]) => self.peer_closed = true,
            (TlsGetRecordType::Alert, &[_, description]) => {
                let alert = rustls::Error::AlertReceived(AlertDescription::from(description));
                return Err(invalid(alert));
            }
            (TlsGetRecordType::Handshake, &[24, 0, 0, 1, is_request @ (0 | 1)]) => {
                let key = for_kernel(self.keys.next_receiving_key()?)?;
                setsockopt(self.tcp()?, TcpTlsRx, &key)?;
                if is_request == 1 {
                    self.records_left = 0;
                }
            }
            // Session tickets and later authentication are disabled on both sides.
            _ => return Err(invalid("unexpected TLS message after the handshake")),
        }
        Ok(())
    }
}

impl AsyncRead for KernelStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        while buffer.remaining() != 0 && !self.peer_closed {
            match ready!(self.poll_io(Direction::Read, context, |tcp| tcp.try_read_buf(buffer))) {
                Ok(0) => return Poll::Ready(Err(truncated())),
                Ok(_) => break,
                Err(error) => match error.raw_os_error() {
                    Some(libc::EIO) => self.receive_control()?,
                    Some(libc::EBADMSG) => {
                        return Poll::Ready(Err(invalid(rustls::Error::DecryptError)));
                    }
                    _ => return Poll::Ready(Err(error)),
                },
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for KernelStream {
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
        if self.records_left == 0 {
            ready!(self.poll_send_control(context, HANDSHAKE, &KEY_UPDATE))?;
            // If the key cannot be replaced, the peer could not decrypt anything further.
            self.closed = true;
            let key = for_kernel(self.keys.next_sending_key()?)?;
            setsockopt(self.tcp()?, TcpTlsTx, &key)?;
            (self.closed, self.records_left) = (false, RECORDS_PER_KEY);
        }
        let write = |tcp: &TcpStream| tcp.try_write_vectored(slices);
        let written = ready!(self.poll_io(Direction::Write, context, write))?;
        // The kernel may end records early when it runs out of buffers, so each counts twice.
        let records = 2 * written.div_ceil(RECORD_BYTES) as u64;
        self.records_left = self.records_left.saturating_sub(records);
        Poll::Ready(Ok(written))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    /// Sends only the alert. Closing TCP's sending direction would discard a record that still waits for buffer space.
    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.closed {
            ready!(self.poll_send_control(context, ALERT, &CLOSE_NOTIFY))?;
            self.closed = true;
        }
        Poll::Ready(Ok(()))
    }
}
