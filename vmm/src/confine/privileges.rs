//! Drops the process's user, groups, capabilities and inherited descriptors. Uses `unsafe` for system calls without a safe wrapper.
#![allow(unsafe_code)]

use std::io;
use std::os::fd::RawFd;
use std::os::unix::process::CommandExt;
use std::process::Command;

use nix::errno::Errno;
use nix::unistd::{Gid, Uid, setgroups, setresgid, setresuid};

/// `_LINUX_CAPABILITY_VERSION_3` (linux/capability.h).
const CAPABILITY_VERSION: u32 = 0x2008_0522;

/// The highest capability number that the kernel's interface can represent.
const CAPABILITIES_MAX: libc::c_ulong = 63;

/// `struct __user_cap_header_struct` (linux/capability.h).
#[repr(C)]
struct CapabilityHeader {
    version: u32,
    pid: libc::c_int,
}

/// `struct __user_cap_data_struct`; version 3 takes two of them.
#[repr(C)]
#[derive(Clone, Copy)]
struct CapabilityData {
    effective: u32,
    permitted: u32,
    inheritable: u32,
}

/// Returns a command whose process is killed when the thread that spawns it ends, however that happens.
pub(crate) fn dependent_command(program: impl AsRef<std::ffi::OsStr>) -> Command {
    let parent = nix::unistd::getpid();
    let die_with_parent = move || {
        nix::sys::prctl::set_pdeathsig(nix::sys::signal::Signal::SIGKILL)?;
        // The parent may have died before that call.
        if nix::unistd::getppid() == parent {
            Ok(())
        } else {
            Err(io::Error::from_raw_os_error(libc::ESRCH))
        }
    };
    let mut command = Command::new(program);
    // SAFETY: between fork and exec, the closure makes only two system calls, and neither allocates nor locks.
    unsafe { command.pre_exec(die_with_parent) };
    command
}

/// Closes every descriptor from `first` on. Only for the beginning of a process, before anything owns one.
pub(super) fn close_from(first: libc::c_uint) {
    // SAFETY: nothing in this process owns a descriptor yet, so none is closed under its owner. Kernels before 5.9 lack
    // the call, which is harmless: `clusterd` marks its descriptors close-on-exec.
    let _ = unsafe { libc::syscall(libc::SYS_close_range, first, libc::c_uint::MAX, 0) };
}

/// Permanently switches to `uid` and the group with the same number, without supplementary groups.
pub(super) fn become_user(uid: u32) -> io::Result<()> {
    // This needs privileges, so it precedes the user change.
    drop_bounding_set();
    let (user, group) = (Uid::from_raw(uid), Gid::from_raw(uid));
    setgroups(&[])?;
    setresgid(group, group, group)?;
    setresuid(user, user, user)?;
    if nix::unistd::setuid(Uid::from_raw(0)).is_ok() && uid != 0 {
        return Err(io::Error::other("the process was able to regain root"));
    }
    Ok(())
}

/// Gives up every capability, and the right to gain one by executing a file.
pub(super) fn drop_all() -> io::Result<()> {
    drop_bounding_set();
    limit_to(0)
}

/// Leaves the next program CAP_SYS_RAWIO, and the three capabilities with which qemu-pr-helper drops all others before it
/// accepts a request.
pub(super) fn keep_for_reservations<T>(
    become_user: impl FnOnce() -> io::Result<T>,
) -> io::Result<T> {
    /// CAP_SETGID, CAP_SETUID, CAP_SETPCAP and CAP_SYS_RAWIO (linux/capability.h).
    const KEPT: [libc::c_ulong; 4] = [6, 7, 8, 17];
    let kept = KEPT
        .iter()
        .fold(0, |mask, capability| mask | (1 << capability));
    // A capability becomes inheritable only while it is in the bounding set.
    limit_to(kept)?;
    drop_bounding_set();
    nix::sys::prctl::set_keepcaps(true)?;
    let user = become_user()?;
    limit_to(kept)?;
    for capability in KEPT {
        // SAFETY: the call takes numbers alone and changes nothing but this process's ambient set.
        Errno::result(unsafe {
            libc::prctl(
                libc::PR_CAP_AMBIENT,
                libc::PR_CAP_AMBIENT_RAISE as libc::c_ulong,
                capability,
                0_u64,
                0_u64,
            )
        })?;
    }
    Ok(user)
}

/// Moves an inherited descriptor to number 3. Only for a process in which nothing owns either number.
pub(super) fn make_first_descriptor(inherited: RawFd) -> io::Result<()> {
    // SAFETY: nothing in this process owns a descriptor yet, so none is replaced under its owner.
    Errno::result(unsafe { libc::dup2(inherited, 3) })?;
    Ok(())
}

/// Keeps only the capabilities in a mask of the first 32, and gives up the right to gain others.
fn limit_to(mask: u32) -> io::Result<()> {
    let header = CapabilityHeader {
        version: CAPABILITY_VERSION,
        pid: 0,
    };
    let sets = [mask, 0].map(|mask| CapabilityData {
        effective: mask,
        permitted: mask,
        inheritable: mask,
    });
    // SAFETY: both structures are those of version 3 of the call, which reads them and writes neither.
    let answer =
        unsafe { libc::syscall(libc::SYS_capset, std::ptr::from_ref(&header), sets.as_ptr()) };
    if answer != 0 {
        return Err(io::Error::last_os_error());
    }
    nix::sys::prctl::set_no_new_privs()?;
    Ok(())
}

/// Drops the capabilities that executing a file could grant. The kernel refuses this only to an unprivileged process.
fn drop_bounding_set() {
    for capability in 0..=CAPABILITIES_MAX {
        // SAFETY: the call takes numbers alone and changes nothing but this process's bounding set.
        if unsafe { libc::prctl(libc::PR_CAPBSET_DROP, capability, 0, 0, 0) } != 0 {
            return;
        }
    }
}
