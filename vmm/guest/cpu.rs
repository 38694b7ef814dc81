//! Low-level CPU access: entry point, ports, time stamp counter and raw memory. Only this module and `virtio` use `unsafe`.

use core::arch::{asm, global_asm, x86_64::_rdtsc};
use core::ffi::c_void;
use core::sync::atomic::{AtomicU64, Ordering, fence};

use crate::abi::VCPUS_MAX;

/// The stack size of each vCPU.
const STACK_BYTES: usize = 16 << 10;

#[repr(align(4096))]
#[allow(dead_code)] // Only its address is used, by the entry code.
struct Stacks([[u8; STACK_BYTES]; VCPUS_MAX as usize]);

#[unsafe(no_mangle)]
static mut GUEST_STACKS: Stacks = Stacks([[0; STACK_BYTES]; VCPUS_MAX as usize]);

// The monitor starts every processor here with RDI = address of the parameter record, RSI = the processor's number and
// everything else undefined.
global_asm!(
    ".section .text._start, \"ax\"",
    ".globl _start",
    "_start:",
    "    cld",
    "    imul rax, rsi, {stack_bytes}",
    "    lea rsp, [rip + GUEST_STACKS + {stack_bytes}]",
    "    add rsp, rax",
    "    xor ebp, ebp",
    "    call {enter}",
    "    ud2",
    ".text",
    stack_bytes = const STACK_BYTES,
    enter = sym enter,
);

extern "C" fn enter(params_address: u64, vcpu: u64) -> ! {
    crate::run(params_address, vcpu)
}

/// Returns the current vCPU's index, derived from its stack.
pub fn number() -> u64 {
    let here = 0u8;
    (&raw const here as u64).wrapping_sub(&raw const GUEST_STACKS as u64) / STACK_BYTES as u64
}

/// Writes 32 bits to a port: the guest stops here until the monitor has done its part.
pub fn out32(port: u16, value: u32) {
    // SAFETY: the I/O privilege level is 3. No `nomem`: the monitor reads and writes memory meanwhile.
    unsafe { asm!("out dx, eax", in("dx") port, in("eax") value, options(nostack, preserves_flags)) }
}

/// The time stamp counter.
pub fn tsc() -> u64 {
    // SAFETY: the counter may be read at every privilege level (CR4.TSD is clear).
    unsafe { _rdtsc() }
}

/// Everything written before is in memory before anything that follows, for other processors too.
pub fn barrier() {
    fence(Ordering::SeqCst);
}

/// Copies words out of memory that the monitor may have written.
pub fn read_words(address: u64, words: &mut [u64]) {
    for (index, word) in words.iter_mut().enumerate() {
        *word = read(address + 8 * index as u64);
    }
}

/// Copies words into memory that the monitor reads.
pub fn write_words(address: u64, words: &[u64]) {
    for (index, word) in words.iter().enumerate() {
        write(address + 8 * index as u64, *word);
    }
}

/// Reads a value that others may change.
pub fn read<T: Copy>(address: u64) -> T {
    // SAFETY: every address comes from the parameter record or a static of this program; all are identity-mapped.
    unsafe { core::ptr::read_volatile(address as *const T) }
}

/// Writes a value that others may read.
pub fn write<T: Copy>(address: u64, value: T) {
    // SAFETY: as for `read`; nothing of this program's own lies in those places but the buffers made for it.
    unsafe { core::ptr::write_volatile(address as *mut T, value) }
}

/// Reads a device register. User mode decodes only this instruction and the one in `set_register`.
pub fn register(address: u64) -> u32 {
    let value;
    // SAFETY: the address comes from the parameter record, and is mapped as the memory is.
    unsafe { asm!("mov eax, dword ptr [rdx]", in("rdx") address, out("eax") value, options(nostack, preserves_flags)) }
    value
}

