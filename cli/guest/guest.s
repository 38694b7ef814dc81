# The test guest of `clusterctl cluster validate`. It runs in real mode, and reaches high memory through FS.
#
# At boot it fills its memory with incompressible data. Then it halts between timer interrupts. After each, it reads
# its clocks and modifies a page, and several times a second it rewrites a sector, so a migration has changes to lose.
#
# A request on the serial port is a decimal tag and a letter: `r` reports, and `v` first verifies all data. A report is
# a line with `baton` and the 64-bit values from TAG to CPU_HASH, in hexadecimal. The report after boot has tag 0.
# src/commands/cluster/validate/guest.rs is the other end.
#
# Routines preserve no registers unless they say so.

    .set TAG,             0x6000
    .set SEED,            0x6008    # Differs between boots.
    .set PAGES,           0x6010    # The number of filled pages.
    .set MEMORY_ERRORS,   0x6018
    .set DISK_WRITES,     0x6020
    .set DISK_ERRORS,     0x6028
    .set PIT_TICKS,       0x6030
    .set APIC_TICKS,      0x6038
    .set TSC,             0x6040    # Each clock is followed by the number of its backward steps.
    .set KVMCLOCK,        0x6050    # In nanoseconds; 0 without kvmclock.
    .set CPU_HASH,        0x6060
    .set NEXT_PAGE,       0x6068    # The pages before this one hold GENERATION + 1 in their first word.
    .set GENERATION,      0x606c
    .set LAST_WRITE_TICK, 0x6070
    .set PAGES_MAX,       0x6074
    .set PVCLOCK,         0x6100    # KVM's pvclock_vcpu_time_info.
    .set BUFFER,          0x6200    # One sector.

    .set CODE_SECTORS, 4
    .set RING_START, 64             # Write number N fills sector RING_START + N % RING_SECTORS with N + 1.
    .set RING_SECTORS, 16
    .set FIRST_PAGE, 256            # 1 MiB
    .set HZ, 50
    .set FILL_TICKS, 2 * HZ         # A slow CPU fills less memory, so that it can also verify it in time.
    .set WRITE_TICKS, HZ / 5
    .set SERIAL, 0x3f8
    .set APIC, 0xfee00000
    .set APIC_VECTOR, 0x60

    .section .guest, "awx"
    .code16
    .globl _start
_start:
    xor %ax, %ax
    mov %ax, %ds
    mov %ax, %es
    mov %ax, %ss
    mov $0x7c00, %esp
    cld
    mov %dl, drive
    mov $0x42, %ah
    mov $code_packet, %si
    int $0x13
    jc 1f
    ljmp $0, $main
1:  int $0x18

    .balign 8
code_packet:
    .word 16, CODE_SECTORS - 1, 0x7e00, 0
    .quad 1
ring_packet:
    .word 16, 1, BUFFER, 0
    .quad 0
gdt:
    .quad 0, 0x008f93000000ffff     # A data segment of 4 GiB.
gdt_pointer:
    .word 15
    .long gdt
drive:
    .byte 0
prefix:
    .asciz "\nbaton"
digits:
    .ascii "0123456789abcdef"
    .org 510
    .word 0xaa55

main:
    mov $TAG, %di
    mov $BUFFER - TAG, %cx
    xor %al, %al
    rep stosb
    rdtsc
    mov %eax, SEED
    mov $0xe801, %ax                # BX: the 64 KiB blocks above 16 MiB.
    int $0x15
    movzwl %bx, %ebx
    shl $4, %ebx
    add $14 * 256, %ebx             # Leaves the last MiB to the firmware.
    mov %ebx, PAGES_MAX
    mov $SERIAL + 3, %dx            # Eight data bits.
    mov $3, %al
    out %al, %dx
    mov $SERIAL + 2, %dx            # A FIFO of 14 bytes takes a whole request at once.
    mov $0xc7, %al
    out %al, %dx
    callw extend_fs
    callw start_timers
    callw start_kvmclock
    callw fill_memory
    callw report
idle:
    cli
    mov $APIC, %ebx                 # The end of interrupt is signalled here, because a handler cannot rely on FS.
    movl $0, %fs:0xb0(%ebx)
    sti                             # Takes effect after HLT, so the APIC timer alone can always wake the guest.
    hlt
    callw read_clocks
    callw modify_page
    callw serve
    mov PIT_TICKS, %eax
    sub LAST_WRITE_TICK, %eax
    cmp $WRITE_TICKS, %eax
    jb idle
    callw write_sector
    mov PIT_TICKS, %eax
    mov %eax, LAST_WRITE_TICK
    jmp idle

