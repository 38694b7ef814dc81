//! Finds and signals the processes whose command line names a path in a given directory.
//!
//! PIDs are reused, so every lookup and signal checks the command line first.
//!
//! A killed process can still write: a thread that waits for storage outlives the main thread, and its request completes
//! when the storage returns. A process is therefore gone only when its last thread has exited. That thread waits for
//! Linux AIO after it has lost the command line, so a *marker* file in the directory identifies the process too.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::sys::signal::Signal;
use nix::unistd::Pid;

use crate::base::shortage;

const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// The flag in `/proc/PID/stat` of a thread that has begun to exit.
const PF_EXITING: u64 = 4;
/// The limit on the periods of one [`wait_freed`], which ends an endless loop in the kernel.
const FREEING_PERIODS_MAX: u32 = 60;

/// Whether `pid` is certainly alive and its command line names a path inside `folder`.
pub fn belongs(pid: u32, folder: &Path) -> bool {
    command_line(pid).is_ok_and(|line| names(&line, folder))
}

/// Whether every thread of `pid` has certainly exited, or the PID was reused. An unreadable process counts as alive.
pub fn is_gone(pid: u32, folder: &Path) -> bool {
    let is_alive = command_line(pid).and_then(|line| {
        if line.is_empty() {
            // The last thread loses its command line before it closes its files, which can flush them.
            is_exiting(pid)
        } else {
            Ok(names(&line, folder))
        }
    });
    match is_alive {
        Ok(is_alive) => !is_alive,
        Err(error) => {
            // ESRCH means that the process exited during the read.
            error.kind() == std::io::ErrorKind::NotFound
                || error.raw_os_error() == Some(nix::libc::ESRCH)
        }
    }
}

/// Whether the main thread of `pid` has begun to exit, and some thread has not finished.
pub(crate) fn is_exiting(pid: u32) -> std::io::Result<bool> {
    let stat = std::fs::read(format!("/proc/{pid}/stat"))?;
    let exiting = shows_exiting(&String::from_utf8_lossy(&stat));
    exiting.ok_or_else(|| std::io::ErrorKind::InvalidData.into())
}

fn shows_exiting(stat: &str) -> Option<bool> {
    let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();
    let flags: u64 = fields.get(6)?.parse().ok()?;
    let threads: u64 = fields.get(17)?.parse().ok()?;
    Some(match fields[0] {
        "Z" | "X" => threads > 1,
        _ => flags & PF_EXITING != 0,
    })
}

/// Reads the command line, from another thread if the main thread has exited.
pub(crate) fn command_line(pid: u32) -> std::io::Result<Vec<u8>> {
    let line = std::fs::read(format!("/proc/{pid}/cmdline"))?;
    if !line.is_empty() || !is_exiting(pid)? {
        return Ok(line);
    }
    let threads = std::fs::read_dir(format!("/proc/{pid}/task"))?.flatten();
    let mut lines = threads.filter_map(|thread| std::fs::read(thread.path().join("cmdline")).ok());
    Ok(lines.find(|line| !line.is_empty()).unwrap_or_default())
}

fn names(command_line: &[u8], folder: &Path) -> bool {
    let folder = folder.as_os_str().as_bytes();
    command_line
        .split(|&byte| byte == 0)
        .any(|argument| argument.starts_with(folder) && argument.get(folder.len()) == Some(&b'/'))
}

/// Every process that belongs to `folder`.
pub fn of_folder(folder: &Path) -> Vec<u32> {
    let found = command_lines(folder).unwrap_or_default();
    found.into_iter().map(|(pid, _)| pid).collect()
}

/// Every process that belongs to `folder`, with its command line. Fails instead of omitting one during a shortage.
pub(super) fn command_lines(folder: &Path) -> std::io::Result<Vec<(u32, Vec<u8>)>> {
    let mut found = Vec::new();
    let entries = std::fs::read_dir("/proc")?.flatten();
    let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    for pid in pids.filter(|pid: &u32| *pid != std::process::id()) {
        match command_line(pid) {
            Ok(line) if names(&line, folder) => found.push((pid, line)),
            Err(error) if shortage::caused(&error) => return Err(error),
            _ => {}
        }
    }
    Ok(found)
}

/// The name of a process's marker. The start time tells it from a later process with the same PID.
fn marker(pid: u32) -> Option<String> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let started = stat.rsplit_once(')')?.1.split_whitespace().nth(19)?;
    Some(format!("process-{pid}-{started}"))
}

