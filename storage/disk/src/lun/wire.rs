//! The protocol between the broker that serves a volume and its clients. Monitors outlive upgrades, so messages may only gain fields.
//! A broker disconnects at a request that it does not know, so a new kind needs a connection that carries no guest's writes.
//!
//! A connection starts like one through a [relay](crate::relay), with the protocol's number in place of the port.
//! Requests then overlap, and their replies arrive in any order:
//!
//! ```text
//!  request ID: u64 │ message length: u32 │ data length: u32 │ message: JSON │ data        (big-endian)
//! ```

use std::io;
use std::ops::Deref;

use cluster_model::ids::Token;
use cluster_model::storage::lun::LunFileId;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufWriter};
use tokio::sync::mpsc;

use crate::heartbeat::HeartbeatSlot;
use crate::tls::Stream;

/// The protocol over TLS, between hosts.
pub const REMOTE: u16 = 1;
/// The protocol within one host. TLS authenticates both sides and then ends, because nobody can intercept loopback.
pub const LOCAL: u16 = 2;
/// Like [`LOCAL`], but continues on a Unix socket with [shared buffers](super::buffers). Release 0.3.0 and earlier refuse it.
pub const UNIX: u16 = 3;

/// The ID of a reply to no request. Like any reply, it restarts the client's timeout. A failure with this ID means that the
/// broker works, and still waits for the storage.
pub const PROGRESS_ID: u64 = 0;

/// The limit on the data of one read or write.
pub const DATA_BYTES_MAX: usize = 8 << 20;
/// The limit on a request's message.
pub const REQUEST_BYTES_MAX: usize = 4 << 10;
/// The limit on a reply's message, which may list every file.
pub(crate) const REPLY_BYTES_MAX: usize = 32 << 20;

/// A file, and the fencing token that it must have.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Target {
    pub file: LunFileId,
    pub token: Token,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Request {
    /// Returns the file of this name in the current state of the log, if there is one.
    Lookup {
        name: String,
    },
    /// Returns the files whose names begin with `prefix`.
    List {
        prefix: String,
    },
    /// Loads a file's map, and returns the space that the file occupies.
    Measure(LunFileId),
    /// Creates a draft, which is deleted unless this connection publishes it.
    Create {
        size_bytes: u64,
        token: Token,
        is_scattered: bool,
    },
    /// Flushes a file, and sets its name and final size.
    Publish {
        target: Target,
        name: String,
        size_bytes: u64,
        replace: bool,
    },
    Remove(Target),
    /// Raises the file's token. On return, no write under an older one can land any more.
    Claim(Target),
    Grow {
        target: Target,
        size_bytes: u64,
    },
    /// `is_guest` allows the server to use its own copy of the map, which is current while the guest may run.
    Read {
        target: Target,
        offset: u64,
        length: u32,
        is_guest: bool,
    },
    /// Returns the first range at or after `offset` that may hold data.
    NextData {
        target: Target,
        offset: u64,
        is_guest: bool,
    },
    /// Writes the frame's data. Unless the answer is [`Answer::Unflushed`], it survives a crash of the broker's host.
    Write {
        target: Target,
        offset: u64,
    },
    Zero {
        target: Target,
        offset: u64,
        length: u64,
    },
    Flush(Target),
    /// On an SMB share or RBD pool: dedicates the connection to one disk, and returns it. For a guest, the broker
    /// prepares to lock it.
    Open {
        name: String,
        token: Token,
        is_guest: bool,
    },
    /// On an SMB share or RBD pool: flushes and unlocks the disk, so that another host need not evict this one.
    Release(Target),
    /// Checks on the storage, without the log, that the disk still has the token. The disk need not be open.
    Probe {
        target: Target,
        name: String,
    },
    /// Overwrites the slot with the frame's data.
    WriteHeartbeat(HeartbeatSlot),
    /// Reads the slot. One that was never written is empty or zero.
    ReadHeartbeat(HeartbeatSlot),
}

impl Request {
    /// Whether a late execution could overwrite newer data.
    pub(crate) fn is_write(&self) -> bool {
        matches!(self, Request::Write { .. } | Request::Zero { .. })
    }
}

/// The result of a request. A read's data is in the frame.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Answer {
    Done,
    Files(Vec<FileInfo>),
    Bytes(u64),
    Range(Option<(u64, u64)>),
    /// The change is done, but the client must be able to repeat it until a flush succeeds.
    Unflushed,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct FileInfo {
    pub target: Target,
    pub name: String,
    pub size_bytes: u64,
}

/// A failed request. It may have had a part of its effect, but has none after this reply.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Failure {
    #[error("the file has fencing token {0}")]
    Refused(Token),
    #[error("the file does not exist")]
    NotFound,
    #[error("another file has that name")]
    Exists,
    #[error("the LUN is full: I/O resumes automatically when you delete files or grow the LUN")]
    Full,
    /// A later attempt may succeed.
    #[error("{0}")]
    Unavailable(String),
    #[error("{0}; to list the affected files: storage-broker check-lun")]
    Damaged(String),
    #[error("{0}")]
    Invalid(String),
    /// The session that had the disk's lock has ended. The client needs a new token, and its write may still land
    /// until that is claimed.
    #[error("{0}")]
    Lost(String),
    /// The disk's lock is taken, and evicting its holder has not freed it.
    #[error("{0}")]
    Locked(String),
    #[error("{0}")]
    NoSpace(String),
}

pub type Reply = Result<Answer, Failure>;

/// A message with its request ID and data.
pub struct Frame<M, D> {
    pub id: u64,
    pub message: M,
    pub data: D,
}

/// Returns the stream on which `protocol` continues after the relay's handshake.
pub fn transport(stream: Stream, protocol: u16) -> Stream {
    match stream {
        // Neither side has sent anything that the other's TLS layer could have read ahead.
        Stream::Tls(secured) if protocol == LOCAL => match *secured {
            tokio_rustls::TlsStream::Client(client) => client.into_inner().0,
            tokio_rustls::TlsStream::Server(server) => server.into_inner().0,
        },
        stream => stream,
    }
}

/// Reads a frame up to its data, whose length it returns instead.
pub async fn read_message<M: DeserializeOwned>(
    stream: &mut (impl AsyncRead + Unpin),
    message_bytes_max: usize,
) -> io::Result<Frame<M, usize>> {
    let id = stream.read_u64().await?;
    let message_bytes = stream.read_u32().await? as usize;
    let data = stream.read_u32().await? as usize;
    if message_bytes > message_bytes_max || data > DATA_BYTES_MAX {
        return Err(io::Error::new(
            io::ErrorKind::InvalidData,
            "a frame is too large",
        ));
    }
    let mut message = vec![0; message_bytes];
    stream.read_exact(&mut message).await?;
    let message = serde_json::from_slice(&message)?;
    Ok(Frame { id, message, data })
}

/// Sends frames until their channel closes.
pub async fn send_frames<M: Serialize, D: Deref<Target = [u8]>>(
    stream: impl AsyncWrite + Unpin,
    mut frames: mpsc::UnboundedReceiver<Frame<M, D>>,
) -> io::Result<()> {
    let mut stream = BufWriter::with_capacity(64 << 10, stream);
    while let Some(frame) = frames.recv().await {
        let message = serde_json::to_vec(&frame.message)?;
        stream.write_u64(frame.id).await?;
        stream.write_u32(message.len() as u32).await?;
        stream.write_u32(frame.data.len() as u32).await?;
        stream.write_all(&message).await?;
        stream.write_all(&frame.data).await?;
        if frames.is_empty() {
            stream.flush().await?;
        }
    }
    Ok(())
}
