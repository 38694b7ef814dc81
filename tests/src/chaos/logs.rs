//! Searches the cluster's logs for panics and failed guest checks. A reboot resets a guest's error count, but its
//! monitor's log remains.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};

const FORBIDDEN: [&str; 4] = [
    "panicked at",
    // A monitor logs the first failed check of each boot.
    "a check of the guest failed",
    "the guest's report record does not match its checksum",
    "cannot write the witness file",
];

/// The depth of the deepest log in the cluster's directory: `n1/vms/vm-1-t5/log`.
const DEPTH_MAX: usize = 4;

/// The read offset in each log.
#[derive(Debug, Default)]
pub struct Logs {
    read: BTreeMap<PathBuf, u64>,
}

impl Logs {
    /// Checks the new lines of every log below `folder`.
    pub fn check(&mut self, folder: &Path) -> anyhow::Result<()> {
        let mut logs = Vec::new();
        find(folder, DEPTH_MAX, &mut logs)?;
        for path in logs {
            let known = self.read.entry(path.clone()).or_default();
            check_new_lines(&path, known).with_context(|| path.display().to_string())?;
        }
        Ok(())
    }
}

fn find(folder: &Path, depth: usize, logs: &mut Vec<PathBuf>) -> anyhow::Result<()> {
    let entries = match std::fs::read_dir(folder) {
        Ok(entries) => entries,
        // An exited monitor's directory was removed.
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(error).with_context(|| folder.display().to_string()),
    };
    for entry in entries.flatten() {
        let path = entry.path();
        let Ok(kind) = entry.file_type() else {
            continue;
        };
        if kind.is_dir() && depth > 1 {
            find(&path, depth - 1, logs)?;
        }
        let name = path.file_name().unwrap_or_default();
        if kind.is_file() && (name == "log" || path.extension().is_some_and(|end| end == "log")) {
            logs.push(path);
        }
    }
    Ok(())
}

/// Checks the complete lines after the offset `known`, and advances it.
fn check_new_lines(path: &Path, known: &mut u64) -> anyhow::Result<()> {
    let file = match File::open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(error.into()),
    };
    let length = file.metadata()?.len();
    let mut bytes = vec![0; length.saturating_sub(*known) as usize];
    file.read_exact_at(&mut bytes, *known)?;
    let whole = bytes.iter().rposition(|byte| *byte == b'\n');
    let whole = &bytes[..whole.map_or(0, |at| at + 1)];
    *known += whole.len() as u64;
    let text = String::from_utf8_lossy(whole);
    let output = |line: &&str| FORBIDDEN.iter().any(|forbidden| line.contains(forbidden));
    match text.lines().find(output) {
        Some(line) => bail!("a process says: {line}"),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;

    #[test]
    fn errors_are_found_after_a_reboot() {
        for output in FORBIDDEN {
            let folder = tempfile::tempdir().unwrap();
            let monitor = folder.path().join("n1/vms/vm-1-t5");
            std::fs::create_dir_all(&monitor).unwrap();
            let mut log = File::create(monitor.join("log")).unwrap();
            writeln!(log, "INFO ready").unwrap();
            let mut logs = Logs::default();
            logs.check(folder.path()).unwrap();
            // A partial line is checked once it is complete.
            write!(log, "ERROR {output}").unwrap();
            logs.check(folder.path()).unwrap();
            writeln!(log, ": page 7\nINFO booted again").unwrap();
            let found = logs.check(folder.path()).unwrap_err();
            assert!(format!("{found:#}").contains(output), "{found:#}");
        }
    }

    #[test]
    fn all_logs_but_no_disks_are_searched() {
        let folder = tempfile::tempdir().unwrap();
        for name in ["n1/broker.log", "n2/clusterd.log", "nfs/nfs.log"] {
            let path = folder.path().join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(&path, "thread 'main' panicked at src/main.rs:1:1:\n").unwrap();
            assert!(Logs::default().check(folder.path()).is_err(), "{name}");
            std::fs::remove_file(&path).unwrap();
        }
        std::fs::write(folder.path().join("nfs/vm-a.raw"), "panicked at\n").unwrap();
        Logs::default().check(folder.path()).unwrap();
    }
}
