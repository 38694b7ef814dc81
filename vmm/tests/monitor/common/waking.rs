//! A guest whose two vCPUs wake each other forever. The first starts the second with INIT and SIPI. They then exchange
//! one interrupt, and halt in between. Uses `unsafe` to declare the assembled code.
#![allow(unsafe_code)]

use core::arch::global_asm;

/// The load address. The second vCPU starts here in real mode.
pub const ADDRESS: u64 = 0x8000;

/// The first vCPU's entry point, in 64-bit mode.
pub const ENTRY: u64 = ADDRESS + 0x80;

const BYTES: usize = 0x180;

// SAFETY: the symbol is defined below, with that length, in a read-only section.
unsafe extern "C" {
    /// The guest's code and tables.
    #[link_name = "waking_guest"]
    pub safe static CODE: [u8; BYTES];
}

global_asm!(
    "
    .pushsection .rodata
    .globl waking_guest
waking_guest:
    .code16
    lgdtl %cs:waking_gdtr - waking_guest
    movl $0x11, %eax                    // PE
    movl %eax, %cr0
    ljmpl $0x18, $0x8000 + waking_protected - waking_guest
    .code32
waking_protected:
    movl $0x10, %eax
    movl %eax, %ss
    movl $0x20, %eax                    // PAE
    movl %eax, %cr4
    movl $0x10000, %eax                 // the monitor's identity map
    movl %eax, %cr3
    movl $0xc0000080, %ecx
    rdmsr
    orl $0x100, %eax                    // LME
    wrmsr
    movl $0x80000011, %eax              // PG, PE
    movl %eax, %cr0
    ljmpl $0x08, $0x8000 + waking_long - waking_guest
    .code64
waking_long:
    movl $0x6000, %esp
    movl $1, %edi                       // EDI: which processor
    jmp 1f

    .org waking_guest + 0x80
    movl $0x7000, %esp
1:  movl $0xfee00000, %ebx
    movl $0x1ff, 0xf0(%rbx)             // the APIC is on
    lidt 0x8000 + waking_idtr - waking_guest
    movl $0x600, %edx
    testl %edi, %edi
    jnz 2f
    movl $0x01000000, 0x310(%rbx)       // to the second processor: INIT, SIPI
    movl $0x500, 0x300(%rbx)
    movl $0x608, 0x300(%rbx)
    jmp 3f
2:  movl $0x40, 0x300(%rbx)             // to the first: the interrupt
3:  sti
4:  hlt
    jmp 4b

waking_interrupt:
    testl %edi, %edi
    jnz 5f
    incl %eax                           // the first counts
    outl %eax, %dx
5:  movl $0, 0xb0(%rbx)
    movl $0x40, 0x300(%rbx)             // back to the other
    iretq

    .balign 8
waking_gdt:
    .quad 0, 0x00af9b000000ffff, 0x00cf93000000ffff, 0x00cf9b000000ffff
waking_gdtr:
    .word 31
    .long 0x8000 + waking_gdt - waking_guest
waking_idtr:                            // only vector 0x40 is there
    .word 0x40 * 16 + 15
    .quad 0x8000 + waking_gate - waking_guest - 0x40 * 16
waking_gate:
    .word 0x8000 + waking_interrupt - waking_guest, 8, 0x8e00, 0
    .quad 0
    .org waking_guest + 0x180
    .popsection
    ",
    options(att_syntax)
);
