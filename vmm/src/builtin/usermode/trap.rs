//! Enters and leaves guest code through signals: the handler swaps the thread's saved registers, and sigreturn loads them.
//!
//! The handler and the thread share only thread-local cells. While the thread is outside the guest, the handler touches only the
//! kick flag.

use std::arch::asm;
use std::cell::Cell;
use std::io;
use std::marker::PhantomData;
use std::ptr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Once};
use std::time::{Duration, Instant};

use kvm_bindings::kvm_regs;

use super::decode::Fault;
use super::views::Views;
use crate::builtin::kvm::kick::Target;

/// The limit for floating-point and vector state, which takes 2.7 KiB with AVX-512.
const EXTENDED_BYTES_MAX: usize = 4096;

/// The size of the handler's stack. It must not use the guest's.
const STACK_BYTES: usize = 64 << 10;

/// Flags of the guest's own arithmetic, and the direction (Intel SDM, volume 1, section 3.4.3).
const OWN_FLAGS: u64 = 0xcd5;

/// The reason for leaving the guest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Trap {
    Kicked,
    Fault(Fault),
    /// The host's processor has more registers than fit.
    TooLarge,
    /// The saved registers are from a different kind of CPU.
    Other,
}

/// Floating point and vector registers, as the kernel lays them out in a signal's frame.
#[derive(Clone, Copy)]
pub(super) struct FpuState {
    length: usize,
    bytes: [u8; EXTENDED_BYTES_MAX],
}

impl Default for FpuState {
    fn default() -> FpuState {
        FpuState {
            length: 0,
            bytes: [0; EXTENDED_BYTES_MAX],
        }
    }
}

impl std::fmt::Debug for FpuState {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "<{} bytes>", self.length)
    }
}

impl FpuState {
    /// Empty for a vCPU that never ran.
    pub(super) fn bytes(&self) -> &[u8] {
        &self.bytes[..self.length]
    }

