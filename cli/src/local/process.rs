//! Starts, finds and kills the processes of a local cluster.

use std::fs::{self, File, OpenOptions};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use nix::unistd::Pid;
use rustix::process::{PidfdFlags, Signal, pidfd_open, pidfd_send_signal};

use crate::client::CliError;

/// How long a stopping program may take before it is killed.
pub(super) const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// Finds one of Baton's programs.
///
/// # Errors
/// When it is neither beside this program nor in `PATH`.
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
        // A group of its own: Ctrl-C on the demo must not reach it before the demo's own clean-up.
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

/// Waits so long until a child is gone.
pub(super) fn reap(pid: i32, timeout: Duration) {
    if pid == 0 {
        return;
    }
    let deadline = Instant::now() + timeout;
    let pid = Pid::from_raw(pid);
    loop {
        match nix::sys::wait::waitpid(pid, Some(nix::sys::wait::WaitPidFlag::WNOHANG)) {
            Ok(nix::sys::wait::WaitStatus::StillAlive) if Instant::now() < deadline => {
                std::thread::sleep(Duration::from_millis(5))
            }
            // Gone, or not a child of ours (a later command than the one that started it).
            _ => return,
        }
    }
}

/// Baton's programs: nothing else is ever killed.
const PROGRAMS: [&str; 3] = ["clusterd", "vmm", "storage-broker"];

/// Ends one of Baton's processes that belongs to `folder`, whatever its number has become since it was noted: the
/// process is held by a descriptor before it is looked at. Says whether it was one.
pub(super) fn kill(pid: i32, folder: &Path) -> bool {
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
        // It may have ended already.
        let _ = pidfd_send_signal(&held, Signal::KILL);
    }
    ours
}

/// How long what starts one of the programs, as in a network of its own, takes to become it.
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

/// Whether that process is about to be one: it was only just started, by way of another program.
fn is_starting_program_of(pid: i32, folder: &Path) -> bool {
    let line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    if line.is_empty() {
        // Between two programs it has none; one that has ended has none for ever.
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
    fn one_that_was_only_just_started_by_way_of_another_program_is_ended_too() {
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
    fn a_process_belongs_to_a_folder_that_its_command_line_names() {
        let folder = tempfile::tempdir().expect("a folder");
        let log = folder.path().join("log");
        std::fs::write(&log, "x").expect("a file");
        let mut child = Command::new("tail")
            .arg("-f")
            .arg(&log)
            .stdout(Stdio::piped())
            .spawn()
            .expect("tail");
        // Its command line is there some time after its process: what it prints shows that it runs.
        let mut printed = [0];
        let mut output = child.stdout.take().expect("a pipe");
        std::io::Read::read_exact(&mut output, &mut printed).expect("its output");
        let pid = i32::try_from(child.id()).expect("a pid");
        assert!(processes_of(folder.path()).contains(&pid));
        assert!(!processes_of(&folder.path().join("other")).contains(&pid));
        // An operator's `tail` on a log is none of ours, and survives whatever the number was noted for.
        assert!(programs_of(folder.path()).is_empty());
        kill(pid, folder.path());
        assert_eq!(child.try_wait().expect("a child"), None);
        child.kill().expect("kill");
        child.wait().expect("wait");
    }
}
