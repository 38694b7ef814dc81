//! One TCP connection to an RPC server with many calls in flight; a call once begun is never cancelled.

use std::collections::HashMap;
use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use host_util::lock::MutexExt;
use nfs3_types::rpc;
use nfs3_types::xdr_codec::{Opaque, Pack};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::record::RecordReader;
use super::reply::{Malformed, reply_header};
use crate::tls::{ReadHalf, Stream, WriteHalf};
use crate::xdr::{Decoder, XdrError, encode};

/// The limit on calls in flight per connection. It keeps a server's threads busy, and bounds memory to 64 WRITEs of 1
/// MiB.
pub const IN_FLIGHT_MAX: usize = 64;

/// The limit on probes in flight, in addition to the other calls. It exceeds the number that a monitor waits for.
const PROBES_MAX: usize = 8;

/// A writer gathers small calls into one system call up to this size.
const GATHER_BYTES: usize = 128 << 10;
/// WRITE data up to this size is gathered too, because the copy costs less than another system call.
const GATHERED_DATA_BYTES: usize = 32 << 10;

/// The identity that one call asserts (AUTH_SYS, RFC 5531 appendix A).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Credential {
    pub uid: u32,
    /// The primary group, which carries the fencing token. No supplementary groups are sent.
    pub gid: u32,
}

/// A call that ended without a result.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// No byte was sent, so the server will never execute the call.
    #[error("the call was not sent: {why}")]
    NotSent { why: Arc<str> },
    /// The server may have executed the call, or may still do so.
    #[error("no reply, so the server may or may not have executed the call: {why}")]
    Unknown { why: Arc<str> },
    /// The server did not execute the call.
    #[error("the server rejected the RPC call: {why}")]
    Denied { why: Arc<str> },
}

/// A handle on a connection; it closes when the last handle is dropped.
#[derive(Clone, Debug)]
pub struct Connection {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    queue: mpsc::Sender<Outgoing>,
    slots: Arc<Semaphore>,
    probe_slots: Arc<Semaphore>,
    next_xid: AtomicU32,
    call_timeout: Duration,
    end: Arc<End>,
    _close_on_drop: DropGuard,
}

/// Records that a connection has closed, and the reason.
#[derive(Debug, Default)]
struct End {
    closed: CancellationToken,
    why: OnceLock<Arc<str>>,
    /// Whether the timeouts that would close it are suspended.
    is_patient: AtomicBool,
}

impl End {
    fn close(&self, why: impl Into<Arc<str>>) {
        // The first reason is the cause, later ones are its effects.
        let _ = self.why.set(why.into());
        self.closed.cancel();
    }

    fn why(&self) -> Arc<str> {
        self.why
            .get()
            .cloned()
            .unwrap_or_else(|| "the connection was closed".into())
    }
}

/// The right to have one call in flight.
#[derive(Debug)]
pub struct Slot {
    _permit: OwnedSemaphorePermit,
    /// Whether the connection closes if the call is not answered in time.
    has_timeout: bool,
}

impl Slot {
    fn timed(_permit: OwnedSemaphorePermit) -> Slot {
        Slot {
            _permit,
            has_timeout: true,
        }
    }
}

#[derive(Debug)]
struct Outgoing {
    xid: u32,
    message: Vec<u8>,
    /// A WRITE's payload, which is sent after the message without a copy.
    data: Bytes,
    pending: Pending,
}

#[derive(Debug)]
struct Pending {
    reply: oneshot::Sender<Result<Bytes, CallError>>,
    deadline: Option<Instant>,
    // Released when the call ends, even if its caller was dropped earlier.
    _slot: Slot,
}

type PendingCalls = Arc<Mutex<HashMap<u32, Pending>>>;

/// A call that is under way. Dropping it does not cancel the call.
#[derive(Debug)]
pub struct Started {
    reply: oneshot::Receiver<Result<Bytes, CallError>>,
}

impl Future for Started {
    type Output = Result<Bytes, CallError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.reply).poll(cx).map(|result| {
            result.unwrap_or_else(|_| {
                Err(CallError::Unknown {
                    why: "the connection's tasks have ended".into(),
                })
            })
        })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Procedure {
    pub program: u32,
    pub version: u32,
    pub number: u32,
}

impl Connection {
    /// Starts the reader and writer tasks. A call that is unanswered for `call_timeout` closes the connection.
    pub fn new(stream: impl Into<Stream>, call_timeout: Duration) -> Connection {
        let (queue, outgoing) = mpsc::channel(IN_FLIGHT_MAX + PROBES_MAX);
        let end = Arc::new(End::default());
        let calls = PendingCalls::default();
        let (read_half, write_half) = stream.into().into_split();
        let writer = host_util::spawn(write_calls(
            write_half,
            outgoing,
            calls.clone(),
            end.clone(),
        ));
        let reader = host_util::spawn(read_replies(
            read_half,
            calls.clone(),
            end.clone(),
            call_timeout,
        ));
        let ended = end.clone();
        host_util::spawn(async move {
            // Calls can be added or answered until both tasks have ended.
            let _ = tokio::join!(writer, reader);
            let why = ended.why();
            for (_, call) in calls.locked().drain() {
                let _ = call
                    .reply
                    .send(Err(CallError::Unknown { why: why.clone() }));
            }
        });
        Connection {
            shared: Arc::new(Shared {
                queue,
                slots: Arc::new(Semaphore::new(IN_FLIGHT_MAX)),
                probe_slots: Arc::new(Semaphore::new(PROBES_MAX)),
                next_xid: AtomicU32::new(rand::random()),
                call_timeout,
                _close_on_drop: end.closed.clone().drop_guard(),
                end,
            }),
        }
    }

