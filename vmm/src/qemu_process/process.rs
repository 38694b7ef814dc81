//! A QEMU process, which can be suspended by a signal even when it does not respond.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use host_util::lock::MutexExt;
use nix::errno::Errno;
use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::Pid;

/// How often it is looked whether it has stopped.
const POLL_INTERVAL: Duration = Duration::from_micros(200);

/// A QEMU that was started; it is killed when this is dropped, and when this process ends.
#[derive(Debug)]
pub struct Process {
    pid: Pid,
    state: Mutex<State>,
    /// The kernel's count of its memory.
    pub memory_counts: Option<File>,
    /// And of its time.
    times: Option<File>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Runs,
    /// The kernel keeps it still.
    Frozen,
    /// It is gone, and its number may be another's by now.
    Ended,
}

/// A file in /proc of the child that was started last: there it has the host's number, not ours.
pub(super) fn last_child_path(name: &str) -> Option<String> {
    let children = std::fs::read_to_string("/proc/thread-self/children").ok()?;
    Some(format!(
        "/proc/{}/{name}",
        children.split_whitespace().next_back()?
    ))
}

impl Process {
    /// The child that was started last, which has that number here.
    pub(crate) fn last_child(pid: u32) -> Process {
        let open = |name| File::open(last_child_path(name)?).ok();
        Process {
            pid: Pid::from_raw(i32::try_from(pid).unwrap_or(i32::MAX)),
            state: Mutex::new(State::Runs),
            memory_counts: open("statm"),
            times: open("stat"),
        }
    }

    /// The processor time that it has had, ns (proc_pid_stat(5), fields 14 and 15, in hundredths of a second).
    pub fn cpu_ns(&self) -> Option<u64> {
        let mut bytes = [0; 512];
        let read = self.times.as_ref()?.read_at(&mut bytes, 0).ok()?;
        let line = String::from_utf8_lossy(&bytes[..read]);
        let times = line.rsplit_once(')')?.1.split_whitespace().skip(11).take(2);
        let ticks: Option<u64> = times.map(|ticks| ticks.parse::<u64>().ok()).sum();
        ticks?.checked_mul(10_000_000)
    }

    /// Its number.
    pub fn id(&self) -> u32 {
        self.pid.as_raw().unsigned_abs()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.locked()
    }

    /// Has the kernel stop every thread of it, and waits until they stand.
    ///
    /// # Errors
    /// When they do not within `timeout`.
    pub fn freeze(&self, timeout: Duration) -> io::Result<()> {
        let mut state = self.state();
        if *state != State::Runs {
            return Ok(());
        }
        let deadline = Instant::now() + timeout;
        kill(self.pid, Signal::SIGSTOP)?;
        let flags = WaitPidFlag::WUNTRACED | WaitPidFlag::WNOHANG;
        *state = loop {
            match waitpid(self.pid, Some(flags)) {
                Ok(WaitStatus::Stopped(..)) => break State::Frozen,
                Ok(WaitStatus::Exited(..) | WaitStatus::Signaled(..)) | Err(Errno::ECHILD) => {
                    break State::Ended;
                }
                Ok(_) | Err(Errno::EINTR) => {}
                Err(error) => return Err(error.into()),
            }
            if Instant::now() > deadline {
                return Err(io::ErrorKind::TimedOut.into());
            }
            std::thread::sleep(POLL_INTERVAL);
        };
        Ok(())
    }

    /// Lets it go on where it stood; also after a freeze that it was too late for, and which has come about since.
    ///
    /// # Errors
    /// What the kernel says.
    pub fn thaw(&self) -> io::Result<()> {
        let mut state = self.state();
        if *state != State::Ended {
            kill(self.pid, Signal::SIGCONT)?;
            *state = State::Runs;
        }
        Ok(())
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if *self.state() != State::Ended {
            // It may have ended by itself; nobody else has its number before it was waited for.
            let _ = kill(self.pid, Signal::SIGKILL);
            let _ = waitpid(self.pid, None);
        }
    }
}
