//! A QMP client (docs/interop/qmp-spec.rst in QEMU): one JSON object per line, replies matched by ID, and events in between.
//!
//! It uses its own threads instead of the async runtime, because the thread that enforces the lease deadline also calls it. QEMU's
//! messages are bounded in size and are trusted no more than its guest.
//!
//! Sending a command never blocks. The socket holds hundreds of commands, so it is full only if QEMU stopped reading long ago, and
//! the caller should then suspend QEMU by a signal instead of waiting.

use std::collections::HashMap;
use std::io::{BufRead, BufReader, IoSlice, Read};
use std::os::fd::{AsRawFd, BorrowedFd, RawFd};
use std::os::unix::net::UnixStream;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use host_util::lock::MutexExt;
use nix::errno::Errno;
use nix::sys::socket::{ControlMessage, MsgFlags, send, sendmsg};
use serde_json::{Value, json};

/// The longest line that is read.
const LINE_BYTES_MAX: u64 = 1 << 20;
/// The limit for QEMU's text in errors and logs.
const TEXT_CHARS_MAX: usize = 300;
/// The limit for outstanding replies; only a few threads send commands.
const WAITING_MAX: usize = 64;
/// An event that seems older than this shows that the wall clock was stepped, and counts as new.
const EVENT_AGE_MAX: Duration = Duration::from_secs(1);
/// The greeting is treated as the reply to a command with this ID.
const GREETING_ID: u64 = 0;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum QmpError {
    #[error("QEMU refused `{command}`: {said}")]
    Refused { command: &'static str, said: String },
    /// QEMU did not reply in time, or did not read the command. It may still execute the command later.
    #[error("QEMU did not respond to `{command}` within {} ms", waited.as_millis())]
    Silent {
        command: &'static str,
        waited: Duration,
    },
    #[error("QEMU has exited")]
    Ended,
}

/// An unsolicited message from QEMU, or the end of the connection.
#[derive(Clone, Debug, PartialEq)]
pub enum QmpMessage {
    /// An event: its name and data.
    Event(String, Value),
    /// QEMU has exited or sent invalid data. No more messages follow.
    Ended(String),
}

/// QEMU's reply to a command.
#[derive(Debug)]
enum Reply {
    Return(Value),
    Error { description: String },
}

/// The callers that wait for replies.
#[derive(Debug, Default)]
struct PendingReplies {
    by_id: HashMap<u64, SyncSender<Reply>>,
    next_id: u64,
    /// The connection has ended.
    ended: bool,
}

#[derive(Debug)]
struct CommandWriter {
    socket: UnixStream,
    /// The rest of a partly sent line. It must precede the next line, or QEMU could parse neither.
    unsent: Vec<u8>,
}

/// A connection to a QEMU.
#[derive(Debug)]
pub struct Qmp {
    writer: Mutex<CommandWriter>,
    waiting: Arc<Mutex<PendingReplies>>,
}

/// A command that was sent. Dropping this discards its reply.
#[derive(Debug)]
pub struct PendingCommand {
    command: &'static str,
    id: u64,
    answer: Receiver<Reply>,
    waiting: Arc<Mutex<PendingReplies>>,
}

fn clip(text: &str) -> String {
    text.chars().take(TEXT_CHARS_MAX).collect()
}

fn not_taken(command: &'static str) -> QmpError {
    QmpError::Silent {
        command,
        waited: Duration::ZERO,
    }
}

impl Drop for PendingCommand {
    fn drop(&mut self) {
        self.waiting.locked().by_id.remove(&self.id);
    }
}

impl PendingCommand {
    /// Waits for the reply.
    pub fn answer(&self, timeout: Duration) -> Result<Value, QmpError> {
        use std::sync::mpsc::RecvTimeoutError::{Disconnected, Timeout};
        let command = self.command;
        match self.answer.recv_timeout(timeout) {
            Ok(Reply::Return(value)) => Ok(value),
            Ok(Reply::Error { description }) => Err(QmpError::Refused {
                command,
                said: description,
            }),
            Err(Timeout) => Err(QmpError::Silent {
                command,
                waited: timeout,
            }),
            Err(Disconnected) => Err(QmpError::Ended),
        }
    }
}

impl Qmp {
    /// Waits for QEMU's greeting and negotiates capabilities. `on_message` receives events on the reader thread.
    pub fn start(
        socket: UnixStream,
        timeout: Duration,
        on_message: impl Fn(QmpMessage) + Send + 'static,
    ) -> Result<Qmp, QmpError> {
        Qmp::start_with_ages(socket, timeout, move |message, _| on_message(message))
    }

    /// Like [`Qmp::start`]. `on_message` also receives the time since QEMU's timestamp of an event.
    pub(crate) fn start_with_ages(
        socket: UnixStream,
        timeout: Duration,
        on_message: impl Fn(QmpMessage, Duration) + Send + 'static,
    ) -> Result<Qmp, QmpError> {
        let ended = |_| QmpError::Ended;
        let reader = socket.try_clone().map_err(ended)?;
        let qmp = Qmp {
            writer: Mutex::new(CommandWriter {
                socket,
                unsent: Vec::new(),
            }),
            waiting: Arc::default(),
        };
        let greeting = qmp.wait_for("greeting")?;
        let waiting = qmp.waiting.clone();
        std::thread::Builder::new()
            .name("qmp".into())
            .spawn(move || {
                let why = listen(reader, &waiting, &on_message);
                // Dropping the senders wakes all waiting callers.
                *waiting.locked() = PendingReplies {
                    ended: true,
                    ..PendingReplies::default()
                };
                on_message(QmpMessage::Ended(why), Duration::ZERO);
            })
            .map_err(ended)?;
        greeting.answer(timeout)?;
        qmp.ask("qmp_capabilities", Value::Null, timeout)?;
        Ok(qmp)
    }

    /// Sends a command without blocking. Fails immediately if QEMU has exited or accepts no more commands.
    pub fn give(
        &self,
        command: &'static str,
        arguments: Value,
    ) -> Result<PendingCommand, QmpError> {
        self.send_with_files(command, arguments, &[])
    }

    fn send_with_files(
        &self,
        command: &'static str,
        arguments: Value,
        files: &[RawFd],
    ) -> Result<PendingCommand, QmpError> {
        let pending = self.wait_for(command)?;
        let mut message = json!({ "execute": command, "id": pending.id });
        if !arguments.is_null() {
            message["arguments"] = arguments;
        }
        let line = format!("{message}\n");
        match self.writer.locked().put(line.as_bytes(), files) {
            Ok(()) => Ok(pending),
            Err(Errno::EPIPE | Errno::ECONNRESET) => Err(QmpError::Ended),
            Err(_) => Err(not_taken(command)),
        }
    }

    /// Allocates the next ID, and registers for its reply.
    fn wait_for(&self, command: &'static str) -> Result<PendingCommand, QmpError> {
        let mut waiting = self.waiting.locked();
        if waiting.ended {
            return Err(QmpError::Ended);
        }
        if waiting.by_id.len() >= WAITING_MAX {
            return Err(not_taken(command));
        }
        let id = waiting.next_id;
        waiting.next_id += 1;
        let (answers, answer) = sync_channel(1);
        waiting.by_id.insert(id, answers);
        Ok(PendingCommand {
            command,
            id,
            answer,
            waiting: self.waiting.clone(),
        })
    }

    /// Passes a descriptor to QEMU under `name` (`getfd`, with SCM_RIGHTS).
    pub fn lend(
        &self,
        name: &str,
        file: BorrowedFd<'_>,
        timeout: Duration,
    ) -> Result<(), QmpError> {
        self.send_descriptor(name, file)?.answer(timeout).map(drop)
    }

    /// Like [`Qmp::lend`], without waiting.
    pub(crate) fn send_descriptor(
        &self,
        name: &str,
        file: BorrowedFd<'_>,
    ) -> Result<PendingCommand, QmpError> {
        self.send_with_files("getfd", json!({ "fdname": name }), &[file.as_raw_fd()])
    }

    /// Sends a command and waits for its reply.
    pub fn ask(
        &self,
        command: &'static str,
        arguments: Value,
        timeout: Duration,
    ) -> Result<Value, QmpError> {
        self.give(command, arguments)?.answer(timeout)
    }
}

impl CommandWriter {
    /// Sends a line without waiting; `EAGAIN` unless all of it is taken.
    fn put(&mut self, line: &[u8], files: &[RawFd]) -> nix::Result<()> {
        self.flush()?;
        let taken = self.offer(line, files)?;
        self.unsent = line[taken..].to_vec();
        self.flush()
    }

    fn flush(&mut self) -> nix::Result<()> {
        while !self.unsent.is_empty() {
            let taken = self.offer(&self.unsent, &[])?;
            self.unsent.drain(..taken);
        }
        Ok(())
    }

    fn offer(&self, bytes: &[u8], files: &[RawFd]) -> nix::Result<usize> {
        // The socket itself must stay blocking for the reader thread.
        let flags = MsgFlags::MSG_DONTWAIT | MsgFlags::MSG_NOSIGNAL;
        let socket = self.socket.as_raw_fd();
        if files.is_empty() {
            // The lease thread's seccomp filter allows sendto(2), but not sendmsg(2).
            return send(socket, bytes, flags);
        }
        let rights = [ControlMessage::ScmRights(files)];
        sendmsg::<()>(socket, &[IoSlice::new(bytes)], &rights, flags, None)
    }
}

/// Dispatches QEMU's messages until the connection ends, and returns the reason.
fn listen(
    socket: UnixStream,
    waiting: &Mutex<PendingReplies>,
    on_message: &impl Fn(QmpMessage, Duration),
) -> String {
    let mut lines = BufReader::new(socket);
    let mut line = Vec::new();
    loop {
        line.clear();
        match (&mut lines)
            .take(LINE_BYTES_MAX)
            .read_until(b'\n', &mut line)
        {
            Ok(0) => return "the QMP connection was closed".into(),
            Ok(_) if !line.ends_with(b"\n") => {
                return "invalid QMP message: unterminated line".into();
            }
            Ok(_) => {}
            Err(error) => return error.to_string(),
        }
        let Ok(mut message @ Value::Object(_)) = serde_json::from_slice(&line) else {
            return format!(
                "invalid QMP message: not a JSON object: {}",
                clip(&String::from_utf8_lossy(&line))
            );
        };
        if let Some(event) = message["event"].as_str() {
            let event = clip(event);
            let age = age(&message["timestamp"], SystemTime::now()).unwrap_or_default();
            on_message(QmpMessage::Event(event, message["data"].take()), age);
            continue;
        }
        // Unknown messages and unexpected replies are dropped.
        if let Some((id, answer)) = answer_in(message)
            && let Some(waits) = waiting.locked().by_id.remove(&id)
        {
            let _ = waits.try_send(answer);
        }
    }
}

/// Returns the time since an event's timestamp, if that is plausible.
fn age(timestamp: &Value, now: SystemTime) -> Option<Duration> {
    let seconds = Duration::from_secs(timestamp["seconds"].as_u64()?);
    let at = seconds.checked_add(Duration::from_micros(timestamp["microseconds"].as_u64()?))?;
    let age = now.duration_since(UNIX_EPOCH).ok()?.checked_sub(at)?;
    (age <= EVENT_AGE_MAX).then_some(age)
}

/// Parses a reply and its command's ID. Only `return` counts as success.
fn answer_in(mut message: Value) -> Option<(u64, Reply)> {
    if let Some(greeting) = message.get_mut("QMP") {
        return Some((GREETING_ID, Reply::Return(greeting.take())));
    }
    let id = message["id"].as_u64().filter(|id| *id != GREETING_ID)?;
    let answer = match message.get("error") {
        Some(error) => Reply::Error {
            description: clip(error["desc"].as_str().unwrap_or("no reason")),
        },
        None => Reply::Return(message.get_mut("return")?.take()),
    };
    Some((id, answer))
}

#[cfg(test)]
mod tests;
