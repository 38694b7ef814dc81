//! The seccomp filters for each kind of thread (Documentation/userspace-api/seccomp_filter.rst).
//!
//! An unlisted call fails with EPERM instead of killing the VM, so an updated C library can fall back when it tries a new call.

use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use libc::c_long;
use seccompiler::{
    BpfProgram, SeccompAction, SeccompCmpArgLen, SeccompCmpOp, SeccompCondition, SeccompFilter,
    SeccompRule, TargetArch,
};

/// Threads that need less than the rest of the process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ThreadKind {
    /// Runs a vCPU and the devices that it reaches.
    Vcpu,
    /// Freezes the VM when its lease expires.
    Lease,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum FilterError {
    #[error("cannot build the seccomp filter: {0}")]
    Build(#[from] seccompiler::BackendError),
    #[error("cannot install the seccomp filter: {0}")]
    Install(#[from] seccompiler::Error),
}

/// Memory, locks, time, the thread itself: what any thread needs to run and to end.
const EVERY: [c_long; 34] = [
    libc::SYS_brk,
    libc::SYS_clock_gettime,
    libc::SYS_clock_nanosleep,
    libc::SYS_close,
    libc::SYS_exit,
    libc::SYS_exit_group,
    libc::SYS_futex,
    libc::SYS_getpid,
    libc::SYS_getrandom,
    libc::SYS_gettid,
    libc::SYS_gettimeofday,
    libc::SYS_madvise,
    libc::SYS_mmap,
    libc::SYS_mprotect,
    libc::SYS_mremap,
    libc::SYS_munmap,
    libc::SYS_nanosleep,
    libc::SYS_poll,
    libc::SYS_ppoll,
    libc::SYS_pread64,
    libc::SYS_pwrite64,
    libc::SYS_read,
    libc::SYS_readv,
    libc::SYS_restart_syscall,
    libc::SYS_rseq,
    libc::SYS_rt_sigaction,
    libc::SYS_rt_sigprocmask,
    libc::SYS_rt_sigreturn,
    libc::SYS_sched_getaffinity,
    libc::SYS_sched_yield,
    libc::SYS_set_robust_list,
    libc::SYS_sigaltstack,
    libc::SYS_write,
    libc::SYS_writev,
];

/// Additional calls for the process: files, events and sockets.
const PROCESS: [c_long; 63] = [
    libc::SYS_accept4,
    libc::SYS_bind,
    libc::SYS_clone3,
    libc::SYS_connect,
    libc::SYS_dup,
    libc::SYS_epoll_create1,
    libc::SYS_epoll_ctl,
    libc::SYS_epoll_pwait,
    libc::SYS_epoll_pwait2,
    libc::SYS_epoll_wait,
    libc::SYS_eventfd2,
    libc::SYS_fallocate,
    libc::SYS_fchdir,
    libc::SYS_fcntl,
    libc::SYS_fdatasync,
    libc::SYS_fstat,
    libc::SYS_fsync,
    libc::SYS_ftruncate,
    libc::SYS_getegid,
    libc::SYS_geteuid,
    libc::SYS_getgid,
    libc::SYS_getpeername,
    libc::SYS_getresgid,
    libc::SYS_getresuid,
    libc::SYS_getrusage,
    libc::SYS_getsockname,
    libc::SYS_getsockopt,
    libc::SYS_getuid,
    libc::SYS_io_destroy,
    libc::SYS_io_getevents,
    libc::SYS_io_setup,
    libc::SYS_io_submit,
    libc::SYS_listen,
    libc::SYS_lseek,
    libc::SYS_membarrier,
    libc::SYS_memfd_create,
    libc::SYS_newfstatat,
    libc::SYS_openat,
    libc::SYS_pipe2,
    libc::SYS_preadv,
    libc::SYS_preadv2,
    libc::SYS_pwritev,
    libc::SYS_pwritev2,
    libc::SYS_recvfrom,
    libc::SYS_recvmmsg,
    libc::SYS_recvmsg,
    libc::SYS_sendfile,
    libc::SYS_sendmmsg,
    libc::SYS_sendmsg,
    libc::SYS_sendto,
    libc::SYS_setsockopt,
    libc::SYS_shutdown,
    libc::SYS_socketpair,
    libc::SYS_splice,
    libc::SYS_stat,
    libc::SYS_statx,
    libc::SYS_sysinfo,
    libc::SYS_tee,
    libc::SYS_timerfd_create,
    libc::SYS_timerfd_gettime,
    libc::SYS_timerfd_settime,
    libc::SYS_uname,
    libc::SYS_vmsplice,
];

/// The group of KVM's requests, in bits 8 to 15 (linux/kvm.h: KVMIO).
const KVM_REQUESTS: u64 = 0xae00;
const REQUEST_GROUP: u64 = 0xff00;
/// The group of userfaultfd's requests (linux/userfaultfd.h: UFFDIO).
const USERFAULT_REQUESTS: u64 = 0xaa00;

/// The group of RDMA requests (rdma/rdma_user_ioctl_cmds.h: RDMA_IOCTL_MAGIC).
const RDMA_REQUESTS: u64 = 0x1b00;

/// The ioctl that switches a tap's carrier (linux/if_tun.h).
pub(crate) const TUNSETCARRIER: u64 = 0x4004_54e2;
const REQUESTS: [u64; 3] = [TUNSETCARRIER, libc::FIONBIO, libc::FIONREAD];

/// Whether the process is confined. If not, as in tests, its threads get no filter either.
static CONFINED: AtomicBool = AtomicBool::new(false);

type Rules = BTreeMap<c_long, Vec<SeccompRule>>;

fn compare(
    argument: u8,
    length: SeccompCmpArgLen,
    operator: SeccompCmpOp,
    value: u64,
) -> Result<SeccompRule, FilterError> {
    let condition = SeccompCondition::new(argument, length, operator, value)?;
    Ok(SeccompRule::new(vec![condition])?)
}

fn equals(argument: u8, value: u64) -> Result<SeccompRule, FilterError> {
    compare(argument, SeccompCmpArgLen::Dword, SeccompCmpOp::Eq, value)
}

fn masked(argument: u8, mask: u64, value: u64) -> Result<SeccompRule, FilterError> {
    compare(
        argument,
        SeccompCmpArgLen::Dword,
        SeccompCmpOp::MaskedEq(mask),
        value,
    )
}

/// The PID of the supervised hypervisor, which this process may signal and wait for.
static CHILD: OnceLock<u32> = OnceLock::new();

fn signals(rules: &mut Rules, mut whom: Vec<SeccompRule>) -> Result<(), FilterError> {
    if let Some(child) = CHILD.get() {
        whom.push(equals(0, u64::from(*child))?);
        rules.insert(libc::SYS_wait4, vec![equals(0, u64::from(*child))?]);
        // QMP commands are sent over a socket.
        rules.insert(libc::SYS_sendto, Vec::new());
    }
    if !whom.is_empty() {
        rules.insert(libc::SYS_kill, whom);
    }
    Ok(())
}

fn every() -> Result<Rules, FilterError> {
    let mut rules: Rules = EVERY.into_iter().map(|call| (call, Vec::new())).collect();
    let own = u64::from(std::process::id());
    // Signals to this process's threads kick the vCPUs.
    rules.insert(libc::SYS_tgkill, vec![equals(0, own)?]);
    Ok(rules)
}

fn process(names: bool, rdma: bool) -> Result<Rules, FilterError> {
    let mut rules = every()?;
    rules.extend(PROCESS.into_iter().map(|call| (call, Vec::new())));
    let own = u64::from(std::process::id());
    signals(&mut rules, vec![equals(0, own)?])?;
    // Allow threads, but not processes. A filter cannot see the flags of clone3, so that fails with ENOSYS.
    let thread = libc::CLONE_THREAD as u64;
    rules.insert(libc::SYS_clone, vec![masked(0, thread, thread)?]);
    let mut requests = vec![
        masked(1, REQUEST_GROUP, KVM_REQUESTS)?,
        masked(1, REQUEST_GROUP, USERFAULT_REQUESTS)?,
    ];
    if rdma {
        requests.push(masked(1, REQUEST_GROUP, RDMA_REQUESTS)?);
    }
    for request in REQUESTS {
        requests.push(equals(1, request)?);
    }
    rules.insert(libc::SYS_ioctl, requests);
    let mut sockets = Vec::new();
    for family in [libc::AF_INET, libc::AF_INET6] {
        let kinds = [Some(libc::SOCK_STREAM), names.then_some(libc::SOCK_DGRAM)];
        for kind in kinds.into_iter().flatten() {
            // The low bits are the kind, the others flags.
            sockets.push(SeccompRule::new(vec![
                SeccompCondition::new(0, SeccompCmpArgLen::Dword, SeccompCmpOp::Eq, family as u64)?,
                SeccompCondition::new(
                    1,
                    SeccompCmpArgLen::Dword,
                    SeccompCmpOp::MaskedEq(0xf),
                    kind as u64,
                )?,
            ])?);
        }
    }
    rules.insert(libc::SYS_socket, sockets);
    rules.insert(
        libc::SYS_prctl,
        vec![
            equals(0, libc::PR_SET_NAME as u64)?,
            // Threads need this to add their own filters.
            equals(0, libc::PR_SET_NO_NEW_PRIVS as u64)?,
            // Newer C libraries name their anonymous mappings.
            equals(0, libc::PR_SET_VMA as u64)?,
        ],
    );
    rules.insert(
        libc::SYS_seccomp,
        vec![equals(0, libc::SECCOMP_SET_MODE_FILTER.into())?],
    );
    // Reading limits, not setting them.
    rules.insert(
        libc::SYS_prlimit64,
        vec![compare(2, SeccompCmpArgLen::Qword, SeccompCmpOp::Eq, 0)?],
    );
    Ok(rules)
}

fn thread(kind: ThreadKind) -> Result<Rules, FilterError> {
    let mut rules = every()?;
    match kind {
        ThreadKind::Vcpu => {
            rules.insert(
                libc::SYS_ioctl,
                vec![masked(1, REQUEST_GROUP, KVM_REQUESTS)?],
            );
        }
        ThreadKind::Lease => {
            signals(&mut rules, Vec::new())?;
            let carrier = vec![equals(1, TUNSETCARRIER)?];
            rules.insert(libc::SYS_ioctl, carrier);
            rules.insert(libc::SYS_timerfd_settime, Vec::new());
        }
    }
    Ok(rules)
}

fn install(
    rules: Rules,
    otherwise: SeccompAction,
    listed: SeccompAction,
) -> Result<(), FilterError> {
    let target = TargetArch::try_from(std::env::consts::ARCH)?;
    let program: BpfProgram = SeccompFilter::new(rules, otherwise, listed, target)?.try_into()?;
    Ok(seccompiler::apply_filter(&program)?)
}

/// Confines this thread and all that it starts. `names` allows UDP for DNS, `rdma` allows RDMA ioctls, and `child` may
/// be signaled.
pub(super) fn enter_process(
    names: bool,
    rdma: bool,
    child: Option<u32>,
) -> Result<(), FilterError> {
    if let Some(child) = child {
        CHILD.get_or_init(|| child);
    }
    let refused = SeccompAction::Errno(libc::EPERM as u32);
    // Build the rules before any filter is installed.
    let rules = process(names, rdma)?;
    let hidden = Rules::from([(libc::SYS_clone3, Vec::new())]);
    install(
        hidden,
        SeccompAction::Allow,
        SeccompAction::Errno(libc::ENOSYS as u32),
    )?;
    install(rules, refused, SeccompAction::Allow)?;
    CONFINED.store(true, Ordering::SeqCst);
    Ok(())
}

/// Confines the calling thread further. Without a filter on the process there is none on its threads.
pub(super) fn enter_thread(kind: ThreadKind) -> Result<(), FilterError> {
    if !CONFINED.load(Ordering::SeqCst) {
        return Ok(());
    }
    install(
        thread(kind)?,
        SeccompAction::Errno(libc::EPERM as u32),
        SeccompAction::Allow,
    )
}

/// The calls that a monitor's children never need: networking, access to other processes, and the most exploited parts
/// of the kernel. The needed calls change with each release, so the children's own filters cover the rest.
const NOT_FOR_CHILDREN: [c_long; 24] = [
    libc::SYS_tkill,
    libc::SYS_timer_create,
    libc::SYS_socket,
    libc::SYS_connect,
    libc::SYS_bind,
    libc::SYS_listen,
    libc::SYS_ptrace,
    libc::SYS_process_vm_readv,
    libc::SYS_process_vm_writev,
    libc::SYS_pidfd_getfd,
    libc::SYS_pidfd_send_signal,
    libc::SYS_kill,
    libc::SYS_mount,
    libc::SYS_chroot,
    libc::SYS_pivot_root,
    libc::SYS_unshare,
    libc::SYS_setns,
    libc::SYS_bpf,
    libc::SYS_perf_event_open,
    libc::SYS_userfaultfd,
    libc::SYS_io_uring_setup,
    libc::SYS_keyctl,
    libc::SYS_add_key,
    libc::SYS_request_key,
];

/// Confines this process, and the program that it executes next. With `unix_sockets`, it may create and use those.
pub(super) fn enter_child(unix_sockets: bool) -> Result<(), FilterError> {
    /// Like a timer, this would let a suspended process arrange its own SIGCONT.
    const F_SETSIG: u64 = 10;
    let mut refused: Rules = NOT_FOR_CHILDREN.map(|call| (call, Vec::new())).into();
    if unix_sockets {
        for call in [libc::SYS_connect, libc::SYS_bind, libc::SYS_listen] {
            refused.remove(&call);
        }
        let unix = libc::AF_UNIX as u64;
        let other = compare(0, SeccompCmpArgLen::Dword, SeccompCmpOp::Ne, unix)?;
        refused.insert(libc::SYS_socket, vec![other]);
    }
    refused.insert(libc::SYS_fcntl, vec![equals(1, F_SETSIG)?]);
    // Only the monitor may bring a tap's link up.
    let of_taps =
        [TUNSETCARRIER, libc::TUNSETPERSIST, libc::SIOCSIFHWADDR].map(|request| equals(1, request));
    refused.insert(
        libc::SYS_ioctl,
        of_taps.into_iter().collect::<Result<_, _>>()?,
    );
    for signals in [
        libc::SYS_tgkill,
        libc::SYS_rt_sigqueueinfo,
        libc::SYS_rt_tgsigqueueinfo,
    ] {
        let another = compare(
            0,
            SeccompCmpArgLen::Dword,
            SeccompCmpOp::Ne,
            std::process::id().into(),
        )?;
        refused.insert(signals, vec![another]);
    }
    install(
        refused,
        SeccompAction::Allow,
        SeccompAction::Errno(libc::EPERM as u32),
    )
}
