//! One client's connection: many calls at once, replies in the order in which they are ready.

use std::sync::Arc;

use bytes::BytesMut;
use nfs3_types::{mount as mount3, nfs3};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::handshake::{self, Established};
use super::procedures::{TRANSFER_BYTES_MAX, execute, reply_bytes_max};
use super::rpc::{self, Auth, Call, Message, Refusal};
use super::wire::{CloseReason, GATHER_BYTES, STALL_TIMEOUT};
use super::{Shared, mount};
use storage_disk::nfs::record::RecordReader;

/// The limit on concurrent calls per connection. Baton's clients send up to 64.
const IN_FLIGHT_MAX: usize = 128;

/// The memory limit for one connection's calls and replies. With the limit on connections, it bounds the server's
/// memory. The largest call must fit.
const IN_FLIGHT_BYTES_MAX: u32 = 16 << 20;

/// A reply, with the memory permit for it and its call.
type Outgoing = (Vec<u8>, OwnedSemaphorePermit);

/// Serves a connection until its client closes it, breaks the protocol or stalls, or `stop`.
pub(super) async fn serve(
    stream: TcpStream,
    shared: Arc<Shared>,
    calls: TaskTracker,
    stop: CancellationToken,
) {
    let peer = stream.peer_addr().ok();
    tokio::select! {
        () = stop.cancelled() => {}
        () = async {
            match handshake::establish(stream, &shared).await {
                Ok(Some(established)) => serve_calls(established, peer, &shared, &calls).await,
                Ok(None) => {}
                Err(CloseReason::Io(error)) => tracing::debug!(?peer, %error, "a connection broke"),
                Err(end) => tracing::warn!(?peer, %end, "closing a connection"),
            }
        } => {}
    }
}

async fn serve_calls(
    established: Established,
    peer: Option<std::net::SocketAddr>,
    shared: &Arc<Shared>,
    calls: &TaskTracker,
) {
    let Established { stream, received } = established;
    let secure = stream.is_tls();
    let (reader, writer) = stream.into_split();
    let (replies, outgoing) = mpsc::channel(IN_FLIGHT_MAX);
    let write = async {
        if let Err(error) = write_replies(writer, outgoing).await {
            tracing::debug!(?peer, %error, "a client is not reading its replies");
        }
    };
    let read = async {
        // This future owns the sender, so the writer ends after reading has stopped and all calls have completed.
        let replies = replies;
        match read_calls(reader, received, secure, shared, calls, &replies).await {
            Ok(()) => {}
            Err(CloseReason::Io(error)) => tracing::debug!(?peer, %error, "a connection broke"),
            Err(end) => tracing::warn!(?peer, %end, "closing a connection"),
        }
    };
    tokio::select! {
        // Stop reading from a client that does not read its replies.
        () = write => {}
        () = async { read.await; std::future::pending::<()>().await } => {}
    }
}

async fn read_calls(
    mut reader: impl AsyncRead + Unpin,
    mut received: BytesMut,
    secure: bool,
    shared: &Arc<Shared>,
    calls: &TaskTracker,
    replies: &mpsc::Sender<Outgoing>,
) -> Result<(), CloseReason> {
    let slots = Arc::new(Semaphore::new(IN_FLIGHT_MAX));
    let memory = Arc::new(Semaphore::new(IN_FLIGHT_BYTES_MAX as usize));
    let mut records = RecordReader::default();
    loop {
        while let Some(record) = records
            .next(&mut received)
            .map_err(|_| CloseReason::NoRecord)?
        {
            // Neither semaphore is ever closed.
            let Ok(slot) = slots.clone().acquire_owned().await else {
                return Ok(());
            };
            let record_bytes = record.len();
            let message = rpc::decode(record)?;
            let weight = weight(record_bytes, &message);
            let Ok(room) = memory.clone().acquire_many_owned(weight).await else {
                return Ok(());
            };
            let (shared, replies) = (shared.clone(), replies.clone());
            calls.spawn(async move {
                let reply = rpc::finish(answer(&shared, secure, message).await);
                // The client may be gone; the call has been executed regardless.
                let _ = replies.send((reply, room)).await;
                drop(slot);
            });
        }
        received.reserve(GATHER_BYTES);
        let read = if received.is_empty() {
            reader.read_buf(&mut received).await
        } else {
            timeout(STALL_TIMEOUT, reader.read_buf(&mut received))
                .await
                .map_err(|_| CloseReason::Stalled)?
        };
        if read? == 0 {
            return Ok(());
        }
    }
}