/// Lets [`of_subfolders`] find `pid` until its exit is complete.
pub(super) fn mark(pid: u32, folder: &Path) {
    let Some(name) = marker(pid) else { return };
    let mut options = std::fs::OpenOptions::new();
    options.write(true).create_new(true).mode(0o600);
    if let Err(error) = options.open(folder.join(name))
        && error.kind() != std::io::ErrorKind::AlreadyExists
    {
        tracing::warn!(pid, %error, "cannot record a process in its directory");
    }
}

/// Returns the process that `file` marks, if that is exiting.
fn exiting_process(file: &Path) -> Option<u32> {
    let name = file.file_name()?.to_str()?;
    let pid: u32 = name.split('-').nth(1)?.parse().ok()?;
    (marker(pid)? == name && is_exiting(pid).ok()?).then_some(pid)
}

/// Every process that belongs to a subdirectory of `parent`, with that directory. Reads `/proc` only once.
pub(super) fn of_subfolders(parent: &Path) -> Vec<(u32, PathBuf)> {
    let with_folder = |(pid, line): (u32, Vec<u8>)| {
        line.split(|byte| *byte == 0).find_map(|argument| {
            let below = Path::new(OsStr::from_bytes(argument)).strip_prefix(parent);
            let folder = parent.join(below.ok()?.iter().next()?);
            (names(argument, &folder) && folder.is_dir()).then_some((pid, folder))
        })
    };
    let lines = shortage::outlast(|| command_lines(parent)).unwrap_or_default();
    let mut found = Vec::from_iter(lines.into_iter().filter_map(with_folder));
    for folder in parent.read_dir().into_iter().flatten().flatten() {
        for file in folder.path().read_dir().into_iter().flatten().flatten() {
            found.extend(exiting_process(&file.path()).map(|pid| (pid, folder.path())));
        }
    }
    found.sort();
    found.dedup();
    found
}

/// Whether the file of the program that `pid` runs has been replaced or deleted.
pub(super) fn runs_deleted_program(pid: u32) -> bool {
    let program = std::fs::read_link(format!("/proc/{pid}/exe"));
    program.is_ok_and(|path| path.as_os_str().as_bytes().ends_with(b" (deleted)"))
}

/// The processes that the main thread of `pid` has started.
pub fn children(pid: u32) -> Vec<u32> {
    let listed =
        std::fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).unwrap_or_default();
    listed
        .split_whitespace()
        .filter_map(|child| child.parse().ok())
        .collect()
}

/// Removes the protection from the OOM killer that `pid` and its children inherited from this daemon. With it, the kernel would
/// kill every other service of the host before a VM.
pub fn reset_oom_score(pid: u32) {
    let path = format!("/proc/{pid}/oom_score_adj");
    let protected = std::fs::read_to_string(&path).is_ok_and(|score| score.starts_with('-'));
    if protected && let Err(error) = std::fs::write(&path, "0") {
        tracing::warn!(pid, %error, "cannot reset oom_score_adj");
    }
    children(pid).into_iter().for_each(reset_oom_score);
}

/// Kills `pid` if it belongs to `folder`.
pub fn kill(pid: u32, folder: &Path) {
    let Ok(number) = i32::try_from(pid) else {
        return;
    };
    if belongs(pid, folder)
        && let Err(error) = nix::sys::signal::kill(Pid::from_raw(number), Signal::SIGKILL)
    {
        tracing::warn!(pid, %error, "cannot kill a process");
    }
}

