//! `clusterctl vm console`: connects this terminal to a VM's serial console, and follows the VM between nodes.

use std::io::{IsTerminal, Read, Write};
use std::process::ExitCode;
use std::time::Duration;

use proto::admin::{VmConsoleInput, VmConsoleOutput, VmListRequest, VmView};
use proto::typeahead::{Attachment, Typeahead, fresh};
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use crate::Context;
use crate::client::{CliError, Connection};

/// The number of input chunks that may be queued.
const CONSOLE_QUEUE: usize = 256;
/// Ctrl-] leaves the console, as in telnet and virsh.
const CONSOLE_ESCAPE: u8 = 0x1d;
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The longest wait for a VM to finish migrating or failing over.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(60);

/// The time that the guest gets to read the remaining input after end of file.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);

enum InputEvent {
    Bytes(Vec<u8>),
    /// The user pressed the escape key.
    Detach,
    /// Standard input ended.
    Eof,
}

/// Input from a user or a script.
struct Input {
    keys: mpsc::Receiver<InputEvent>,
    ahead: Typeahead,
    /// Set at end of file: the deadline for the guest to read the rest.
    drain_deadline: Option<Instant>,
}

impl Input {
    /// Buffers the next input. Returns whether the session should end.
    async fn next(&mut self) -> bool {
        match self.drain_deadline {
            // Apply back pressure to a script. A terminal is always read, so that the escape key works.
            None if self.ahead.is_full() && !std::io::stdin().is_terminal() => {
                return std::future::pending().await;
            }
            None => {}
            Some(_) if self.ahead.is_empty() => return true,
            Some(drain_deadline) => {
                tokio::time::sleep_until(drain_deadline).await;
                return true;
            }
        }
        match self.keys.recv().await {
            Some(InputEvent::Bytes(data)) => {
                let lost = self.ahead.push(&data);
                if lost > 0 {
                    eprint!(
                        "\r\n[the guest is not reading its console; dropped {lost} bytes of input]\r\n"
                    );
                }
                false
            }
            Some(InputEvent::Detach) => true,
            Some(InputEvent::Eof) | None => {
                self.drain_deadline = Some(Instant::now() + DRAIN_TIMEOUT);
                false
            }
        }
    }
}

/// An open console.
struct Session {
    to: mpsc::Sender<VmConsoleInput>,
    from: Streaming<VmConsoleOutput>,
    /// The offset up to which this monitor's output was shown. A new call replays the monitor's buffer.
    shown: u64,
}

enum SessionEnd {
    Detached,
    /// The connection to the node or to the VM's monitor ended.
    Disconnected,
}

pub(super) async fn run(c: &Context, name: String) -> Result<ExitCode, CliError> {
    let mut connection = c.connect().await?;
    // If both fail, the console's error is the more useful one.
    let before = fetch_vm(&mut connection, &name).await;
    let mut session = Session::open(&mut connection, &name).await?;
    let mut seen = Attachment {
        before: before?,
        after: fetch_vm(&mut connection, &name).await?,
    };
    eprintln!("console of {name}; press Ctrl-] to disconnect");
    let raw = RawTerminal::enter();
    let mut input = Input {
        keys: keyboard(),
        ahead: Typeahead::default(),
        drain_deadline: None,
    };
    let result = loop {
        match session.relay(&mut input).await {
            Err(error) => break Err(error),
            Ok(SessionEnd::Detached) => break Ok(()),
            Ok(SessionEnd::Disconnected) => {}
        }
        match follow(c, &name, &mut input).await {
            Ok(Reconnection::Connected(found)) => {
                let (new, now) = *found;
                let same = now.shares_monitor_with(&seen);
                let shown = if same { session.shown } else { 0 };
                session = Session { shown, ..new };
                if now.after.node != seen.after.node {
                    eprint!("\r\n[{name} runs on {} now]\r\n", now.after.node);
                }
                let lost = input.ahead.reconnect(now.shares_boot_with(&seen));
                if lost > 0 {
                    eprint!(
                        "\r\n[{name} was restarted; {lost} bytes of earlier input did not reach it]\r\n"
                    );
                }
                seen = now;
            }
            Ok(Reconnection::Detached) => break Ok(()),
            Ok(Reconnection::Stopped) => {
                eprint!("\r\n[{name} is stopped]\r\n");
                break Ok(());
            }
            Err(error) => break Err(error),
        }
    };
    drop(raw);
    result.map(|()| ExitCode::SUCCESS)
}

/// A blocking read of the terminal cannot be cancelled, so it has a thread of its own that ends with the process.
fn keyboard() -> mpsc::Receiver<InputEvent> {
    let (sender, typed) = mpsc::channel(CONSOLE_QUEUE);
    std::thread::spawn(move || {
        let mut buffer = [0u8; 256];
        while let Ok(count @ 1..) = std::io::stdin().read(&mut buffer) {
            let bytes = &buffer[..count];
            let end = bytes.iter().position(|&byte| byte == CONSOLE_ESCAPE);
            let data = bytes[..end.unwrap_or(count)].to_vec();
            if sender.blocking_send(InputEvent::Bytes(data)).is_err() {
                return;
            }
            if end.is_some() {
                let _ = sender.blocking_send(InputEvent::Detach);
                return;
            }
        }
        let _ = sender.blocking_send(InputEvent::Eof);
    });
    typed
}

