//! TCP connections, and the framing of SMB messages (MS-SMB2 2.1).
//!
//! The library gets a connected socket and no address, so it cannot connect again.

use std::borrow::Cow;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use bytes::{Buf, BufMut};
use futures::stream::{FuturesUnordered, StreamExt};
use host_util::lock::MutexExt;
use smb2::crypto::kdf::PreauthHasher;
use smb2::msg::header::Header;
use smb2::pack::{ReadCursor, Unpack};
use smb2::transport::{TransportReceive, TransportSend};
use smb2::types::Command;
use smb2::types::flags::{Capabilities, SecurityMode};
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::{Mutex, SetOnce};

/// Allows for a name lookup and two lost packets.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The head start of each of a name's addresses over the next one, as in RFC 8305.
const ADDRESS_DELAY: Duration = Duration::from_millis(250);
/// The length field has 24 bits.
const MESSAGE_BYTES_MAX: u32 = 0xFF_FFFF;

/// Returns `HOST:PORT`, for messages.
pub(crate) fn endpoint(host: &str, port: u16) -> String {
    if host.contains(':') {
        format!("[{host}]:{port}")
    } else {
        format!("{host}:{port}")
    }
}

/// Connects to the first address of `host` that answers.
pub(crate) async fn connect(
    host: &str,
    port: u16,
    source: Option<IpAddr>,
) -> io::Result<TcpStream> {
    let race = async {
        let addresses = tokio::net::lookup_host((host, port)).await?;
        let mut attempts: FuturesUnordered<_> = addresses
            .filter(|it| source.is_none_or(|source| source.is_ipv4() == it.is_ipv4()))
            .zip(0..)
            .map(|(address, rank)| connect_after(ADDRESS_DELAY * rank, address, source))
            .collect();
        let mut failure = io::Error::other("it has no address of the source address's IP version");
        while let Some(attempt) = attempts.next().await {
            match attempt {
                Ok(stream) => return Ok(stream),
                Err(error) => failure = error,
            }
        }
        Err(failure)
    };
    let connected = tokio::time::timeout(CONNECT_TIMEOUT, race).await;
    connected.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))?
}

async fn connect_after(
    delay: Duration,
    address: SocketAddr,
    source: Option<IpAddr>,
) -> io::Result<TcpStream> {
    if !delay.is_zero() {
        tokio::time::sleep(delay).await;
    }
    let socket = match address {
        SocketAddr::V4(_) => TcpSocket::new_v4()?,
        SocketAddr::V6(_) => TcpSocket::new_v6()?,
    };
    if let Some(source) = source {
        socket.bind(SocketAddr::new(source, 0))?;
    }
    let stream = socket.connect(address).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// The connection state that the library does not expose.
#[derive(Default)]
pub(crate) struct Traffic {
    /// Set whenever bytes arrive.
    pub(crate) has_received: AtomicBool,
    /// The hash of the messages so far on which the session's keys depend (MS-SMB2 3.2.5.2 and 3.2.5.3).
    pub(crate) preauth: std::sync::Mutex<PreauthHasher>,
    pub(crate) ended_because: SetOnce<String>,
}

impl Traffic {
    /// When a connection ends, the library neither interrupts a blocked write nor fails every request that it has queued.
    pub(crate) async fn unless_ended<T>(
        &self,
        work: impl Future<Output = smb2::Result<T>>,
    ) -> smb2::Result<T> {
        tokio::select! {
            biased;
            outcome = work => outcome,
            _ = self.ended_because.wait() => Err(smb2::Error::Disconnected),
        }
    }
}

/// Splits a connection into the library's two directions.
pub(crate) fn split(stream: TcpStream, traffic: &Arc<Traffic>) -> (Sender, Receiver) {
    let (reader, writer) = stream.into_split();
    let sender = Sender {
        writer: Mutex::new(writer),
        traffic: traffic.clone(),
    };
    let receiver = Receiver {
        reader: Mutex::new(BufReader::new(reader)),
        traffic: traffic.clone(),
    };
    (sender, receiver)
}

pub(crate) struct Sender {
    writer: Mutex<OwnedWriteHalf>,
    traffic: Arc<Traffic>,
}

#[async_trait]
impl TransportSend for Sender {
    async fn send(&self, message: &[u8]) -> smb2::Result<()> {
        let mut message = Cow::Borrowed(message);
        let command = header(&message).map(|it| it.command);
        if command == Some(Command::Negotiate) {
            amend_negotiation(message.to_mut());
        }
        if let Some(Command::Negotiate | Command::SessionSetup) = command {
            self.traffic.preauth.locked().update(&message);
        }
        let length = (message.len() as u32).to_be_bytes();
        let mut frame = Buf::chain(length.as_slice(), &*message);
        let write = async { Ok(self.writer.lock().await.write_all_buf(&mut frame).await?) };
        self.traffic.unless_ended(write).await
    }
}

pub(crate) struct Receiver {
    reader: Mutex<BufReader<OwnedReadHalf>>,
    traffic: Arc<Traffic>,
}

#[async_trait]
impl TransportReceive for Receiver {
    async fn receive(&self) -> smb2::Result<Vec<u8>> {
        let mut reader = self.reader.lock().await;
        let length = reader.read_u32().await?;
        if length > MESSAGE_BYTES_MAX {
            return Err(smb2::Error::invalid_data("this is not an SMB message"));
        }
        let mut message = Vec::with_capacity(length as usize).limit(length as usize);
        while message.has_remaining_mut() {
            if reader.read_buf(&mut message).await? == 0 {
                return Err(smb2::Error::Disconnected);
            }
            self.traffic.has_received.store(true, Ordering::Relaxed);
        }
        let message = message.into_inner();
        let is_hashed = |it: Header| {
            it.command == Command::Negotiate || it.status.is_more_processing_required()
        };
        if header(&message).is_some_and(is_hashed) {
            self.traffic.preauth.locked().update(&message);
        }
        Ok(message)
    }
}

/// Returns the header of a message that is not encrypted.
fn header(message: &[u8]) -> Option<Header> {
    Header::unpack(&mut ReadCursor::new(message)).ok()
}

/// Sets two flags in the library's NEGOTIATE request (MS-SMB2 2.2.3), for which it has no option. Without the
/// capability, Samba and all servers of SMB 3.0 offer no encryption.
fn amend_negotiation(request: &mut [u8]) {
    const SECURITY_MODE: usize = Header::SIZE + 4;
    const CAPABILITIES: usize = Header::SIZE + 8;
    request[SECURITY_MODE] |= SecurityMode::SIGNING_REQUIRED as u8;
    request[CAPABILITIES] |= Capabilities::ENCRYPTION as u8;
}