/// Waits until `pid` is gone; `false` if it still exists after `within`.
pub async fn wait_gone(pid: u32, folder: &Path, within: Duration) -> bool {
    let deadline = tokio::time::Instant::now() + within;
    while !is_gone(pid, folder) {
        if tokio::time::Instant::now() >= deadline {
            return false;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    true
}

/// Like [`wait_gone`], but waits another `period` whenever the kernel is still working on the exit of `pid` or of a child.
/// Freeing a guest's memory takes time in proportion to its size.
pub(super) async fn wait_freed(pid: u32, folder: &Path, period: Duration) -> bool {
    for _ in 0..FREEING_PERIODS_MAX {
        if wait_gone(pid, folder, period).await {
            return true;
        }
        if !is_freeing(Path::new("/proc"), pid) {
            break;
        }
    }
    is_gone(pid, folder)
}

/// Whether a thread of `pid` or of a descendant has begun to exit and is runnable. One that waits for storage is not.
fn is_freeing(procfs: &Path, pid: u32) -> bool {
    let Ok(threads) = std::fs::read_dir(procfs.join(format!("{pid}/task"))) else {
        return false;
    };
    threads.flatten().any(|thread| {
        let read = |name: &str| std::fs::read_to_string(thread.path().join(name));
        let [stat, children] = ["stat", "children"].map(|name| read(name).unwrap_or_default());
        let is_runnable = stat
            .rsplit_once(") ")
            .is_some_and(|it| it.1.starts_with('R'));
        let mut children = children.split_whitespace().flat_map(str::parse::<u32>);
        (is_runnable && shows_exiting(&stat) == Some(true))
            || children.any(|child| is_freeing(procfs, child))
    })
}

#[cfg(test)]
mod tests {
    use host_util::testing::{PATIENCE, wait_until};

    use super::*;

    #[tokio::test]
    async fn kill_checks_the_command_line() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("log");
        std::fs::write(&file, "").unwrap();
        let mut child = tokio::process::Command::new("tail")
            .arg("-f")
            .arg(&file)
            .stdout(std::process::Stdio::null())
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        let pid = child.id().unwrap();
        let has_started = async || Ok(belongs(pid, folder.path()).then_some(()));
        wait_until("tail starts", has_started).await.unwrap();
        let other = folder.path().join("log2");
        kill(pid, &other);
        assert!(belongs(pid, folder.path()));
        assert_eq!(of_folder(folder.path()), [pid]);
        assert!(of_subfolders(folder.path()).is_empty());
        let siblings = of_subfolders(folder.path().parent().unwrap());
        assert!(siblings.contains(&(pid, folder.path().to_owned())));
        kill(pid, folder.path());
        assert!(wait_gone(pid, folder.path(), PATIENCE).await);
        child.wait().await.unwrap();
    }

    #[test]
    fn only_a_runnable_exiting_thread_frees_memory() {
        let procfs = tempfile::tempdir().unwrap();
        let write = |thread: &str, state: &str, flags: u64, children: &str| {
            let thread = procfs.path().join(thread);
            let stat = format!("7 (a) b) {state} 1 7 7 0 -1 {flags} 0 0 0 0 0 0 0 0 20 0 2 0");
            std::fs::create_dir_all(&thread).unwrap();
            std::fs::write(thread.join("stat"), stat).unwrap();
            std::fs::write(thread.join("children"), children).unwrap();
        };
        write("7/task/7", "S", 0, "8 ");
        write("8/task/8", "Z", 4, "");
        for (state, flags, expected) in [("R", 4, true), ("R", 0, false), ("D", 4, false)] {
            write("8/task/9", state, flags, "");
            let found = [7, 8].map(|pid| is_freeing(procfs.path(), pid));
            assert_eq!(found, [expected; 2], "{state} {flags}");
        }
    }

    #[test]
    fn exit_lasts_until_the_last_thread_ends() {
        for (state, flags, threads, expected) in [
            ("S", 0, 3, false),
            ("D", 4, 1, true),
            ("Z", 4, 2, true),
            ("Z", 4, 1, false),
        ] {
            let stat =
                format!("7 (a) b) {state} 1 7 7 0 -1 {flags} 0 0 0 0 0 0 0 0 20 0 {threads} 0");
            assert_eq!(shows_exiting(&stat), Some(expected), "{stat}");
        }
    }

    #[tokio::test]
    async fn process_outlives_its_main_thread() {
        let folder = tempfile::tempdir().unwrap();
        let script = "import ctypes, signal, threading; \
            threading.Thread(target=signal.pause).start(); ctypes.CDLL(None).pthread_exit(None)";
        let spawned = tokio::process::Command::new("python3")
            .args(["-c", script])
            .arg(folder.path().join("log"))
            .kill_on_drop(true)
            .spawn();
        let Ok(mut child) = spawned else {
            host_util::skip!(
                "process_outlives_its_main_thread",
                "python3 is not installed"
            );
            return;
        };
        let pid = child.id().unwrap();
        let stat = format!("/proc/{pid}/stat");
        while !std::fs::read_to_string(&stat).unwrap().contains(") Z ") {
            tokio::task::yield_now().await;
        }
        assert!(!is_gone(pid, folder.path()));
        assert_eq!(of_folder(folder.path()), [pid]);
        // The command line does not name this directory, as if the process had lost it.
        let marked = folder.path().join("marked");
        std::fs::create_dir(&marked).unwrap();
        std::fs::write(marked.join(format!("process-{pid}-1")), "").unwrap();
        assert!(of_subfolders(folder.path()).is_empty());
        mark(pid, &marked);
        assert_eq!(of_subfolders(folder.path()), [(pid, marked)]);
        kill(pid, folder.path());
        assert!(wait_gone(pid, folder.path(), PATIENCE).await);
        assert!(of_subfolders(folder.path()).is_empty());
        child.wait().await.unwrap();
    }
}
