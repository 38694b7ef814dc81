//! Truncates the logs of child processes, so that they cannot fill the Raft log's disk.
//!
//! Each process writes in append mode, so its log can be truncated at any time. Output that a guest can cause is also
//! limited at its source; this is the fallback.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// A larger log is truncated.
const LOG_BYTES_MAX: u64 = 16 << 20;
/// The size of the tail that is saved first.
const KEPT_BYTES: u64 = 1 << 20;
const POLL_INTERVAL: Duration = Duration::from_secs(10);

/// Rotates large logs until the task is dropped.
pub async fn keep_short(data_dir: PathBuf) {
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let folder = data_dir.clone();
        // A slow disk must not block the threads that renew the lease.
        let _ = host_util::spawn_blocking(move || rotate_all(&folder)).await;
    }
}

fn rotate_all(data_dir: &Path) {
    let machines = std::fs::read_dir(data_dir.join("vms"));
    let machines = machines.into_iter().flatten().flatten();
    let logs = machines.map(|machine| machine.path().join("log"));
    for log in logs.chain([data_dir.join("broker.log")]) {
        if let Err(error) = rotate(&log, LOG_BYTES_MAX, KEPT_BYTES) {
            tracing::debug!(log = %log.display(), %error, "cannot rotate a log file");
        }
    }
}

/// Truncates an oversized log, after saving its tail to `<log>.old` if the disk has space.
fn rotate(log: &Path, longest: u64, kept: u64) -> io::Result<()> {
    let mut file = File::options().read(true).write(true).open(log)?;
    let length = file.metadata()?.len();
    if length <= longest {
        return Ok(());
    }
    file.seek(SeekFrom::Start(length.saturating_sub(kept)))?;
    let saved = File::create(log.with_extension("old"))
        .and_then(|mut old| io::copy(&mut (&file).take(kept), &mut old));
    file.set_len(0)?;
    saved?;
    tracing::warn!(log = %log.display(), length, "rotated a large log file; its last part is in the same path with .old");
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    #[test]
    fn writer_continues_after_rotation() {
        let folder = tempfile::tempdir().expect("a folder");
        let log = folder.path().join("log");
        let mut writer = File::options()
            .create(true)
            .append(true)
            .open(&log)
            .expect("a log");
        writer.write_all(&[b'a'; 90]).expect("written");
        rotate(&log, 100, 10).expect("looked at");
        assert_eq!(std::fs::read(&log).expect("there").len(), 90);
        writer.write_all(&[b'b'; 20]).expect("written");
        rotate(&log, 100, 10).expect("cut");
        writer.write_all(b"more").expect("written");
        assert_eq!(std::fs::read(&log).expect("there"), b"more");
        let old = std::fs::read(folder.path().join("log.old")).expect("kept");
        assert_eq!(old, [b'b'; 10]);
    }
}
