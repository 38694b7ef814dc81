# A boot sector that takes 45 s to shut down after the ACPI power button is pressed.
# The disk's second sector holds two 16-bit counters: boots and completed shutdowns.
    .intel_syntax noprefix
    .code16
    .set PM1_STATUS, 0x600      # where SeaBIOS puts the ACPI registers
    .set PM1_ENABLE, 0x602
    .set PM1_CONTROL, 0x604
    .set POWER_BUTTON, 0x100
    .set POWER_OFF, 0x2000
    .set SHUTDOWN_TICKS, 819    # the timer ticks 18.2 times a second
    .set COUNTERS, 0x8000
    .set READ, 0x42
    .set WRITE, 0x43
    .globl _start
_start:
    xor ax, ax
    mov ds, ax
    mov ss, ax
    mov sp, 0x7c00
    sti
    mov dx, PM1_ENABLE
    mov ax, POWER_BUTTON
    out dx, ax
    mov ah, READ
    call disk
    inc word ptr [COUNTERS]
    mov ah, WRITE
    call disk
    mov dx, PM1_STATUS
running:
    hlt
    in ax, dx
    test ax, POWER_BUTTON
    jz running
    mov cx, SHUTDOWN_TICKS
stopping:
    hlt
    loop stopping
    inc word ptr [COUNTERS + 2]
    mov ah, WRITE
    call disk
    mov dx, PM1_CONTROL
    mov ax, POWER_OFF
    out dx, ax
    cli
    hlt

disk:
    xor al, al
    mov dl, 0x80
    mov si, offset packet
    int 0x13
    ret
packet:
    .word 16, 1, COUNTERS, 0
    .quad 1
    .org 510
    .word 0xaa55