# Gives FS a limit of 4 GiB, which lasts until the next BIOS call.
extend_fs:
    cli
    lgdtl gdt_pointer
    mov %cr0, %eax
    or $1, %al
    mov %eax, %cr0
    mov $8, %bx
    mov %bx, %fs
    and $0xfe, %al
    mov %eax, %cr0
    xor %bx, %bx
    mov %bx, %fs
    sti
    retw

# Timers and clocks

start_timers:
    movl $pit_interrupt, 8 * 4
    movl $apic_interrupt, APIC_VECTOR * 4
    mov $0x34, %al                  # Channel 0 as a rate generator.
    out %al, $0x43
    mov $1193182 / HZ, %ax
    out %al, $0x40
    mov %ah, %al
    out %al, $0x40
    mov $APIC, %ebx
    movl $0x1ff, %fs:0xf0(%ebx)                     # Enable the APIC.
    movl $0xb, %fs:0x3e0(%ebx)                      # Count at the bus rate of 1 GHz.
    movl $0x20000 + APIC_VECTOR, %fs:0x320(%ebx)    # Periodic mode.
    movl $1000000000 / HZ, %fs:0x380(%ebx)
    retw

pit_interrupt:
    incl %cs:PIT_TICKS
    push %ax
    mov $0x20, %al
    out %al, $0x20
    pop %ax
    iretw

apic_interrupt:
    incl %cs:APIC_TICKS
    iretw

start_kvmclock:
    mov $0x40000000, %eax
    cpuid
    cmp $0x4b4d564b, %ebx           # "KVMK"
    jne 1f
    mov $0x40000001, %eax
    cpuid
    test $8, %al                    # KVM_FEATURE_CLOCKSOURCE2
    jz 1f
    mov $0x4b564d01, %ecx           # MSR_KVM_SYSTEM_TIME_NEW
    mov $PVCLOCK + 1, %eax
    xor %edx, %edx
    wrmsr
1:  retw

# kvmclock = system_time + ((TSC - tsc_timestamp) << tsc_shift) * tsc_to_system_mul / 2^32
read_clocks:
    mov PVCLOCK, %ebp               # The version, which is odd during an update.
    and $-2, %ebp
    lfence
    rdtsc
    mov $TSC, %di
    callw store_clock
    sub PVCLOCK + 8, %eax
    sbb PVCLOCK + 12, %edx
    mov PVCLOCK + 28, %cl
    test %cl, %cl
    js 1f
    shld %cl, %eax, %edx
    shl %cl, %eax
    jmp 2f
1:  neg %cl
    shrd %cl, %edx, %eax
    shr %cl, %edx
2:  mov %edx, %ebx
    mull PVCLOCK + 24
    mov %ebx, %eax
    mov %edx, %ebx
    mull PVCLOCK + 24
    add %ebx, %eax
    adc $0, %edx
    add PVCLOCK + 16, %eax
    adc PVCLOCK + 20, %edx
    cmp PVCLOCK, %ebp
    jne read_clocks
    mov $KVMCLOCK, %di
# Stores EDX:EAX in the clock at DI, and counts a backward step. Changes only EBX.
store_clock:
    mov %edx, %ebx
    cmp (%di), %eax
    sbb 4(%di), %ebx
    adcl $0, 8(%di)
    mov %eax, (%di)
    mov %edx, 4(%di)
    retw

# Memory

.macro next_word
    imul $0x2c9277b5, %eax, %eax
    rol $15, %eax
    add %edi, %eax
.endm

# For page EBX, returns its address in EDI, its seed in EAX and the number of its data words in CX.
locate_page:
    lea FIRST_PAGE(%ebx), %edi
    shl $12, %edi
    mov SEED, %eax
    xor %edi, %eax
    mov $1023, %cx
    retw

fill_memory:
    xor %ebx, %ebx
1:  callw locate_page
    movl $0, %fs:(%edi)
2:  add $4, %edi
    next_word
    mov %eax, %fs:(%edi)
    loop 2b
    inc %ebx
    cmpl $FILL_TICKS, PIT_TICKS
    jae 3f
    cmp PAGES_MAX, %ebx
    jb 1b
