//! Runs commands in a guestfish process, one at a time.
//!
//! guestfish has no framing, so each command is followed by `echo MARKER`. The marker is random, and no file in a guest
//! can therefore contain it. A command has failed if it wrote to the standard error before the marker.

use std::fmt::Write as _;
use std::io::{self, Read};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::Stdio;
use std::time::Duration;

use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};

use super::Error;

/// guestfish reads the rest of a longer line as another command.
const LINE_BYTES_MAX: usize = 8_190;
/// The names of a directory with a million entries.
const REPLY_BYTES_MAX: usize = 64 << 20;
const REASON_CHARACTERS_MAX: usize = 300;

/// The output of a command, or the reason why it failed.
pub(super) type Reply = Result<Vec<u8>, String>;

pub(super) struct Guestfish {
    child: Child,
    input: ChildStdin,
    output: ChildStdout,
    /// Read without waiting, once the marker has arrived.
    errors: UnixStream,
    marker: String,
    /// Set until a command's marker has arrived. After an interrupted command, replies can no longer be matched.
    is_interrupted: bool,
}

fn failed(error: io::Error) -> Error {
    Error::Appliance(error.to_string())
}

impl Guestfish {
    pub(super) fn spawn(mut command: Command) -> Result<Guestfish, Error> {
        let (errors, theirs) = UnixStream::pair().map_err(failed)?;
        errors.set_nonblocking(true).map_err(failed)?;
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        command.stderr(OwnedFd::from(theirs)).process_group(0);
        let mut child = command.spawn().map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => Error::NotInstalled,
            _ => failed(error),
        })?;
        if let Some(pid) = child.id() {
            crate::resources::host::process::reset_oom_score(pid);
        }
        let pipes = child.stdin.take().zip(child.stdout.take());
        let (input, output) = pipes.ok_or_else(|| failed(io::ErrorKind::BrokenPipe.into()))?;
        Ok(Guestfish {
            child,
            input,
            output,
            errors,
            marker: format!("{:032x}\n", rand::random::<u128>()),
            is_interrupted: false,
        })
    }

    /// Runs a command. After an error, as opposed to a failed command, the process is unusable.
    pub(super) async fn run(
        &mut self,
        name: &'static str,
        arguments: &[&[u8]],
        limit: Duration,
    ) -> Result<Reply, Error> {
        let line = command_line(name, arguments);
        if line.len() > LINE_BYTES_MAX {
            return Err(Error::LongPath);
        }
        if std::mem::replace(&mut self.is_interrupted, true) {
            return Err(Error::NoSession);
        }
        let output = tokio::time::timeout(limit, self.exchange(&line)).await;
        let silent = |_| Error::Appliance(format!("no response within {} s", limit.as_secs()));
        let (output, reason) = (output.map_err(silent)?, self.reason());
        match output {
            Ok(output) => {
                self.is_interrupted = false;
                Ok(reason.map_or(Ok(output), Err))
            }
            Err(error) => Err(reason.map_or_else(|| failed(error), Error::Appliance)),
        }
    }

    async fn exchange(&mut self, line: &str) -> io::Result<Vec<u8>> {
        let script = format!("{line}\necho {}", self.marker);
        self.input.write_all(script.as_bytes()).await?;
        let mut output = Vec::new();
        while !output.ends_with(self.marker.as_bytes()) {
            if output.len() > REPLY_BYTES_MAX {
                return Err(io::Error::other("its reply is too large"));
            }
            output.reserve(64 << 10);
            if self.output.read_buf(&mut output).await? == 0 {
                return Err(io::Error::other("guestfish has exited"));
            }
        }
        output.truncate(output.len() - self.marker.len());
        Ok(output)
    }

    /// Takes the error message, if there is one.
    fn reason(&mut self) -> Option<String> {
        let mut text = Vec::new();
        // This ends with `WouldBlock`, and keeps what it has read.
        let _ = self.errors.read_to_end(&mut text);
        reason(&String::from_utf8_lossy(&text))
    }
}

impl Drop for Guestfish {
    fn drop(&mut self) {
        // The child has not been reaped, so its ID still names the group, which includes QEMU.
        if let Some(pid) = self.child.id().and_then(|pid| i32::try_from(pid).ok()) {
            let _ = killpg(Pid::from_raw(pid), Signal::SIGKILL);
        }
    }
}

/// Quotes every argument, because guestfish passes text after `!` and `|` to the host's shell. The leading hyphen keeps
/// guestfish running after an error.
fn command_line(name: &str, arguments: &[&[u8]]) -> String {
    let mut line = format!("-{name}");
    for argument in arguments {
        line.push_str(" \"");
        for &byte in *argument {
            if byte.is_ascii_alphanumeric() || b"/:._-".contains(&byte) {
                line.push(byte.into());
            } else {
                let _ = write!(line, "\\x{byte:02x}");
            }
        }
        line.push('"');
    }
    line
}

/// Shortens error output to its first and last words on one line. The end has the cause, after a path of any length.
fn reason(output: &str) -> Option<String> {
    let is_error = |line: &&str| !line.is_empty() && !line.contains("libguestfs: warning:");
    let text = output
        .lines()
        .filter(is_error)
        .collect::<Vec<_>>()
        .join(" ");
    let message = text
        .split_once("libguestfs: error: ")
        .map_or(&*text, |it| it.1);
    // libguestfs appends general advice on debugging.
    let message = message.split(" To see full error").next()?;
    let message = message.split(" This usually means").next()?;
    let characters: Vec<char> = message.trim().chars().collect();
    let half = REASON_CHARACTERS_MAX / 2;
    let message: String = match characters.len() {
        0 => return None,
        1..=REASON_CHARACTERS_MAX => characters.iter().collect(),
        length => (characters[..half].iter().chain(&['…']))
            .chain(&characters[length - half..])
            .collect(),
    };
    Some(user_text::escape::line(&message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_cannot_become_commands() {
        let line = command_line("statns", &[b"/a\" | sh\n!id\\\xff"]);
        let quoted = r#"-statns "/a\x22\x20\x7c\x20sh\x0a\x21id\x5c\xff""#;
        assert_eq!(line, quoted);
        let longest = vec![0xff; super::super::path::BYTES_MAX];
        let number = u64::MAX.to_string();
        let arguments = [&longest[..], number.as_bytes(), number.as_bytes()];
        assert!(command_line("pread", &arguments).len() <= LINE_BYTES_MAX);
    }

    #[test]
    fn reasons_are_one_line_and_keep_the_cause() {
        assert_eq!(reason("libguestfs: warning: slow\n"), None);
        let path = "x\n".repeat(1_000);
        let output = format!("*stdin*:7: libguestfs: error: statns: /{path}: Not a directory\n");
        let reason = reason(&output).unwrap();
        assert!(reason.starts_with("statns: /x") && reason.ends_with(": Not a directory"));
        assert!(!reason.contains('\n') && reason.chars().count() <= REASON_CHARACTERS_MAX + 1);
    }
}
