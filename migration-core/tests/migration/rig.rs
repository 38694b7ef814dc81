//! A network in one process whose connections can be cut at an exact byte, and a run of both sides on it.

use crate::clock;
use crate::fake::Fake;
use async_trait::async_trait;
use futures::future::BoxFuture;
use host_util::testing::PATIENCE;
use migration_core::{
    Acceptor, BoxStream, Connector, Credentials, ReceiveError, ReceiveOptions, ReceiveStatus,
    Received, SendError, SendFailed, SendOptions, SendStatus, Sent, Ticket, receive, send,
};
use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, DuplexStream, ReadBuf};
use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

/// The value of every timeout that is not the subject of a test.
pub const NEVER: Duration = Duration::from_secs(3600);

/// The time for which a connection is blocked before [`Cut::Settled`] breaks it.
const SETTLE: Duration = Duration::from_millis(50);

// Kinds of frames.
pub const ROUND_END: u8 = 5;
pub const QUIET: u8 = 6;
pub const FINAL: u8 = 8;
pub const PACKED: u8 = 10;
pub const CHANGES: u8 = 12;
pub const COMPLETE: u8 = 19;

pub fn send_options(channels: u16) -> SendOptions {
    SendOptions {
        channels,
        dead_after: NEVER,
        setup_timeout: NEVER,
        stop_timeout: NEVER,
        final_timeout: NEVER,
        rejoin_timeout: NEVER,
        ..SendOptions::default()
    }
}

pub fn receive_options() -> ReceiveOptions {
    ReceiveOptions {
        source_timeout: NEVER,
        setup_timeout: NEVER,
        handshake_timeout: NEVER,
        dead_after: NEVER,
        final_timeout: NEVER,
        rejoin_timeout: NEVER,
        ..ReceiveOptions::default()
    }
}

/// Runs a source that must fail without pausing its VM.
pub async fn send_in_vain(
    caller: Arc<dyn Connector>,
    credentials: Credentials,
    source: &Arc<Fake>,
    options: SendOptions,
) -> SendError {
    let (status, cancel) = Default::default();
    let sending = send(caller, credentials, source.clone(), options, status, cancel);
    let failed = clock::run(sending).await.unwrap_err();
    assert!(!failed.said_quiet && !failed.machine_stopped && source.is_running());
    failed.cause
}

pub fn credentials() -> Credentials {
    Credentials {
        migration_id: 77,
        ticket: Ticket([0xab; 32]),
    }
}

/// The point at which a channel's connection breaks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cut {
    Never,
    /// After this many bytes from the source; these arrive, and the attempt to write more fails.
    Sent(u64),
    /// Like `Sent`, but only after the acknowledgements of those bytes have arrived on all channels.
    Settled(u64),
    /// After this many bytes from the destination; these arrive.
    Heard(u64),
    /// In the destination's first frame of this kind; all before it arrives.
    HeardIn(u8),
}

/// The source's end of a connection.
struct Wire {
    inner: Option<DuplexStream>,
    cut: Cut,
    sent: u64,
    heard: u64,
    settling: Option<JoinHandle<()>>,
    record: Arc<Mutex<Record>>,
}

/// The traffic of the watched channel in each direction.
#[derive(Default)]
pub struct Record {
    pub sent: Vec<u8>,
    pub heard: Vec<u8>,
}

impl Record {
    /// Counts the whole frames of `kind` that the source has sent.
    pub fn count_sent(&self, kind: u8) -> usize {
        let frames = frame_ends(&self.sent);
        frames.iter().filter(|(it, _)| *it == kind).count()
    }
}

fn broken() -> io::Error {
    io::Error::new(io::ErrorKind::ConnectionReset, "cut by the test")
}

