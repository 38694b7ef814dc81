# A boot sector that reserves the first pass-through LUN with key 0xba70, and then counts in the LUN's second sector.
# It drives the legacy interface of the virtio-scsi controller at 00:06.0 (virtio 1.2, sections 4.1.4.10 and 5.6).

        .code16
        .set DESCRIPTORS, 0x8000        # a queue of 256 entries
        .set AVAILABLE, 0x9000
        .set USED, 0xa000
        .set REQUEST, 0xb000
        .set CDB, REQUEST + 19
        .set RESPONSE, 0xb100
        .set DATA, 0xb200

        .macro port offset              # selects a register of the controller
        lea \offset(%bp), %dx
        .endm

        xor %ax, %ax
        mov %ax, %ds
        mov %ax, %es
        cld
        mov $DESCRIPTORS, %di
        mov $0x2000, %cx
        rep stosw

        mov $0xcf8, %dx                 # read BAR 0
        mov $0x80003010, %eax
        out %eax, %dx
        mov $0xcfc, %dx
        in %dx, %eax
        and $0xfffc, %ax
        mov %ax, %bp

        port 18                         # status: reset, then "driver found"
        mov $0, %al
        out %al, %dx
        mov $3, %al
        out %al, %dx
        port 14                         # set up the first request queue
        mov $2, %ax
        out %ax, %dx
        port 8
        mov $DESCRIPTORS >> 12, %eax
        out %eax, %dx
        port 18                         # status: "driver ready"
        mov $7, %al
        out %al, %dx

        mov $chain, %si
        mov $DESCRIPTORS, %di
        mov $48, %cx
        rep movsb
        movw $1, AVAILABLE              # no interrupts
        movl $0x00404001, REQUEST       # target 64, LUN 0

        movw $0x065f, CDB               # PERSISTENT RESERVE OUT: REGISTER AND IGNORE EXISTING KEY
        movb $24, CDB + 8
        movw $0x70ba, DATA + 14
        call send                       # the first commands may report unit attentions
        call send
        call send
        movw $0x0101, CDB + 1           # RESERVE, write exclusive
        movw $0x70ba, DATA + 6
        call send

        movl $0x2a, CDB                 # WRITE (10) of one block at address 1
        movb $1, CDB + 5
        movb $1, CDB + 8
        movw $512, DESCRIPTORS + 24
count:  incl DATA
        call send
        jmp count

send:   incw AVAILABLE + 2              # every entry of the ring names descriptor 0
        port 16
        mov $2, %ax
        out %ax, %dx
1:      sti
        hlt
        mov USED + 2, %ax
        cmp AVAILABLE + 2, %ax
        jne 1b
        ret

        .macro descriptor address, length, flags, next
        .quad \address
        .long \length
        .word \flags, \next
        .endm
chain:  descriptor REQUEST, 51, 1, 1
        descriptor DATA, 24, 1, 2
        descriptor RESPONSE, 108, 2, 0

        .org 510
        .word 0xaa55