/// Estimates the memory for a message and its reply. A READ is short, but its reply is long.
fn weight(record_bytes: usize, message: &Message) -> u32 {
    let reply_bytes = match message {
        Message::Call(call) if call.program == nfs3::PROGRAM => {
            reply_bytes_max(call.procedure, &call.arguments)
        }
        _ => 0,
    };
    let own = u32::try_from(record_bytes).unwrap_or(u32::MAX);
    own.saturating_add(reply_bytes)
        .clamp(1, IN_FLIGHT_BYTES_MAX)
}

async fn answer(shared: &Shared, secure: bool, message: Message) -> Vec<u8> {
    let call = match message {
        Message::Call(call) => call,
        Message::OtherVersion { xid } => return rpc::other_version(xid),
    };
    let xid = call.xid;
    dispatch(shared, secure, call)
        .await
        .unwrap_or_else(|refusal| rpc::refused(xid, refusal))
}

async fn dispatch(shared: &Shared, secure: bool, call: Call) -> Result<Vec<u8>, Refusal> {
    let (only, is_nfs) = match call.program {
        nfs3::PROGRAM => (nfs3::VERSION, true),
        mount3::PROGRAM => (mount3::VERSION, false),
        _ => return Err(Refusal::ProgramUnavailable),
    };
    if call.version != only {
        return Err(Refusal::VersionMismatch { only });
    }
    let is_null = call.procedure == nfs3::NFS_PROGRAM::NFSPROC3_NULL as u32;
    match call.from {
        Auth::Malformed => return Err(Refusal::BadCredential),
        Auth::BadVerifier => return Err(Refusal::BadVerifier),
        // The TLS probe is valid only for NULL, and never inside TLS (RFC 9289, section 4.1). It is also refused after
        // unencrypted calls, because some may still be in flight.
        Auth::Tls if secure || !is_null || shared.tls.is_some() => {
            return Err(Refusal::BadCredential);
        }
        Auth::Tls | Auth::Nobody | Auth::System(_) | Auth::Other => {}
    }
    if shared.needs_tls() && !secure && !is_null {
        return Err(Refusal::TooWeak);
    }
    let export = shared.export.clone();
    if !is_nfs {
        return mount::execute(
            &export,
            &shared.name,
            call.xid,
            call.procedure,
            call.arguments,
        );
    }
    let caller = match call.from {
        Auth::System(caller) if shared.root_squash => caller.squash_root(),
        Auth::System(caller) => caller,
        _ if is_null => super::permission::Caller::nobody(),
        _ => return Err(Refusal::TooWeak),
    };
    execute(export, caller, call.xid, call.procedure, call.arguments).await
}

async fn write_replies(
    mut writer: impl AsyncWrite + Unpin,
    mut outgoing: mpsc::Receiver<Outgoing>,
) -> std::io::Result<()> {
    let mut gathered = Vec::new();
    let mut rooms = Vec::new();
    while let Some((reply, room)) = outgoing.recv().await {
        gathered.clear();
        rooms.clear();
        gathered.extend(reply);
        rooms.push(room);
        while gathered.len() < GATHER_BYTES {
            let Ok((reply, room)) = outgoing.try_recv() else {
                break;
            };
            gathered.extend(reply);
            rooms.push(room);
        }
        let sent = async {
            writer.write_all(&gathered).await?;
            // TLS may still be buffering the last record.
            writer.flush().await
        };
        timeout(STALL_TIMEOUT, sent)
            .await
            .map_err(|_| std::io::Error::from(std::io::ErrorKind::TimedOut))??;
    }
    writer.shutdown().await
}

// A call that exceeded the memory limit would wait forever.
const _: () = assert!(IN_FLIGHT_BYTES_MAX >= 2 * TRANSFER_BYTES_MAX);
