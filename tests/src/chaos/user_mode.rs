//! Makes a suspension interrupt user-mode guests, as it interrupts KVM_RUN.
//!
//! Otherwise such a guest would continue after SIGCONT without a check of its lease deadline.
#![allow(unsafe_code)]

use std::path::Path;

use nix::libc;
use nix::unistd::Pid;

/// The signal that forces a user-mode vCPU out of its guest.
fn kick_signal() -> libc::c_int {
    libc::SIGRTMIN() + 1
}

/// Leaves a kick pending for each vCPU of a suspended monitor. Returns `false` if it has no user-mode vCPU.
pub(super) fn kick_vcpus(monitor: Pid) -> bool {
    let threads = std::fs::read_dir(format!("/proc/{monitor}/task"));
    let mut kicked = false;
    for thread in threads.into_iter().flatten().flatten() {
        let name = std::fs::read_to_string(thread.path().join("comm"));
        if name.is_ok_and(|name| name.starts_with("vcpu-"))
            && lists_kick(&thread.path(), "SigCgt:")
            && let Ok(id) = thread.file_name().to_string_lossy().parse::<libc::pid_t>()
        {
            // SAFETY: the call takes only integers.
            kicked |=
                unsafe { libc::syscall(libc::SYS_tgkill, monitor.as_raw(), id, kick_signal()) }
                    == 0;
        }
    }
    kicked
}

/// Returns whether a signal set in a thread's status includes the kick.
fn lists_kick(thread: &Path, field: &str) -> bool {
    let status = std::fs::read_to_string(thread.join("status")).unwrap_or_default();
    let set = status.lines().find_map(|line| line.strip_prefix(field));
    set.and_then(|set| u64::from_str_radix(set.trim(), 16).ok())
        .is_some_and(|set| set & (1 << (kick_signal() - 1)) != 0)
}

#[cfg(test)]
mod tests {
    use nix::sys::signal::SigSet;
    use tokio::signal::unix::{SignalKind, signal};

    use super::*;

    #[tokio::test]
    async fn only_user_mode_vcpus_are_kicked() {
        let kick = |name: &str| {
            let thread = std::thread::Builder::new().name(name.into()).spawn(|| {
                SigSet::all().thread_block().unwrap();
                let kicked = kick_vcpus(Pid::this());
                (kicked, lists_kick("/proc/thread-self".as_ref(), "SigPnd:"))
            });
            thread.unwrap().join().unwrap()
        };
        // A monitor under KVM has no handler, so the signal would kill it.
        assert_eq!(kick("vcpu-0"), (false, false));
        let _handler = signal(SignalKind::from_raw(kick_signal())).unwrap();
        assert!(!kick("gate").1);
        assert_eq!(kick("vcpu-0"), (true, true));
    }
}