    /// Takes a slot if fewer than [`IN_FLIGHT_MAX`] calls are in flight.
    pub fn try_slot(&self) -> Option<Slot> {
        let permit = self.shared.slots.clone().try_acquire_owned();
        permit.ok().map(Slot::timed)
    }

    /// Takes a slot for a call without a timeout, which would leave the connection's writes in doubt.
    pub(super) fn probe_slot(&self) -> Result<Slot, CallError> {
        match self.shared.probe_slots.clone().try_acquire_owned() {
            Ok(_permit) => Ok(Slot {
                _permit,
                has_timeout: false,
            }),
            Err(_) => Err(CallError::NotSent {
                why: "the server has not answered the earlier probes".into(),
            }),
        }
    }

    /// Waits for a slot. The timeout of the calls in flight bounds the wait.
    pub async fn slot(&self) -> Result<Slot, CallError> {
        match self.shared.slots.clone().acquire_owned().await {
            Ok(permit) => Ok(Slot::timed(permit)),
            Err(_) => Err(CallError::NotSent {
                why: self.shared.end.why(),
            }),
        }
    }

    /// Hands a call to the writer task at once; the result arrives through [`Started`].
    ///
    /// # Errors
    /// [`CallError::NotSent`] when the connection has ended.
    pub fn start(
        &self,
        slot: Slot,
        procedure: Procedure,
        credential: Credential,
        arguments: &impl Pack,
    ) -> Result<Started, CallError> {
        self.start_with(slot, procedure, credential, arguments, Bytes::new())
    }

    /// Like [`Connection::start`], for arguments that end with an empty opaque field. `data` becomes that field's
    /// contents, and must need no XDR padding.
    pub fn start_with(
        &self,
        slot: Slot,
        procedure: Procedure,
        credential: Credential,
        arguments: &impl Pack,
        data: Bytes,
    ) -> Result<Started, CallError> {
        let xid = self.shared.next_xid.fetch_add(1, Ordering::Relaxed);
        let message = encode_call(xid, procedure, credential, arguments, data.len());
        let message = message.map_err(|error| CallError::NotSent {
            why: error.to_string().into(),
        })?;
        let (reply, receiver) = oneshot::channel();
        let deadline = (slot.has_timeout).then(|| Instant::now() + self.shared.call_timeout);
        let outgoing = Outgoing {
            xid,
            message,
            data,
            pending: Pending {
                reply,
                deadline,
                _slot: slot,
            },
        };
        // A slot is held until its call is answered, so the queue has room for every holder of one.
        match self.shared.queue.try_send(outgoing) {
            Ok(()) => Ok(Started { reply: receiver }),
            Err(_) => Err(CallError::NotSent {
                why: self.shared.end.why(),
            }),
        }
    }

    /// Waits for a slot, starts a call and waits for its reply. Dropping the future before it is
    /// started sends nothing; afterwards the call runs to its end without its caller.
    pub async fn call(
        &self,
        procedure: Procedure,
        credential: Credential,
        arguments: &impl Pack,
    ) -> Result<Bytes, CallError> {
        let slot = self.slot().await?;
        self.start(slot, procedure, credential, arguments)?.await
    }

    /// Suspends the timeouts of all calls, or restarts suspended ones.
    pub(crate) fn set_patient(&self, is_patient: bool) {
        self.shared
            .end
            .is_patient
            .store(is_patient, Ordering::Relaxed);
    }

    /// Closes the connection: unanswered calls become unknown.
    pub fn close(&self, why: &str) {
        self.shared.end.close(why);
    }

    /// Whether the connection has ended.
    pub fn is_closed(&self) -> bool {
        self.shared.end.closed.is_cancelled()
    }

    /// Resolves when the connection has ended, with the reason.
    pub async fn closed(&self) -> Arc<str> {
        self.shared.end.closed.cancelled().await;
        self.shared.end.why()
    }
}