3:  mov %ebx, PAGES
    retw

# An increment keeps a lost update visible until the next verification.
modify_page:
    mov NEXT_PAGE, %ebx
    callw locate_page
    incl %fs:(%edi)
    inc %ebx
    cmp PAGES, %ebx
    jb 1f
    xor %ebx, %ebx
    incl GENERATION
1:  mov %ebx, NEXT_PAGE
    retw

verify_memory:
    xor %ebx, %ebx
1:  callw locate_page
    mov GENERATION, %edx
    cmp NEXT_PAGE, %ebx
    adc $0, %edx
    cmp %fs:(%edi), %edx
    jne 3f
2:  add $4, %edi
    next_word
    cmp %fs:(%edi), %eax
    loope 2b
    je 4f
3:  incl MEMORY_ERRORS
4:  inc %ebx
    cmp PAGES, %ebx
    jb 1b
    retw

# Disk

# Reads (AH = 0x42) or writes (AH = 0x43) the sector of write number EBP. Preserves all registers.
transfer:
    pushal
    and $RING_SECTORS - 1, %bp
    add $RING_START, %bp
    mov %bp, ring_packet + 8
    movw $1, ring_packet + 2
    mov $ring_packet, %si
    mov drive, %dl
    xor %al, %al
    int $0x13
    adcl $0, DISK_ERRORS
    callw extend_fs
    popal
    retw

# Checks the result of write number EBP, unless that is negative. Preserves EBP.
verify_sector:
    test %ebp, %ebp
    js 1f
    mov $0x42, %ah
    callw transfer
    lea 1(%ebp), %eax
    mov $BUFFER, %di
    mov $128, %cx
    repe scasl
    je 1f
    incl DISK_ERRORS
1:  retw

write_sector:
    mov DISK_WRITES, %ebp
    sub $RING_SECTORS, %ebp
    callw verify_sector
    incl DISK_WRITES
    mov DISK_WRITES, %eax
    mov $BUFFER, %di
    mov $128, %cx
    rep stosl
    mov $0x43, %ah
    jmp transfer

verify_disk:
    callw write_sector
    mov DISK_WRITES, %ebp
    sub $RING_SECTORS, %ebp
1:  callw verify_sector
    inc %ebp
    cmp DISK_WRITES, %ebp
    jne 1b
    retw

# Requests and reports

serve:
    mov $SERIAL + 5, %dx
    in %dx, %al
    test $1, %al
    jnz 1f
    retw
1:  mov $SERIAL, %dx
    xor %eax, %eax
    in %dx, %al
    sub $'0', %al
    cmp $9, %al
    ja 2f
    imul $10, TAG, %ebx
    add %eax, %ebx
    mov %ebx, TAG
    jmp serve
2:  cmp $'v' - '0', %al
    jne report
    callw verify_memory
    callw verify_disk
report:
    callw hash_cpu
    callw read_clocks
    mov $prefix, %si
1:  lodsb
    callw print
    cmpb $0, (%si)
    jne 1b
    mov $TAG, %si
2:  mov $' ', %al
    callw print
    mov 4(%si), %edi
    callw print_word
    mov (%si), %edi
    callw print_word
    add $8, %si
    cmp $CPU_HASH, %si
    jbe 2b
    movl $0, TAG
    mov $'\n', %al
# Prints AL. Changes only AH and DX.
print:
    mov %al, %ah
    mov $SERIAL + 5, %dx
1:  in %dx, %al
    test $0x20, %al
    jz 1b
    mov %ah, %al
    mov $SERIAL, %dx
    out %al, %dx
    retw

# Prints EDI in hexadecimal. Preserves SI.
print_word:
    mov $8, %cx
1:  rol $4, %edi
    mov %di, %bx
    and $15, %bx
    mov digits(%bx), %al
    callw print
    loop 1b
    retw

# Hashes the CPU's model and its main feature words.
hash_cpu:
    xor %esi, %esi
.irp leaf, 1, 7, 0x80000001
    mov $\leaf, %eax
    xor %ecx, %ecx
    cpuid
.irp register, %eax, %ebx, %ecx, %edx
    xor \register, %esi
    imul $0x01000193, %esi, %esi
    rol $13, %esi
.endr
.endr
    mov %esi, CPU_HASH
    retw

    .org CODE_SECTORS * 512
    .code64
    .text
