//! Starts, finds and kills the processes of a local cluster.

use std::fs::{self, File, OpenOptions};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use nix::sys::wait::{WaitPidFlag, waitpid};
use nix::unistd::Pid;
use rustix::process::{PidfdFlags, Signal, pidfd_open, pidfd_send_signal};

use crate::client::CliError;

/// The longest wait for killed processes to exit.
pub(super) const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// Finds one of Baton's programs in `BATON_PROGRAMS` or beside this program, and then in `PATH`.
pub fn program(name: &str) -> Result<PathBuf, CliError> {
    let beside = std::env::var_os("BATON_PROGRAMS")
        .map(PathBuf::from)
        .or_else(|| {
            std::env::current_exe()
                .ok()
                .and_then(|exe| exe.parent().map(Path::to_path_buf))
        })
        .map(|folder| folder.join(name));
    if let Some(path) = beside.filter(|path| path.is_file()) {
        return Ok(path);
    }
    std::env::var_os("PATH")
        .and_then(|paths| std::env::split_paths(&paths).map(|folder| folder.join(name)).find(|path| path.is_file()))
        .ok_or_else(|| {
            CliError::Local(format!(
                "{name} is neither beside clusterctl nor in PATH; in the source tree: cargo build --workspace"
            ))
        })
}

/// Starts a program that outlives this one, its output in `log`.
pub(super) fn spawn(command: &mut Command, log: &Path) -> Result<i32, CliError> {
    if let Some(folder) = log.parent() {
        fs::create_dir_all(folder)?;
    }
    let log: File = OpenOptions::new().create(true).append(true).open(log)?;
    let child: Child = command
        .stdin(Stdio::null())
        .stdout(log.try_clone()?)
        .stderr(log)
        // A separate process group keeps Ctrl-C from reaching the child before the demo cleans up.
        .process_group(0)
        .spawn()
        .map_err(|error| {
            CliError::Local(format!(
                "cannot start {}: {error}",
                command.get_program().display()
            ))
        })?;
    i32::try_from(child.id()).map_err(CliError::local)
}

/// Kills a process that this or an earlier command started, and collects its status if it is a child.
pub(super) fn kill_started(pid: i32, folder: &Path) {
    if pid != 0 {
        kill_all(&[pid], folder);
        let _ = waitpid(Pid::from_raw(pid), Some(WaitPidFlag::WNOHANG));
    }
}

