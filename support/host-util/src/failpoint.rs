//! Failpoints: places where a test can kill, hang or fail a process. They do nothing unless armed.
//!
//! Example: `BATON_FAILPOINTS="source.after_quiet=kill,run.before=hang"`. The actions are `kill` (SIGKILL), `hang`
//! (forever), `hold` (until disarmed) and `error`. `BATON_FAILPOINTS=@/path/file` rereads a file at every failpoint, so
//! that a test can change them while the process runs. A node's daemon and monitors inherit the same value.

use std::collections::HashMap;
use std::fs::File;
use std::io::{Read, Seek};
use std::sync::{Mutex, OnceLock};
use std::time::Duration;

use crate::lock::MutexExt;

/// The variable that arms failpoints.
pub const VARIABLE: &str = "BATON_FAILPOINTS";

/// The polling interval of a held failpoint.
const HOLD_POLL: Duration = Duration::from_millis(5);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Action {
    Kill,
    Hang,
    Hold,
    Error,
}

/// A failpoint armed with `error` was reached.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("failpoint {0}")]
pub struct Tripped(pub &'static str);

fn action(name: &str) -> Option<Action> {
    static VALUE: OnceLock<Option<String>> = OnceLock::new();
    let value = VALUE
        .get_or_init(|| std::env::var(VARIABLE).ok())
        .as_ref()?;
    match value.strip_prefix('@') {
        None => parse(value).get(name).copied(),
        Some(path) => parse(read(path).ok()?.trim()).get(name).copied(),
    }
}

/// Whether a failpoint is armed with `error`, for code that cannot wait.
pub fn is_failing(name: &str) -> bool {
    action(name) == Some(Action::Error)
}

/// Opens the failpoint file, before the process is confined. The file must exist, and must be rewritten in place
/// because it stays open.
pub fn prepare() {
    action("");
}

fn read(path: &str) -> std::io::Result<String> {
    static FILE: Mutex<Option<File>> = Mutex::new(None);
    let mut file = FILE.locked();
    let file = match &mut *file {
        Some(file) => file,
        none => none.insert(File::open(path)?),
    };
    file.rewind()?;
    let mut text = String::new();
    file.read_to_string(&mut text)?;
    Ok(text)
}

fn parse(text: &str) -> HashMap<String, Action> {
    let mut armed = HashMap::new();
    for entry in text.split([',', '\n']).filter(|entry| !entry.is_empty()) {
        let (name, action) = entry.split_once('=').unwrap_or((entry, ""));
        let action = match action {
            "kill" => Action::Kill,
            "hang" => Action::Hang,
            "hold" => Action::Hold,
            "error" => Action::Error,
            other => {
                tracing::error!(
                    name,
                    action = other,
                    "unknown failpoint action: use kill, hang, hold or error"
                );
                continue;
            }
        };
        armed.insert(name.to_owned(), action);
    }
    armed
}

/// Performs the action of the failpoint `name`, if it is armed.
pub async fn reach(name: &'static str) -> Result<(), Tripped> {
    match action(name) {
        None => Ok(()),
        Some(Action::Error) => Err(Tripped(name)),
        Some(Action::Hang) => {
            tracing::warn!(name, "failpoint hangs");
            std::future::pending().await
        }
        Some(Action::Hold) => {
            tracing::warn!(name, "failpoint holds");
            while action(name) == Some(Action::Hold) {
                tokio::time::sleep(HOLD_POLL).await;
            }
            tracing::warn!(name, "failpoint lets go");
            Ok(())
        }
        Some(Action::Kill) => {
            tracing::warn!(name, "failpoint kills this process");
            let _ =
                nix::sys::signal::kill(nix::unistd::Pid::this(), nix::sys::signal::Signal::SIGKILL);
            // The first process of a PID namespace ignores its own SIGKILL.
            std::process::abort()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_entries_are_ignored() {
        let armed = parse("a=kill,b=hang,,c=error,d=explode,e\nf=kill,g=hold");
        assert_eq!(armed.len(), 5);
        assert_eq!(armed["a"], Action::Kill);
        assert_eq!(armed["b"], Action::Hang);
        assert_eq!(armed["c"], Action::Error);
        assert_eq!(armed["f"], Action::Kill);
        assert_eq!(armed["g"], Action::Hold);
    }
}
