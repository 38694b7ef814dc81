//! Wraps `guest.s`, so that building the guest needs no tool other than the Rust compiler.

#![no_std]
#![no_main]

core::arch::global_asm!(include_str!("guest.s"), options(att_syntax, raw));

#[panic_handler]
fn panic(_: &core::panic::PanicInfo) -> ! {
    loop {}
}
