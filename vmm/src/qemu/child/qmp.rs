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
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use nix::errno::Errno;
use nix::sys::socket::{ControlMessage, MsgFlags, send, sendmsg};
use serde_json::{Value, json};

// Former names, kept for compatibility.
#[doc(hidden)]
pub use self::{PendingCommand as Given, QmpMessage as Said};

/// The longest line that is read.
const LINE_BYTES_MAX: u64 = 1 << 20;
/// Of what QEMU says goes into errors and logs.
const SAID_BYTES_MAX: usize = 300;
/// Answers that are waited for at one time; a monitor has a handful of threads that ask.
const WAITING_MAX: usize = 64;
/// The greeting is waited for like the answer to a command before the first.
const GREETING_ID: u64 = 0;

/// Why a command was not done.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum QmpError {
    /// QEMU refuses it.
    #[error("QEMU refused `{command}`: {said}")]
    Refused {
        /// Which.
        command: &'static str,
        /// Its words.
        said: String,
    },
    /// It does not answer in time, or does not even take the command: it may yet do it, or never.
    #[error("QEMU did not respond to `{command}` within {} ms", waited.as_millis())]
    Silent {
        /// Which.
        command: &'static str,
        /// How long was waited.
        waited: Duration,
    },
    /// It has ended.
    #[error("QEMU has exited")]
    Ended,
}

/// An unsolicited message from QEMU, or the end of the connection.
#[derive(Clone, Debug, PartialEq)]
pub enum QmpMessage {
    /// An event: its name and data.
    Event(String, Value),
    /// It has ended, or talks nonsense: nothing more comes.
    Ended(String),
}

type Answer = Result<Value, String>;

/// Who waits for an answer.
#[derive(Debug, Default)]
struct Waiting {
    by_id: HashMap<u64, SyncSender<Answer>>,
    next_id: u64,
    /// No answer comes any more.
    ended: bool,
}

/// The way to QEMU.
#[derive(Debug)]
struct Outlet {
    socket: UnixStream,
    /// The rest of a line of which the socket took a part. It goes before the next, or QEMU would understand neither.
    unsent: Vec<u8>,
}

/// A connection to a QEMU.
#[derive(Debug)]
pub struct Qmp {
    outlet: Mutex<Outlet>,
    waiting: Arc<Mutex<Waiting>>,
}