impl AsyncRead for Wire {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let left = match self.cut {
            Cut::Heard(limit) => limit - self.heard,
            Cut::HeardIn(kind) => until(kind, &self.record.lock().unwrap().heard),
            _ => u64::MAX,
        };
        if left == 0 {
            self.inner = None;
        }
        let Some(inner) = &mut self.inner else {
            return Poll::Ready(Err(broken()));
        };
        let mut part = buf.take(left.min(usize::MAX as u64) as usize);
        ready!(Pin::new(inner).poll_read(cx, &mut part))?;
        let read = part.filled().to_vec();
        // `take` shares the memory; these bytes are initialised, so this only moves the mark.
        buf.put_slice(&read);
        self.heard += read.len() as u64;
        self.record.lock().unwrap().heard.extend_from_slice(&read);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Wire {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let left = match self.cut {
            Cut::Sent(limit) | Cut::Settled(limit) => limit - self.sent,
            _ => u64::MAX,
        };
        if left == 0 && self.inner.is_some() && matches!(self.cut, Cut::Settled(_)) {
            let settle = || clock::RUNTIME.spawn(async { tokio::time::sleep(SETTLE).await });
            ready!(Pin::new(self.settling.get_or_insert_with(settle)).poll(cx))?;
        }
        let Some(inner) = &mut self.inner else {
            return Poll::Ready(Err(broken()));
        };
        if left == 0 {
            self.inner = None;
            return Poll::Ready(Err(broken()));
        }
        let part = &buf[..(buf.len() as u64).min(left) as usize];
        let written = ready!(Pin::new(inner).poll_write(cx, part))?;
        self.sent += written as u64;
        self.record
            .lock()
            .unwrap()
            .sent
            .extend_from_slice(&part[..written]);
        Poll::Ready(Ok(written))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.inner {
            Some(inner) => Pin::new(inner).poll_shutdown(cx),
            None => Poll::Ready(Ok(())),
        }
    }
}

pub struct Caller {
    to: mpsc::Sender<DuplexStream>,
    cut_channel: u16,
    cut: Cut,
    /// The number of that channel's connections to leave intact first.
    whole: AtomicU32,
    /// The number of that channel's connections that remain to be cut.
    cuts: AtomicU32,
    record: Arc<Mutex<Record>>,
}

impl Caller {
    /// Returns a caller of the same port that cuts nothing.
    pub fn intact(&self) -> Arc<Caller> {
        Arc::new(Caller {
            to: self.to.clone(),
            cut_channel: 0,
            cut: Cut::Never,
            whole: AtomicU32::new(0),
            cuts: AtomicU32::new(0),
            record: Arc::default(),
        })
    }
}

#[async_trait]
impl Connector for Caller {
    async fn connect(&self, channel: u16) -> io::Result<BoxStream> {
        let (ours, theirs) = tokio::io::duplex(64 << 10);
        self.to.send(theirs).await.map_err(|_| broken())?;
        let watched = channel == self.cut_channel;
        let one_less = |cuts: u32| cuts.checked_sub(1);
        let whole = !watched || self.whole.try_update(SeqCst, SeqCst, one_less).is_ok();
        let cuts = !whole && self.cuts.try_update(SeqCst, SeqCst, one_less).is_ok();
        Ok(Box::new(Wire {
            inner: Some(ours),
            cut: if cuts { self.cut } else { Cut::Never },
            sent: 0,
            heard: 0,
            settling: None,
            record: if watched {
                Arc::clone(&self.record)
            } else {
                Arc::default()
            },
        }))
    }
}

pub struct Port {
    from: tokio::sync::Mutex<mpsc::Receiver<DuplexStream>>,
}

impl Port {
    /// Returns a port, and the queue of its incoming connections.
    pub fn open() -> (mpsc::Sender<DuplexStream>, Arc<Port>) {
        let (to, from) = mpsc::channel(16);
        (to, Arc::new(Port { from: from.into() }))
    }
}

#[async_trait]
impl Acceptor for Port {
    async fn accept(&self) -> io::Result<BoxFuture<'static, io::Result<BoxStream>>> {
        match self.from.lock().await.recv().await {
            Some(stream) => Ok(Box::pin(async move { Ok(Box::new(stream) as BoxStream) })),
            // Like a real listener, keep waiting although no client is left.
            None => std::future::pending().await,
        }
    }
}

/// Creates a network that cuts every connection of `cut_channel`.
pub fn network(cut_channel: u16, cut: Cut) -> (Arc<Caller>, Arc<Port>, Arc<Mutex<Record>>) {
    network_cut(cut_channel, cut, u32::MAX)
}

