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

/// Allows for an emulated CPU.
const BOOT_MAX: Duration = Duration::from_secs(300);
/// A console that is silent for this long counts as unused.
const SILENCE_MAX: Duration = Duration::from_secs(60);
/// The interval between presses of Enter.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// The characters of a line that are shown.
const LINE_MAX: usize = 100;

/// The observed signs of life.
#[derive(Debug, Default)]
pub struct Liveness {
    /// The console answers Enter with a prompt.
    pub prompts: bool,
    /// The disk file has changed on the storage server.
    pub writes: bool,
    last_line: String,
}

impl Liveness {
    /// Watches a VM until `enough` holds or a timeout expires. Its disks are in the directory `volume`.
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
                // Require a repetition: a single occurrence may be an old prompt or a partial line.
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
        if self.writes {
            write!(f, "; its writes reach the storage server")
        } else {
            write!(f, "; it wrote nothing meanwhile")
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

    /// Presses Enter, and returns the output of the next [`PROBE_INTERVAL`].
    async fn press_enter(&mut self) -> Result<String, CliError> {
        // Drop the key if the previous one is still queued.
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

/// Returns the last non-empty line, without terminal control sequences.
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
    fn control_sequences_are_removed() {
        for (printed, shown) in [
            ("Debian\r\n\r\nweb login: ", Some("web login:")),
            ("\x1b[1;32mguest\x1b[0m# \x1b[6n\x07", Some("guest#")),
            ("\r\n\x1b[2J\x1b[", None),
        ] {
            assert_eq!(last_line(printed).as_deref(), shown);
        }
    }
}
