//! Detects whether an unmodified guest is alive, from its serial console's prompt and its disk writes.

use std::fmt;
use std::path::Path;
use std::time::{Duration, SystemTime};

use proto::admin::{VmConsoleInput, VmConsoleOutput};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use crate::client::{CliError, Connection};
use crate::commands::vm;

/// How long a guest may take to boot: its processor may be emulated.
const BOOT_MAX: Duration = Duration::from_secs(300);
/// A console that is silent for so long is taken to be unused.
const SILENCE_MAX: Duration = Duration::from_secs(60);
/// How long the console is listened to before Enter is pressed again.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// What is shown of a line, characters.
const LINE_MAX: usize = 100;

/// What was seen of a guest.
#[derive(Debug, Default)]
pub struct Liveness {
    /// Its console answers the Enter key with a prompt.
    pub prompts: bool,
    /// Its disk's file has changed at the storage server.
    pub writes: bool,
    /// What its console printed last.
    last_line: String,
}

impl Liveness {
    /// Watches a machine, whose disk lies in the folder `volume`, until there are enough of them or no more are to be expected.
    pub async fn watch(
        connection: &mut Connection,
        name: &str,
        volume: &Path,
        enough: impl Fn(&Liveness) -> bool,
    ) -> Result<Liveness, CliError> {
        let disks = vm::find(connection, name).await?.disks;
        let changed = || -> std::io::Result<Vec<SystemTime>> {
            let files = disks.iter().map(|disk| volume.join(&disk.path));
            files.map(|file| file.metadata()?.modified()).collect()
        };
        let changed_before = changed()?;
        let mut console = Console::open(connection, name).await?;
        let begun = Instant::now();
        let mut heard = begun;
        let mut signs = Liveness::default();
        while !enough(&signs) && begun.elapsed() < BOOT_MAX && heard.elapsed() < SILENCE_MAX {
            if let Some(line) = last_line(&console.press_enter().await?) {
                // Once, it may be an old prompt, or the half of another line.
                signs.prompts = line == signs.last_line && line.ends_with([':', '#', '$']);
                signs.last_line = line;
                heard = Instant::now();
            }
            signs.writes = changed()? != changed_before;
        }
        Ok(signs)
    }
}

impl fmt::Display for Liveness {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.prompts, self.last_line.as_str()) {
            (true, line) => write!(f, "its console answers Enter with `{line}`"),
            (false, "") => write!(f, "its serial console is silent"),
            (false, line) => write!(f, "its console has no prompt, and last printed `{line}`"),
        }?;
        match self.writes {
            true => write!(f, "; its writes reach the storage server"),
            false => write!(f, "; it wrote nothing meanwhile"),
        }
    }
}

struct Console {
    typed: mpsc::Sender<VmConsoleInput>,
    printed: Streaming<VmConsoleOutput>,
}

impl Console {
    async fn open(connection: &mut Connection, name: &str) -> Result<Console, CliError> {
        let (typed, queue) = mpsc::channel(1);
        let opening = VmConsoleInput {
            name: name.into(),
            ..Default::default()
        };
        typed.send(opening).await.map_err(CliError::local)?;
        let opened = connection.api.vm_console(ReceiverStream::new(queue));
        let printed = opened.await?.into_inner();
        Ok(Console { typed, printed })
    }

    /// Answers what is printed within a [`TURN`].
    async fn press_enter(&mut self) -> Result<String, CliError> {
        // A guest that has not read the last one needs no other.
        let _ = self.typed.try_send(VmConsoleInput {
            data: b"\r".into(),
            ..Default::default()
        });
        let end = Instant::now() + PROBE_INTERVAL;
        let mut bytes = Vec::new();
        while let Ok(output) = timeout_at(end, self.printed.message()).await {
            let ended = || CliError::Local("the VM has stopped".into());
            bytes.extend(output?.ok_or_else(ended)?.data);
        }
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }
}

/// The last line that says something, without what would steer a terminal.
fn last_line(text: &str) -> Option<String> {
    let mut lines = text.rsplit(['\r', '\n']).map(plain);
    lines.find(|line| !line.is_empty())
}

fn plain(line: &str) -> String {
    let mut parts = line.split('\x1b');
    let first = parts.next();
    // An escape sequence ends with its first letter.
    let others = parts.filter_map(|part| Some(part.split_once(char::is_alphabetic)?.1));
    let all = first.into_iter().chain(others).flat_map(str::chars);
    let shown: String = all.filter(|c| !c.is_control()).take(LINE_MAX).collect();
    shown.trim().to_owned()
}

#[cfg(test)]
mod tests {
    use super::last_line;

    #[test]
    fn a_guest_does_not_steer_the_terminal_that_shows_its_words() {
        for (printed, shown) in [
            ("Debian\r\n\r\nweb login: ", Some("web login:")),
            ("\x1b[1;32mguest\x1b[0m# \x1b[6n\x07", Some("guest#")),
            ("\r\n\x1b[2J\x1b[", None),
        ] {
            assert_eq!(last_line(printed).as_deref(), shown);
        }
    }
}