/// A command that was sent. Dropping this discards its reply.
#[derive(Debug)]
pub struct PendingCommand {
    command: &'static str,
    id: u64,
    answer: Receiver<Answer>,
    waiting: Arc<Mutex<Waiting>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn clip(text: &str) -> String {
    text.chars().take(SAID_BYTES_MAX).collect()
}

fn not_taken(command: &'static str) -> QmpError {
    QmpError::Silent {
        command,
        waited: Duration::ZERO,
    }
}

impl Drop for PendingCommand {
    fn drop(&mut self) {
        lock(&self.waiting).by_id.remove(&self.id);
    }
}

impl PendingCommand {
    /// Waits for its answer.
    ///
    /// # Errors
    /// See [`QmpError`].
    pub fn answer(&self, patience: Duration) -> Result<Value, QmpError> {
        use std::sync::mpsc::RecvTimeoutError::{Disconnected, Timeout};
        let command = self.command;
        match self.answer.recv_timeout(patience) {
            Ok(answer) => answer.map_err(|said| QmpError::Refused { command, said }),
            Err(Timeout) => Err(QmpError::Silent {
                command,
                waited: patience,
            }),
            Err(Disconnected) => Err(QmpError::Ended),
        }
    }
}

impl Qmp {
    /// Talks to the QEMU behind that socket, which has not been greeted yet; `hears` is told what it says by itself.
    ///
    /// # Errors
    /// When it does not greet within `patience`, or has ended.
    pub fn start(
        socket: UnixStream,
        patience: Duration,
        hears: impl Fn(QmpMessage) + Send + 'static,
    ) -> Result<Qmp, QmpError> {
        let ended = |_| QmpError::Ended;
        let reader = socket.try_clone().map_err(ended)?;
        let qmp = Qmp {
            outlet: Mutex::new(Outlet {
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
                let why = listen(reader, &waiting, &hears);
                // Whoever still waits hears that there is nobody.
                *lock(&waiting) = Waiting {
                    ended: true,
                    ..Waiting::default()
                };
                hears(QmpMessage::Ended(why));
            })
            .map_err(ended)?;
        greeting.answer(patience)?;
        qmp.ask("qmp_capabilities", Value::Null, patience)?;
        Ok(qmp)
    }

    /// Gives a command; its answer can be waited for, or not.
    ///
    /// # Errors
    /// At once, when QEMU has ended or takes no more.
    pub fn give(
        &self,
        command: &'static str,
        arguments: Value,
    ) -> Result<PendingCommand, QmpError> {
        self.give_with(command, arguments, &[])
    }

    fn give_with(
        &self,
        command: &'static str,
        arguments: Value,
        files: &[RawFd],
    ) -> Result<PendingCommand, QmpError> {
        let given = self.wait_for(command)?;
        let mut message = json!({ "execute": command, "id": given.id });
        if !arguments.is_null() {
            message["arguments"] = arguments;
        }
        let line = format!("{message}\n");
        match lock(&self.outlet).put(line.as_bytes(), files) {
            Ok(()) => Ok(given),
            Err(Errno::EPIPE | Errno::ECONNRESET) => Err(QmpError::Ended),
            Err(_) => Err(not_taken(command)),
        }
    }

    /// Takes the next id, whose answer is waited for from now on.
    fn wait_for(&self, command: &'static str) -> Result<PendingCommand, QmpError> {
        let mut waiting = lock(&self.waiting);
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

    /// Gives QEMU a file, which it knows by that name from then on (`getfd`); it comes with the command, as unix(7) says.
    ///
    /// # Errors
    /// See [`QmpError`].
    pub fn lend(
        &self,
        name: &str,
        file: BorrowedFd<'_>,
        patience: Duration,
    ) -> Result<(), QmpError> {
        let given = self.give_with("getfd", json!({ "fdname": name }), &[file.as_raw_fd()])?;
        given.answer(patience).map(drop)
    }

    /// Gives a command and waits for its answer.
    ///
    /// # Errors
    /// See [`QmpError`].
    pub fn ask(
        &self,
        command: &'static str,
        arguments: Value,
        patience: Duration,
    ) -> Result<Value, QmpError> {
        self.give(command, arguments)?.answer(patience)
    }
}

impl Outlet {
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
        // A flag of the call and not of the socket, on which the listening thread does wait.
        let flags = MsgFlags::MSG_DONTWAIT | MsgFlags::MSG_NOSIGNAL;
        let socket = self.socket.as_raw_fd();
        if files.is_empty() {
            // The deadline's thread may call sendto(2), and not sendmsg(2).
            return send(socket, bytes, flags);
        }
        let rights = [ControlMessage::ScmRights(files)];
        sendmsg::<()>(socket, &[IoSlice::new(bytes)], &rights, flags, None)
    }
}

/// Hands on what comes, until nothing does; answers why.
fn listen(socket: UnixStream, waiting: &Mutex<Waiting>, hears: &impl Fn(QmpMessage)) -> String {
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
            hears(QmpMessage::Event(event, message["data"].take()));
            continue;
        }
        // What answers nothing, and what nobody waits for, is dropped.
        if let Some((id, answer)) = answer_in(message)
            && let Some(waits) = lock(waiting).by_id.remove(&id)
        {
            let _ = waits.try_send(answer);
        }
    }
}

/// Which command a message answers, and how. Only `return` says that one is done.
fn answer_in(mut message: Value) -> Option<(u64, Answer)> {
    if let Some(greeting) = message.get_mut("QMP") {
        return Some((GREETING_ID, Ok(greeting.take())));
    }
    let id = message["id"].as_u64().filter(|id| *id != GREETING_ID)?;
    let answer = match message.get("error") {
        Some(error) => Err(clip(error["desc"].as_str().unwrap_or("no reason"))),
        None => Ok(message.get_mut("return")?.take()),
    };
    Some((id, answer))
}

#[cfg(test)]
mod tests;