/// Kills those of the processes that belong to `folder`, and waits until they have released their ports and locks.
pub(super) fn kill_all(pids: &[i32], folder: &Path) {
    let killed = Vec::from_iter(pids.iter().filter(|&&pid| kill(pid, folder)));
    let deadline = Instant::now() + STOP_TIMEOUT;
    while !killed.iter().all(|&&pid| has_exited(pid)) && Instant::now() < deadline {
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// A process loses its command line before it closes its files, and is a zombie before its last thread has exited.
fn has_exited(pid: i32) -> bool {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok();
    status.is_none_or(|it| it.contains("\nState:\tZ") && it.contains("\nThreads:\t1\n"))
}

/// Baton's programs: nothing else is ever killed.
const PROGRAMS: [&str; 3] = ["clusterd", "vmm", "storage-broker"];

/// Kills a process if it is one of Baton's and belongs to `folder`, and returns whether it was. A pidfd is opened
/// before the check, so the signal cannot reach a process that reuses the PID.
fn kill(pid: i32, folder: &Path) -> bool {
    let Some(held) = rustix::process::Pid::from_raw(pid)
        .and_then(|pid| pidfd_open(pid, PidfdFlags::empty()).ok())
    else {
        return false;
    };
    let deadline = Instant::now() + EXEC_TIMEOUT;
    while is_starting_program_of(pid, folder) && Instant::now() < deadline {
        std::thread::sleep(Duration::from_millis(1));
    }
    let ours = is_program_of(pid, folder);
    if ours {
        // The process may have exited already.
        let _ = pidfd_send_signal(&held, Signal::KILL);
    }
    ours
}

/// The time that a wrapper, such as one that enters a network namespace, gets to execute the program.
const EXEC_TIMEOUT: Duration = Duration::from_secs(2);

fn is_program(argument: &[u8]) -> bool {
    let name = argument.rsplit(|&byte| byte == b'/').next();
    PROGRAMS.iter().any(|known| name == Some(known.as_bytes()))
}

/// Whether that process is one of Baton's, and belongs to `folder`.
fn is_program_of(pid: i32, folder: &Path) -> bool {
    let line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    let program = line.split(|&byte| byte == 0).next();
    program.is_some_and(is_program) && names(&line, folder)
}

/// Whether the process is a wrapper that is about to execute one of Baton's programs for `folder`.
fn is_starting_program_of(pid: i32, folder: &Path) -> bool {
    let line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    if line.is_empty() {
        // The command line is empty during `exec`, and permanently in a zombie.
        let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
        let state = stat
            .rsplit(") ")
            .next()
            .and_then(|rest| rest.chars().next());
        return state.is_some_and(|state| !matches!(state, 'Z' | 'X'));
    }
    let mut arguments = line.split(|&byte| byte == 0);
    let program = arguments.next();
    !program.is_some_and(is_program) && arguments.any(is_program) && names(&line, folder)
}

/// Baton's own processes that belong to `folder`.
pub(super) fn programs_of(folder: &Path) -> Vec<i32> {
    let mut processes = processes_of(folder);
    processes.retain(|&pid| is_program_of(pid, folder));
    processes
}

/// Whether a command line names something inside `folder`.
fn names(line: &[u8], folder: &Path) -> bool {
    let needle = folder.as_os_str().as_encoded_bytes();
    line.split(|&byte| byte == 0).any(|argument| {
        argument == needle
            || (argument.starts_with(needle) && argument.get(needle.len()) == Some(&b'/'))
    })
}

/// Every process whose command line names something inside `folder`.
pub fn processes_of(folder: &Path) -> Vec<i32> {
    let own = i32::try_from(std::process::id()).unwrap_or(0);
    let Ok(entries) = fs::read_dir("/proc") else {
        return Vec::new();
    };
    entries
        .flatten()
        .filter_map(|entry| entry.file_name().to_str()?.parse::<i32>().ok())
        .filter(|&pid| pid != own)
        .filter(|pid| {
            fs::read(format!("/proc/{pid}/cmdline")).is_ok_and(|line| names(&line, folder))
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn program_behind_a_wrapper_is_killed() {
        let folder = tempfile::tempdir().expect("a folder");
        let program = folder.path().join("clusterd");
        std::os::unix::fs::symlink("/bin/sleep", &program).expect("a program");
        let mut child = Command::new("sh")
            .args(["-c", "sleep 0.2; exec \"$0\" 60"])
            .arg(&program)
            .spawn()
            .expect("a shell");
        assert!(kill(
            i32::try_from(child.id()).expect("a pid"),
            folder.path()
        ));
        let ended = child.wait().expect("its end");
        assert_eq!(
            std::os::unix::process::ExitStatusExt::signal(&ended),
            Some(9)
        );
    }

    #[test]
    fn killed_program_of_an_earlier_command_has_closed_its_files() {
        let folder = tempfile::tempdir().expect("a folder");
        let program = folder.path().join("clusterd");
        std::os::unix::fs::symlink("/bin/sleep", &program).expect("a program");
        for _ in 0..20 {
            let started = Command::new("sh")
                .args(["-c", "\"$0\" 60 >/dev/null 2>&1 & echo $!"])
                .arg(&program)
                .output()
                .expect("a shell");
            let pid = String::from_utf8_lossy(&started.stdout).trim().parse();
            let pid: i32 = pid.expect("a pid");
            kill_started(pid, folder.path());
            let files = fs::read_dir(format!("/proc/{pid}/fd"))
                .into_iter()
                .flatten();
            assert_eq!(files.flatten().count(), 0);
        }
    }

    #[test]
    fn unrelated_process_is_found_but_not_killed() {
        let folder = tempfile::tempdir().expect("a folder");
        let log = folder.path().join("log");
        std::fs::write(&log, "x").expect("a file");
        let mut child = Command::new("tail")
            .arg("-f")
            .arg(&log)
            .stdout(Stdio::piped())
            .spawn()
            .expect("tail");
        // Wait for output, because the command line appears only after `exec`.
        let mut printed = [0];
        let mut output = child.stdout.take().expect("a pipe");
        std::io::Read::read_exact(&mut output, &mut printed).expect("its output");
        let pid = i32::try_from(child.id()).expect("a pid");
        assert!(processes_of(folder.path()).contains(&pid));
        assert!(!processes_of(&folder.path().join("other")).contains(&pid));
        // An operator's `tail` on a log must survive, even if it has a recorded PID.
        assert!(programs_of(folder.path()).is_empty());
        kill(pid, folder.path());
        assert_eq!(child.try_wait().expect("a child"), None);
        child.kill().expect("kill");
        child.wait().expect("wait");
    }
}