/// Writes a device's register.
pub fn set_register(address: u64, value: u32) {
    // SAFETY: as above. No `nomem`: the device reads and writes memory meanwhile.
    unsafe { asm!("mov dword ptr [rdx], eax", in("rdx") address, in("eax") value, options(nostack, preserves_flags)) }
}

/// Adds to a shared value atomically.
pub fn add(address: u64, value: u64) {
    shared(address).fetch_add(value, Ordering::SeqCst);
}

/// Atomically raises a shared value to at least `value`.
pub fn raise(address: u64, value: u64) {
    shared(address).fetch_max(value, Ordering::SeqCst);
}

/// Atomically replaces a shared value with zero.
pub fn take(address: u64) -> u64 {
    shared(address).swap(0, Ordering::SeqCst)
}

fn shared<'a>(address: u64) -> &'a AtomicU64 {
    // SAFETY: the address is an aligned word of a static. All other accesses use this function or volatile reads.
    unsafe { AtomicU64::from_ptr(address as *mut u64) }
}

/// Borrows the page at `address` as words.
pub fn page<'a>(address: u64) -> &'a mut [u64; crate::abi::PAGE_WORDS] {
    // A device or test may have written the page during an exit, so earlier reads must not be reused.
    // SAFETY: an empty instruction that the compiler assumes to change memory.
    unsafe { asm!("", options(nostack, preserves_flags)) };
    // SAFETY: a page of the working set or a disk buffer: identity-mapped, aligned, and used by one caller at a time.
    unsafe { &mut *(address as *mut [u64; crate::abi::PAGE_WORDS]) }
}

// The compiler calls these by name; there is no C library here.

#[unsafe(no_mangle)]
unsafe extern "C" fn memcpy(to: *mut c_void, from: *const c_void, length: usize) -> *mut c_void {
    // SAFETY: the caller promises both ranges; the direction flag is clear since the entry.
    unsafe {
        asm!("rep movsb", inout("rcx") length => _, inout("rdi") to => _, inout("rsi") from => _, options(nostack))
    };
    to
}

#[unsafe(no_mangle)]
unsafe extern "C" fn memmove(to: *mut c_void, from: *const c_void, length: usize) -> *mut c_void {
    if (to as usize).wrapping_sub(from as usize) >= length {
        // SAFETY: the destination does not begin inside the source, so a forward copy is right.
        return unsafe { memcpy(to, from, length) };
    }
    // SAFETY: the caller promises both ranges; copied from the end, and the direction flag is cleared again.
    unsafe {
        asm!(
            "std", "rep movsb", "cld",
            inout("rcx") length => _,
            inout("rdi") to.wrapping_byte_add(length).wrapping_byte_sub(1) => _,
            inout("rsi") from.wrapping_byte_add(length).wrapping_byte_sub(1) => _,
            options(nostack)
        )
    };
    to
}

#[unsafe(no_mangle)]
unsafe extern "C" fn memset(to: *mut c_void, value: i32, length: usize) -> *mut c_void {
    // SAFETY: the caller promises the range; the direction flag is clear since the entry.
    unsafe { asm!("rep stosb", inout("rcx") length => _, inout("rdi") to => _, in("al") value as u8, options(nostack)) };
    to
}

#[unsafe(no_mangle)]
unsafe extern "C" fn memcmp(left: *const c_void, right: *const c_void, length: usize) -> i32 {
    for index in 0..length {
        // SAFETY: the caller promises both ranges. Volatile, so that this loop is not turned into a call of itself.
        let a = unsafe { core::ptr::read_volatile(left.wrapping_byte_add(index).cast::<u8>()) };
        // SAFETY: as above.
        let b = unsafe { core::ptr::read_volatile(right.wrapping_byte_add(index).cast::<u8>()) };
        if a != b {
            return i32::from(a) - i32::from(b);
        }
    }
    0
}

#[unsafe(no_mangle)]
unsafe extern "C" fn bcmp(left: *const c_void, right: *const c_void, length: usize) -> i32 {
    // SAFETY: the same promises.
    unsafe { memcmp(left, right, length) }
}
