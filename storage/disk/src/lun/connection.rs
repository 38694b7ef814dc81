//! One connection to the broker that serves a volume, with overlapping calls.

use std::collections::HashMap;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use host_util::lock::MutexExt;
use tokio::io::{AsyncReadExt, BufReader};
use tokio::sync::{Notify, Semaphore, mpsc, oneshot, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::buffers::{SERIAL_MASK, SharedBuffers, Window};
use super::channel::{Channel, Input};
use super::progress;
use super::wire::{self, Answer, Failure, Frame, REPLY_BYTES_MAX, Reply, Request};
use crate::aio::DISK_DEPTH;

/// A call without a successful reply.
#[derive(Debug)]
pub(crate) enum CallError {
    Failed(Failure),
    /// The connection has ended. If the call was sent, the server may still execute it.
    Lost(String),
}

impl From<CallError> for Failure {
    fn from(error: CallError) -> Failure {
        match error {
            CallError::Failed(failure) => failure,
            CallError::Lost(why) => Failure::Unavailable(why),
        }
    }
}

/// Dropping a connection closes it.
#[derive(Debug)]
pub(crate) struct Connection {
    frames: mpsc::UnboundedSender<Frame<Request, Bytes>>,
    calls: Arc<Mutex<Calls>>,
    room: Arc<Semaphore>,
    buffers: SharedBuffers,
    stop: CancellationToken,
}

#[derive(Debug)]
struct Calls {
    last_id: u64,
    pending: HashMap<u64, Pending>,
    /// The last reply, or the start of the first call after a pause.
    progress: Instant,
    /// The broker's last report that it waits for the storage.
    wait_reported: Instant,
    /// Whether only those reports keep the connection open.
    is_overdue: watch::Sender<bool>,
    /// Whether the timeout is suspended.
    is_patient: bool,
    closed: Option<String>,
    /// Whether a write was unanswered when the connection ended.
    has_lost_writes: bool,
}

#[derive(Debug)]
struct Pending {
    reply: oneshot::Sender<(Reply, Bytes)>,
    is_write: bool,
    /// The broker may use it until it replies, even if the caller has given up.
    window: Option<Window>,
    _room: tokio::sync::OwnedSemaphorePermit,
}

/// The right to send one call without waiting.
pub(crate) struct Turn(tokio::sync::OwnedSemaphorePermit);

impl Connection {
    /// Starts the connection's task. It closes the connection if calls get no reply for `timeout`.
    pub(crate) fn new(channel: Channel, timeout: Duration) -> Connection {
        let (frames, queue) = mpsc::unbounded_channel();
        let connection = Connection {
            frames,
            calls: Arc::new(Mutex::new(Calls {
                last_id: 0,
                pending: HashMap::new(),
                progress: Instant::now(),
                wait_reported: Instant::now(),
                is_overdue: watch::Sender::new(false),
                is_patient: false,
                closed: None,
                has_lost_writes: false,
            })),
            room: Arc::new(Semaphore::new(DISK_DEPTH)),
            buffers: channel.buffers,
            stop: CancellationToken::new(),
        };
        let (calls, stop) = (connection.calls.clone(), connection.stop.clone());
        let (input, output) = (channel.input, channel.output);
        let listener = progress::listener();
        host_util::spawn(async move {
            let why = tokio::select! {
                Err(error) = receive(input, &calls, &listener, timeout) => error.to_string(),
                Err(error) = wire::send_frames(output, queue) => error.to_string(),
                () = silence(&calls, timeout) => format!("no reply for {} s", timeout.as_secs()),
                () = stop.cancelled() => return,
            };
            calls.locked().close(&why);
            stop.cancel();
        });
        connection
    }

    pub(crate) async fn call(
        &self,
        request: Request,
        data: Bytes,
    ) -> Result<(Answer, Bytes), CallError> {
        self.send(self.turn().await, request, data).await
    }

    pub(crate) async fn turn(&self) -> Turn {
        let permit = self.room.clone().acquire_owned().await;
        Turn(permit.expect("the semaphore is never closed"))
    }

    /// Sends a call before it returns. Dropping the future abandons only the reply.
    pub(crate) fn send(
        &self,
        Turn(_room): Turn,
        message: Request,
        data: Bytes,
    ) -> impl Future<Output = Result<(Answer, Bytes), CallError>> + use<> {
        let (reply, replied) = oneshot::channel();
        let mut calls = self.calls.locked();
        if calls.closed.is_none() {
            if calls.pending.is_empty() {
                calls.progress = Instant::now();
            }
            let is_empty = matches!(message, Request::Write { .. }) && data.is_empty();
            let (serial, is_write) = (calls.next_serial(), message.is_write() && !is_empty);
            // A closed connection must lend nothing, because the broker may still use the windows of its lost calls.
            let (window, data) = self.share(&message, data);
            let id = serial | window.as_ref().map_or(0, Window::id);
            calls.pending.insert(
                serial,
                Pending {
                    reply,
                    is_write,
                    window,
                    _room,
                },
            );
            // If the task has ended, it is about to fail the call.
            let _ = self.frames.send(Frame { id, message, data });
        }
        let calls = self.calls.clone();
        async move {
            match replied.await {
                Ok((reply, data)) => Ok((reply.map_err(CallError::Failed)?, data)),
                Err(_) => Err(CallError::Lost(
                    calls.locked().closed.clone().unwrap_or_default(),
                )),
            }
        }
    }

    /// Returns a request's window, if it gets one, and the data that remains for its frame.
    fn share(&self, request: &Request, data: Bytes) -> (Option<Window>, Bytes) {
        match request {
            Request::Read { length, .. } => (self.buffers.lend(*length as usize), data),
            Request::Write { .. } => match self.buffers.lend(data.len()) {
                Some(mut window) => {
                    window.copy_from_slice(&data);
                    (Some(window), Bytes::new())
                }
                None => (None, data),
            },
            _ => (None, data),
        }
    }

    /// Suspends the timeout, or restarts a suspended one.
    pub(crate) fn set_patient(&self, is_patient: bool) {
        let mut calls = self.calls.locked();
        if std::mem::replace(&mut calls.is_patient, is_patient) {
            calls.progress = Instant::now();
        }
    }

    pub(crate) fn close(&self, why: &str) {
        self.calls.locked().close(why);
        self.stop.cancel();
    }

    /// Waits until the connection has ended, and returns the reason.
    pub(crate) async fn closed(&self) -> String {
        self.stop.cancelled().await;
        self.calls.locked().closed.clone().unwrap_or_default()
    }

    /// Shows whether the broker has been waiting for the storage for longer than the timeout.
    pub(crate) fn watch_overdue(&self) -> watch::Receiver<bool> {
        self.calls.locked().is_overdue.subscribe()
    }

    pub(crate) fn is_open(&self) -> bool {
        self.calls.locked().closed.is_none()
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.calls.locked().pending.is_empty()
    }

    /// Whether the server may still execute a write.
    pub(crate) fn has_unanswered_writes(&self) -> bool {
        let calls = self.calls.locked();
        calls.has_lost_writes || calls.pending.values().any(|call| call.is_write)
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.close("it was closed");
    }
}

impl Calls {
    /// Returns an unused serial number other than 0.
    fn next_serial(&mut self) -> u64 {
        loop {
            self.last_id = self.last_id % SERIAL_MASK + 1;
            if !self.pending.contains_key(&self.last_id) {
                return self.last_id;
            }
        }
    }

    fn set_overdue(&self, is_overdue: bool) {
        self.is_overdue
            .send_if_modified(|it| std::mem::replace(it, is_overdue) != is_overdue);
    }

    fn close(&mut self, why: &str) {
        let why = || format!("the connection to the volume's storage broker ended: {why}");
        self.closed.get_or_insert_with(why);
        self.has_lost_writes |= self.pending.values().any(|call| call.is_write);
        self.pending.clear();
    }
}

async fn receive(
    input: Input,
    calls: &Mutex<Calls>,
    listener: &Notify,
    timeout: Duration,
) -> io::Result<()> {
    let mut input = BufReader::with_capacity(16 << 10, input);
    loop {
        let frame = wire::read_message::<Reply>(&mut input, REPLY_BYTES_MAX).await?;
        let mut data = BytesMut::with_capacity(frame.data);
        let mut rest = (&mut input).take(frame.data as u64);
        while data.len() < frame.data {
            if rest.read_buf(&mut data).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        let mut calls = calls.locked();
        if frame.id == wire::PROGRESS_ID {
            if frame.message.is_err() {
                calls.wait_reported = Instant::now();
                calls.set_overdue(!calls.pending.is_empty() && calls.progress.elapsed() >= timeout);
                continue;
            }
            listener.notify_one();
        }
        calls.progress = Instant::now();
        calls.set_overdue(false);
        if let Some(call) = calls.pending.remove(&(frame.id & SERIAL_MASK)) {
            let filled = call.window.filter(|_| frame.id > SERIAL_MASK);
            let data = filled.map_or(data.freeze(), Bytes::from_owner);
            let _ = call.reply.send((frame.message, data));
        }
    }
}

async fn silence(calls: &Mutex<Calls>, timeout: Duration) {
    loop {
        let since = {
            let calls = calls.locked();
            if calls.pending.is_empty() || calls.is_patient {
                Instant::now()
            } else {
                calls.progress.max(calls.wait_reported)
            }
        };
        if since.elapsed() >= timeout {
            return;
        }
        tokio::time::sleep_until(since + timeout).await;
    }
}

#[cfg(test)]
mod tests;