fn encode_call(
    xid: u32,
    procedure: Procedure,
    credential: Credential,
    arguments: &impl Pack,
    data_bytes: usize,
) -> Result<Vec<u8>, XdrError> {
    let credential = rpc::auth_unix {
        stamp: 0,
        machinename: Opaque::borrowed(b"baton"),
        uid: credential.uid,
        gid: credential.gid,
        gids: Vec::new(),
    };
    let header = rpc::rpc_msg {
        xid,
        body: rpc::msg_body::CALL(rpc::call_body {
            rpcvers: rpc::RPC_VERSION_2,
            prog: procedure.program,
            vers: procedure.version,
            proc: procedure.number,
            cred: rpc::opaque_auth::auth_unix(&credential),
            verf: rpc::opaque_auth::default(),
        }),
    };
    let mut message = Vec::with_capacity(4 + header.packed_size() + arguments.packed_size());
    message.extend_from_slice(&[0; 4]);
    encode(&mut message, &header)?;
    encode(&mut message, arguments)?;
    if data_bytes > 0 {
        let data_bytes = u32::try_from(data_bytes).map_err(|_| XdrError::BadValue)?;
        let end = message.len() - 4;
        message[end..].copy_from_slice(&data_bytes.to_be_bytes());
    }
    let length = message.len() - 4 + data_bytes;
    let length = u32::try_from(length).map_err(|_| XdrError::BadValue)?;
    message[..4].copy_from_slice(&(length | (1 << 31)).to_be_bytes());
    Ok(message)
}

async fn write_calls(
    mut socket: WriteHalf,
    mut outgoing: mpsc::Receiver<Outgoing>,
    calls: PendingCalls,
    end: Arc<End>,
) {
    loop {
        let first = tokio::select! {
            biased;
            () = end.closed.cancelled() => break,
            call = outgoing.recv() => match call {
                Some(call) => call,
                None => break,
            },
        };
        let (mut batch, mut data) = register(first, &calls);
        while batch.len() < GATHER_BYTES && data.len() <= GATHERED_DATA_BYTES {
            batch.extend_from_slice(&std::mem::take(&mut data));
            let Ok(next) = outgoing.try_recv() else { break };
            let (message, its_data) = register(next, &calls);
            batch.extend_from_slice(&message);
            data = its_data;
        }
        tokio::select! {
            biased;
            () = end.closed.cancelled() => break,
            result = send(&mut socket, &batch, &data) => if let Err(error) = result {
                end.close(format!("sending failed: {error}"));
                break;
            },
        }
    }
    end.close("the connection was abandoned");
    outgoing.close();
    while let Some(call) = outgoing.recv().await {
        let _ = call
            .pending
            .reply
            .send(Err(CallError::NotSent { why: end.why() }));
    }
}

async fn send(socket: &mut WriteHalf, batch: &[u8], data: &[u8]) -> std::io::Result<()> {
    socket.write_all_buf(&mut Buf::chain(batch, data)).await?;
    // TLS may still be buffering the last record.
    socket.flush().await
}

/// Adds a call to the pending ones. From then on it counts as sent.
fn register(call: Outgoing, calls: &PendingCalls) -> (Vec<u8>, Bytes) {
    calls.locked().insert(call.xid, call.pending);
    (call.message, call.data)
}

async fn read_replies(
    mut socket: ReadHalf,
    calls: PendingCalls,
    end: Arc<End>,
    call_timeout: Duration,
) {
    let mut records = RecordReader::default();
    let mut received = BytesMut::with_capacity(256 << 10);
    let period = (call_timeout / 10).clamp(Duration::from_millis(5), Duration::from_millis(500));
    let mut tick = tokio::time::interval(period);
    tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut patient_until = Instant::now();
    let why = loop {
        tokio::select! {
            biased;
            () = end.closed.cancelled() => break end.why(),
            result = socket.read_buf(&mut received) => {
                match result {
                    Ok(0) => break "the server closed the connection".into(),
                    Ok(_) => {}
                    Err(error) => break format!("receiving failed: {error}").into(),
                }
                if let Err(why) = deliver(&mut records, &mut received, &calls) {
                    break why;
                }
                // A larger incomplete record has its space already, and growing the buffer would copy it.
                if received.capacity() < 4096 {
                    received.reserve(64 << 10);
                }
            }
            now = tick.tick() => {
                let is_late = |call: &Pending| call.deadline.is_some_and(|it| it <= now);
                if end.is_patient.load(Ordering::Relaxed) {
                    patient_until = now + call_timeout;
                } else if now >= patient_until && calls.locked().values().any(is_late) {
                    break format!("no reply to a call within {call_timeout:?}").into();
                }
            }
        }
    };
    end.close(why);
}

/// Gives every complete reply to its caller.
fn deliver(
    records: &mut RecordReader,
    received: &mut BytesMut,
    calls: &PendingCalls,
) -> Result<(), Arc<str>> {
    while let Some(record) = records.next(received).map_err(|error| error.to_string())? {
        let mut decoder = Decoder(record);
        let xid = decoder
            .u32()
            .map_err(|error| format!("a reply has no xid: {error}"))?;
        let Some(call) = calls.locked().remove(&xid) else {
            return Err(format!("the server replied to an unknown call (xid {xid:#x})").into());
        };
        let result = match reply_header(&mut decoder) {
            Ok(Ok(())) => Ok(decoder.0),
            Ok(Err(why)) => Err(CallError::Denied {
                why: why.to_string().into(),
            }),
            Err(Malformed(why)) => {
                let _ = call
                    .reply
                    .send(Err(CallError::Unknown { why: why.clone() }));
                return Err(why);
            }
        };
        // The caller may have dropped its future.
        let _ = call.reply.send(result);
    }
    Ok(())
}

#[cfg(test)]
mod tests;
