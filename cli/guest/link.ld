/* The BIOS loads the boot sector at this address. */
ENTRY(_start)
SECTIONS {
    .guest 0x7c00 : { KEEP(*(.guest)) }
    /DISCARD/ : { *(.text*) *(.rodata*) *(.eh_frame*) *(.note*) *(.comment) *(.debug*) }
}