impl Session {
    async fn open(connection: &mut Connection, name: &str) -> Result<Session, CliError> {
        let (to, queue) = mpsc::channel(CONSOLE_QUEUE);
        let opening = VmConsoleInput {
            name: name.to_owned(),
            data: Vec::new(),
        };
        to.send(opening).await.map_err(CliError::local)?;
        let from = connection
            .api
            .vm_console(ReceiverStream::new(queue))
            .await?;
        Ok(Session {
            to,
            from: from.into_inner(),
            shown: 0,
        })
    }

    /// Relays input and output until either side ends.
    async fn relay(&mut self, input: &mut Input) -> Result<SessionEnd, CliError> {
        let mut next = None;
        loop {
            next = next.or_else(|| input.ahead.take_next());
            tokio::select! {
                message = self.from.message() => match message {
                    Ok(Some(output)) => {
                        input.ahead.acknowledge(&output);
                        let mut out = std::io::stdout().lock();
                        out.write_all(fresh(&mut self.shown, &output))?;
                        out.flush()?;
                    }
                    Ok(None) | Err(_) => return Ok(SessionEnd::Disconnected),
                },
                // A call that takes no more input may still have output and acknowledgements to deliver.
                Ok(room) = self.to.reserve(), if next.is_some() => room.send(VmConsoleInput {
                    name: String::new(),
                    data: next.take().unwrap_or_default(),
                }),
                over = input.next() => if over {
                    return Ok(SessionEnd::Detached);
                },
            }
        }
    }
}

async fn fetch_vm(connection: &mut Connection, name: &str) -> Result<VmView, CliError> {
    let request = VmListRequest {
        name: name.into(),
        ..Default::default()
    };
    let vms = connection.api.vm_list(request).await?.into_inner().vms;
    vms.into_iter()
        .next()
        .ok_or_else(|| CliError::Local(format!("VM {name} no longer exists")))
}

/// The result of looking for a VM after its console closed.
enum Reconnection {
    Connected(Box<(Session, Attachment)>),
    Stopped,
    Detached,
}

/// Reconnects to the VM, unless the user detaches first.
async fn follow(c: &Context, name: &str, input: &mut Input) -> Result<Reconnection, CliError> {
    let found = find(c, name);
    tokio::pin!(found);
    loop {
        tokio::select! {
            found = &mut found => return found,
            over = input.next() => if over {
                return Ok(Reconnection::Detached);
            },
        }
    }
}

async fn find(c: &Context, name: &str) -> Result<Reconnection, CliError> {
    let deadline = Instant::now() + RECONNECT_TIMEOUT;
    loop {
        let found = async {
            // The previous node may be down.
            let mut connection = c.connect().await?;
            let before = fetch_vm(&mut connection, name).await?;
            if before.desired == "stopped" {
                return Ok(Reconnection::Stopped);
            }
            let session = Session::open(&mut connection, name).await?;
            let after = fetch_vm(&mut connection, name).await?;
            let attachment = Attachment { before, after };
            Ok(Reconnection::Connected(Box::new((session, attachment))))
        };
        match found.await {
            Err(error) if Instant::now() > deadline => return Err(error),
            Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
            found => return found,
        }
    }
}

/// The terminal without line editing and echo, until it is dropped.
struct RawTerminal {
    before: Option<nix::sys::termios::Termios>,
}

impl RawTerminal {
    fn enter() -> RawTerminal {
        use nix::sys::termios;
        let stdin = std::io::stdin();
        let before = termios::tcgetattr(&stdin).ok();
        if let Some(mut raw) = before.clone() {
            termios::cfmakeraw(&mut raw);
            let _ = termios::tcsetattr(&stdin, termios::SetArg::TCSANOW, &raw);
        }
        RawTerminal { before }
    }
}

impl Drop for RawTerminal {
    fn drop(&mut self) {
        if let Some(before) = &self.before {
            let _ = nix::sys::termios::tcsetattr(
                std::io::stdin(),
                nix::sys::termios::SetArg::TCSANOW,
                before,
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use prost::Message;
    use proto::admin::admin_client::AdminClient;
    use tonic::codegen::http;

    use super::*;

    #[tokio::test]
    async fn acknowledgements_arrive_after_the_input_has_closed() {
        let mut frames = Vec::new();
        for taken in 1..=64 {
            let output = VmConsoleOutput {
                taken: Some(taken),
                ..Default::default()
            };
            frames.extend([0, 0, 0, 0, output.encoded_len() as u8]);
            frames.extend(output.encode_to_vec());
        }
        let body = String::from_utf8(frames).expect("small numbers");
        let node = tower::service_fn(move |_: http::Request<tonic::body::Body>| {
            std::future::ready(std::io::Result::Ok(http::Response::new(body.clone())))
        });
        let (to, queue) = mpsc::channel::<VmConsoleInput>(1);
        let call = AdminClient::new(node)
            .vm_console(ReceiverStream::new(queue))
            .await;
        let from = call.expect("a response").into_inner();
        assert!(to.is_closed());
        let (_keyboard, keys) = mpsc::channel(1);
        let mut input = Input {
            keys,
            ahead: Typeahead::default(),
            drain_deadline: None,
        };
        input.ahead.push(&[b'x'; 64]);
        let mut session = Session { to, from, shown: 0 };
        session.relay(&mut input).await.expect("no output");
        assert!(input.ahead.is_empty(), "the input would be sent again");
    }
}