    pub(super) fn from_bytes(bytes: &[u8]) -> Option<FpuState> {
        let mut extended = FpuState::default();
        extended
            .bytes
            .get_mut(..bytes.len())?
            .copy_from_slice(bytes);
        extended.length = bytes.len();
        Some(extended)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ThreadMode {
    Outside,
    /// The next illegal instruction enters the guest.
    Entering,
    Inside,
}

type General = [libc::greg_t; 23];

thread_local! {
    static MODE: Cell<ThreadMode> = const { Cell::new(ThreadMode::Outside) };
    static KICKED: AtomicBool = const { AtomicBool::new(false) };
    static TRAP: Cell<Trap> = const { Cell::new(Trap::Kicked) };
    static GUEST: Cell<General> = const { Cell::new([0; 23]) };
    static MONITOR: Cell<General> = const { Cell::new([0; 23]) };
    static GUEST_EXTENDED: Cell<FpuState> =
        const { Cell::new(FpuState { length: 0, bytes: [0; EXTENDED_BYTES_MAX] }) };
    static MONITOR_EXTENDED: Cell<FpuState> =
        const { Cell::new(FpuState { length: 0, bytes: [0; EXTENDED_BYTES_MAX] }) };
    static VIEWS: Cell<*const Views> = const { Cell::new(ptr::null()) };
}

/// Pairs each general register with its index in a signal frame.
fn general(registers: &mut kvm_regs) -> [(libc::c_int, &mut u64); 17] {
    [
        (libc::REG_RAX, &mut registers.rax),
        (libc::REG_RBX, &mut registers.rbx),
        (libc::REG_RCX, &mut registers.rcx),
        (libc::REG_RDX, &mut registers.rdx),
        (libc::REG_RSI, &mut registers.rsi),
        (libc::REG_RDI, &mut registers.rdi),
        (libc::REG_RSP, &mut registers.rsp),
        (libc::REG_RBP, &mut registers.rbp),
        (libc::REG_R8, &mut registers.r8),
        (libc::REG_R9, &mut registers.r9),
        (libc::REG_R10, &mut registers.r10),
        (libc::REG_R11, &mut registers.r11),
        (libc::REG_R12, &mut registers.r12),
        (libc::REG_R13, &mut registers.r13),
        (libc::REG_R14, &mut registers.r14),
        (libc::REG_R15, &mut registers.r15),
        (libc::REG_RIP, &mut registers.rip),
    ]
}

/// Sets whether the next [`run`] returns immediately.
pub fn set_immediate_exit(immediate: bool) {
    KICKED.with(|kicked| kicked.store(immediate, Ordering::SeqCst));
}

pub(super) fn is_kicked() -> bool {
    KICKED.with(|kicked| kicked.load(Ordering::SeqCst))
}

/// Runs the guest from these registers until it traps. The thread must have a [`Registration`].
pub(super) fn run(registers: &mut kvm_regs, extended: &mut FpuState) -> Trap {
    let mut all: General = [0; 23];
    all[libc::REG_EFL as usize] = registers.rflags as libc::greg_t;
    for (index, register) in general(registers) {
        all[index as usize] = *register as libc::greg_t;
    }
    GUEST.set(all);
    GUEST_EXTENDED.set(*extended);
    MODE.set(ThreadMode::Entering);
    // SAFETY: the handler, which this thread's registration installed, restores every register and continues after the
    // instruction. In between, the guest's code runs on the guest's stack and memory.
    unsafe { asm!("ud2") };
    let all = GUEST.get();
    for (index, register) in general(registers) {
        *register = all[index as usize] as u64;
    }
    let flags = all[libc::REG_EFL as usize] as u64;
    registers.rflags = registers.rflags & !OWN_FLAGS | flags & OWN_FLAGS;
    *extended = GUEST_EXTENDED.get();
    TRAP.get()
}

extern "C" fn on_signal(signal: libc::c_int, _: *mut libc::siginfo_t, frame: *mut libc::c_void) {
    let kick = signal == kick_signal();
    if kick {
        set_immediate_exit(true);
    }
    // SAFETY: the kernel gives a handler with SA_SIGINFO the thread's `ucontext_t`, which is the handler's to change.
    let frame = unsafe { &mut *frame.cast::<libc::ucontext_t>() };
    let machine = &mut frame.uc_mcontext;
    match MODE.get() {
        ThreadMode::Entering if signal == libc::SIGILL => {
            machine.gregs[libc::REG_RIP as usize] += 2; // behind the ud2
            enter(machine);
        }
        ThreadMode::Inside => leave(machine, kick),
        _ if kick => {}
        // A fault in the monitor itself must kill it, as it would without this handler.
        // SAFETY: the default action is valid for every signal.
        _ => unsafe {
            libc::signal(signal, libc::SIG_DFL);
        },
    }
}

/// Puts the guest's registers in place of the monitor's.
fn enter(machine: &mut libc::mcontext_t) {
    let refused = |trap| {
        TRAP.set(trap);
        MODE.set(ThreadMode::Outside);
    };
    if is_kicked() {
        return refused(Trap::Kicked);
    }
    let Some(own) = extended_of(machine) else {
        return refused(Trap::TooLarge);
    };
    let guests = GUEST_EXTENDED.get();
    // A vCPU that never ran starts with the thread's current state.
    if guests.length != 0 && !put_extended(machine, &guests) {
        return refused(Trap::Other);
    }
    MONITOR_EXTENDED.set(own);
    MONITOR.set(machine.gregs);
    let guest = GUEST.get();
    for (index, _) in general(&mut kvm_regs::default()) {
        machine.gregs[index as usize] = guest[index as usize];
    }
    let flags = &mut machine.gregs[libc::REG_EFL as usize];
    let own_flags = OWN_FLAGS as libc::greg_t;
    *flags = *flags & !own_flags | guest[libc::REG_EFL as usize] & own_flags;
    MODE.set(ThreadMode::Inside);
}

/// Restores the monitor's registers, unless the fault only marks a page dirty.
fn leave(machine: &mut libc::mcontext_t, kick: bool) {
    let fault = Fault {
        exception: machine.gregs[libc::REG_TRAPNO as usize] as u64,
        address: machine.gregs[libc::REG_CR2 as usize] as u64,
    };
    if !kick && fault.exception == PAGE_FAULT {
        let views = VIEWS.get();
        // SAFETY: this thread's registration keeps the views alive while the guest runs.
        if let Some(views) = unsafe { views.as_ref() }
            && views.allow(fault.address)
        {
            return;
        }
    }
    GUEST.set(machine.gregs);
    if let Some(extended) = extended_of(machine) {
        GUEST_EXTENDED.set(extended);
    }
    TRAP.set(if kick {
        Trap::Kicked
    } else {
        Trap::Fault(fault)
    });
    machine.gregs = MONITOR.get();
    put_extended(machine, &MONITOR_EXTENDED.get());
    MODE.set(ThreadMode::Outside);
}

const PAGE_FAULT: u64 = 14;

/// Returns the size of the frame's floating-point state. A magic number and the total length follow the first 464
/// bytes, which every CPU has (`struct _fpx_sw_bytes`, arch/x86/include/uapi/asm/sigcontext.h).
fn extended_length(machine: &libc::mcontext_t) -> usize {
    const LEGACY: usize = 512;
    const MAGIC: u32 = 0x4650_5853;
    if machine.fpregs.is_null() {
        return 0;
    }
    let words = machine.fpregs.cast::<u32>();
    // SAFETY: within the first 512 bytes, which are always there.
    let magic = unsafe { words.wrapping_add(464 / 4).read_unaligned() };
    // SAFETY: as above.
    let length = unsafe { words.wrapping_add(468 / 4).read_unaligned() };
    if magic == MAGIC {
        length as usize
    } else {
        LEGACY
    }
}

fn extended_of(machine: &libc::mcontext_t) -> Option<FpuState> {
    let mut extended = FpuState {
        length: extended_length(machine),
        ..FpuState::default()
    };
    let bytes = extended.bytes.get_mut(..extended.length)?;
    // SAFETY: the frame has this many bytes, and no reference to them exists.
    unsafe {
        ptr::copy_nonoverlapping(machine.fpregs.cast::<u8>(), bytes.as_mut_ptr(), bytes.len());
    }
    Some(extended)
}

/// Writes the state into the frame. Returns `false` if it is from a different kind of CPU.
fn put_extended(machine: &mut libc::mcontext_t, extended: &FpuState) -> bool {
    if extended.length != extended_length(machine) {
        return false;
    }
    let bytes = extended.bytes();
    // SAFETY: the frame has this many bytes, and the kernel rejects invalid contents.
    unsafe { ptr::copy_nonoverlapping(bytes.as_ptr(), machine.fpregs.cast::<u8>(), bytes.len()) };
    true
}

/// KVM's kick uses SIGRTMIN itself.
fn kick_signal() -> libc::c_int {
    libc::SIGRTMIN() + 1
}

fn signals() -> [libc::c_int; 6] {
    [
        libc::SIGILL,
        libc::SIGSEGV,
        libc::SIGBUS,
        libc::SIGFPE,
        libc::SIGTRAP,
        kick_signal(),
    ]
}

/// Installs the handler once per process.
fn install() {
    static INSTALLED: Once = Once::new();
    INSTALLED.call_once(|| {
        for signal in signals() {
            // SAFETY: all-zero is a valid `sigaction`.
            let mut action: libc::sigaction = unsafe { std::mem::zeroed() };
            action.sa_sigaction = on_signal as *const () as usize;
            action.sa_flags = libc::SA_SIGINFO | libc::SA_ONSTACK;
            // SAFETY: the set is a valid local variable.
            unsafe { libc::sigfillset(&mut action.sa_mask) };
            // SAFETY: the handler is async-signal-safe: it works on const-initialised cells of its thread and asks the
            // kernel for `mprotect` alone.
            let answer = unsafe { libc::sigaction(signal, &action, ptr::null_mut()) };
            assert_eq!(answer, 0, "{signal} is a signal to handle");
        }
    });
}

/// Prepares a thread to run guest code. Must stay on that thread.
#[derive(Debug)]
pub struct Registration {
    /// Held for the handler.
    _views: Arc<Views>,
    _stack: Vec<u8>,
    _own: PhantomData<*const ()>,
}

impl Registration {
    pub(super) fn of_this_thread(views: Arc<Views>) -> io::Result<Registration> {
        install();
        let mut stack = vec![0u8; STACK_BYTES];
        let place = libc::stack_t {
            ss_sp: stack.as_mut_ptr().cast(),
            ss_flags: 0,
            ss_size: stack.len(),
        };
        // SAFETY: the stack lives as long as the registration, whose `drop` disables it first.
        if unsafe { libc::sigaltstack(&place, ptr::null_mut()) } != 0 {
            return Err(io::Error::last_os_error());
        }
        // Other signals are for other threads: their handlers would be on the guest's stack.
        // SAFETY: all-zero is a valid set, and filled below.
        let mut others: libc::sigset_t = unsafe { std::mem::zeroed() };
        // SAFETY: the set is a valid local variable.
        unsafe { libc::sigfillset(&mut others) };
        for signal in signals() {
            // SAFETY: as above.
            unsafe { libc::sigdelset(&mut others, signal) };
        }
        // SAFETY: as above.
        unsafe { libc::pthread_sigmask(libc::SIG_SETMASK, &others, ptr::null_mut()) };
        VIEWS.set(Arc::as_ptr(&views));
        Ok(Registration {
            _views: views,
            _stack: stack,
            _own: PhantomData,
        })
    }

    /// Returns the handle for kicking this thread.
    pub fn target(&self) -> Target {
        Target::of_this_thread(kick_signal())
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        VIEWS.set(ptr::null());
        let none = libc::stack_t {
            ss_sp: ptr::null_mut(),
            ss_flags: libc::SS_DISABLE,
            ss_size: 0,
        };
        // SAFETY: no handler runs now, and the next finds this thread's ordinary stack.
        unsafe { libc::sigaltstack(&none, ptr::null_mut()) };
    }
}

/// Measures the TSC frequency against the host's clock.
pub(super) fn tsc_khz() -> u64 {
    const WATCHED: Duration = Duration::from_millis(20);
    // Use the fastest of several readings, because the thread may be preempted between the two clocks.
    let counter = || {
        let read = |_| {
            let begun = Instant::now();
            // SAFETY: every processor of x86-64 has it, and Linux lets programs read it.
            let counter = unsafe { std::arch::x86_64::_rdtsc() };
            (begun.elapsed(), begun, counter)
        };
        let (_, begun, counter) = (0..8).map(read).min().unwrap_or_else(|| read(0));
        (begun, counter)
    };
    let (begun, first) = counter();
    std::thread::sleep(WATCHED);
    let (ended, last) = counter();
    let ns = ended.duration_since(begun).as_nanos().max(1) as u64;
    last.wrapping_sub(first).saturating_mul(1_000_000) / ns
}