/// Creates a network that cuts only the first `cuts` connections of that channel.
pub fn network_cut(
    cut_channel: u16,
    cut: Cut,
    cuts: u32,
) -> (Arc<Caller>, Arc<Port>, Arc<Mutex<Record>>) {
    let (to, port) = Port::open();
    let record = Arc::default();
    let caller = Caller {
        to,
        cut_channel,
        cut,
        whole: AtomicU32::new(0),
        cuts: AtomicU32::new(cuts),
        record: Arc::clone(&record),
    };
    (Arc::new(caller), port, record)
}

/// Like `network_cut`, after `whole` intact connections.
pub fn network_cut_later(
    cut_channel: u16,
    cut: Cut,
    whole: u32,
    cuts: u32,
) -> (Arc<Caller>, Arc<Port>) {
    let (caller, port, _) = network_cut(cut_channel, cut, cuts);
    caller.whole.store(whole, SeqCst);
    (caller, port)
}

/// Both sides' results of one attempt.
pub struct Outcome {
    pub source: Result<Sent, SendFailed>,
    pub destination: Result<Received, ReceiveError>,
    pub source_status: SendStatus,
    pub destination_status: ReceiveStatus,
}

pub struct Attempt {
    /// Runs both sides.
    pub runtime: Handle,
    pub caller: Arc<dyn Connector>,
    pub port: Arc<dyn Acceptor>,
    pub send_options: SendOptions,
    pub receive_options: ReceiveOptions,
    pub cancel: CancellationToken,
    pub cancel_receive: CancellationToken,
    pub source_status: watch::Sender<SendStatus>,
    pub destination_status: watch::Sender<ReceiveStatus>,
}

impl Attempt {
    pub fn new(caller: Arc<dyn Connector>, port: Arc<dyn Acceptor>, channels: u16) -> Attempt {
        Attempt {
            caller,
            port,
            runtime: clock::RUNTIME.clone(),
            send_options: send_options(channels),
            receive_options: receive_options(),
            cancel: CancellationToken::new(),
            cancel_receive: CancellationToken::new(),
            source_status: watch::channel(SendStatus::default()).0,
            destination_status: watch::channel(ReceiveStatus::default()).0,
        }
    }

    pub async fn run(self, source: &Arc<Fake>, sink: &Arc<Fake>) -> Outcome {
        let sending = send(
            self.caller,
            credentials(),
            Arc::clone(source),
            self.send_options,
            self.source_status.clone(),
            self.cancel,
        );
        let receiving = receive(
            self.port,
            credentials(),
            Arc::clone(sink),
            self.receive_options,
            self.destination_status.clone(),
            self.cancel_receive,
        );
        let (sending, receiving) = (self.runtime.spawn(sending), self.runtime.spawn(receiving));
        let both = futures::future::join(sending, receiving);
        let (source, destination) = tokio::time::timeout(PATIENCE, both)
            .await
            .expect("an attempt that never ends");
        Outcome {
            source: source.expect("the source panicked"),
            destination: destination.expect("the destination panicked"),
            source_status: self.source_status.borrow().clone(),
            destination_status: self.destination_status.borrow().clone(),
        }
    }
}

/// Returns how many bytes may be read after `heard` without completing a frame of `kind`.
fn until(kind: u8, heard: &[u8]) -> u64 {
    let whole = frame_ends(heard).last().map_or(0, |&(_, end)| end as usize);
    let begun = &heard[whole..];
    // The kind is the header's fifth byte.
    match begun.get(4) {
        None => 5 - begun.len() as u64,
        Some(&found) if found == kind => 0,
        Some(_) => 1,
    }
}

/// Ends of the whole frames in a recorded direction, with their kinds.
pub fn frame_ends(bytes: &[u8]) -> Vec<(u8, u64)> {
    let mut ends = Vec::new();
    let mut at = 0;
    while at + 32 <= bytes.len() {
        let length = u32::from_le_bytes(bytes[at + 8..at + 12].try_into().unwrap()) as usize;
        let kind = bytes[at + 4];
        at += 32 + length;
        if at <= bytes.len() {
            ends.push((kind, at as u64));
        }
    }
    ends
}
