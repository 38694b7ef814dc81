# A boot sector that executes one-letter commands from the serial port. It repeats each line that it has executed.
#
#   t  print "T" and two hexadecimal numbers: kvmclock at its last update in units of 65,536 ns, and the number of
#      resumptions that the guest has seen (KVM only)
#   p  report a panic            k  report that a crash kernel takes over
#   r  reboot                    w  start the i6300esb watchdog with two seconds
    .intel_syntax noprefix
    .code16
    .set CLOCK, 0x8000          # struct pvclock_vcpu_time_info
    .set GUEST_STOPPED, 2       # a flag that KVM sets there after each pause
    .set WATCHDOG, 0x80004000   # the PCI configuration address of slot 8
    .globl _start
_start:
    cli
    xor ebp, ebp                # counts resumptions
    mov ds, bp
    mov ss, bp
    mov sp, 0x7c00
    mov byte ptr [CLOCK + 29], 0
next:
    mov cx, 0x8000              # reads the port rarely, because a VM exit is slow in an emulated host
watch:
    test byte ptr [CLOCK + 29], GUEST_STOPPED
    jz poll
    and byte ptr [CLOCK + 29], ~GUEST_STOPPED
    inc ebp
poll:
    loop watch
    mov dx, 0x3fd
    in al, dx
    test al, 1
    jz next
    mov dx, 0x3f8
    in al, dx
    push ax
    call execute
    pop ax
    call print
    jmp next

execute:
    cmp al, 't'
    je time
    cmp al, 'w'
    je watchdog
    mov dx, 0x505               # pvpanic
    mov ah, 1
    cmp al, 'p'
    je output
    mov ah, 2
    cmp al, 'k'
    je output
    mov dx, 0x64                # the keyboard controller
    mov ah, 0xfe
    cmp al, 'r'
    je output
    ret
output:
    mov al, ah
    out dx, al
    ret

time:
    mov ecx, 0x4b564d01         # MSR_KVM_SYSTEM_TIME_NEW
    mov eax, CLOCK + 1
    xor edx, edx
    wrmsr
    mov al, 'T'
    call print
    mov ebx, [CLOCK + 18]
    call number
    mov ebx, ebp
number:                         # prints EBX and a space
    mov cx, 8
digit:
    rol ebx, 4
    mov si, bx
    and si, 15
    mov al, [digits + si]
    call print
    loop digit
    mov al, ' '
print:                          # prints AL
    mov ah, al
    mov dx, 0x3fd
busy:
    in al, dx
    test al, 0x20
    jz busy
    mov dx, 0x3f8
    jmp output

watchdog:
    lgdt [table]                # lets FS reach 4 GiB
    mov eax, cr0
    inc ax
    mov cr0, eax
    mov bx, 8
    mov fs, bx
    dec ax
    mov cr0, eax
    mov eax, WATCHDOG + 0x10    # the address of its registers
    call select
    in eax, dx
    mov ecx, 2
stage:
    mov word ptr fs:[eax + 12], 0x80    # unlocks one write
    mov word ptr fs:[eax + 12], 0x86
    mov dword ptr fs:[eax + ecx * 4 - 4], 1000
    loop stage
    mov eax, WATCHDOG + 0x68    # the lock register
    call select
    mov ah, 2                   # enable
    jmp output
select:
    mov dx, 0xcf8
    out dx, eax
    mov dx, 0xcfc
    ret

digits:
    .ascii "0123456789ABCDEF"
table:                          # the unused first descriptor holds the table's own address
    .word 15
    .long table
    .word 0
    .quad 0x00cf92000000ffff
    .org 510
    .word 0xaa55
