# A boot sector for the console tests.
#
# Serial input is appended to a note in the disk's second sector, and then echoed in upper case, so that a local echo
# cannot pass for the guest's. `?` prints the note. A key press appears on the screen, and on the serial port in brackets.
    .intel_syntax noprefix
    .code16
    .set NOTE_LENGTH, 0x8000
    .set NOTE, 0x8002
    .set NOTE_MAX, 500
    .set SERIAL_DATA, 0x3f8
    .set SERIAL_STATUS, 0x3fd
    .globl _start
_start:
    xor ax, ax
    mov ds, ax
    mov es, ax
    mov ss, ax
    mov sp, 0x7c00
    mov [drive], dl
    sti
    cld
    mov ax, 3                   # clear the screen
    int 0x10
    mov ah, 1                   # hide the cursor, so that only key presses change the picture
    mov cx, 0x2000
    int 0x10
    mov ah, 0x42
    call disk
    mov si, offset greeting
1:  lodsb
    test al, al
    jz poll
    call show
    call send
    jmp 1b

idle:
    hlt                         # until the next timer tick or key press
poll:
    mov dx, SERIAL_STATUS
    in al, dx
    test al, 1
    jnz serial
    mov ah, 1
    int 0x16
    jz idle
    xor ah, ah
    int 0x16
    call show
    push ax
    mov al, '['
    call send
    pop ax
    call send
    mov al, ']'
    call send
    jmp poll

serial:
    mov dx, SERIAL_DATA
    in al, dx
    cmp al, '?'
    je print_note
    mov bx, [NOTE_LENGTH]
    cmp bx, NOTE_MAX
    jae 1f
    mov [NOTE + bx], al
    inc word ptr [NOTE_LENGTH]
    push ax
    mov ah, 0x43
    call disk
    pop ax
1:  cmp al, 'a'
    jb 2f
    sub al, 'a' - 'A'
2:  call send
    jmp poll

print_note:
    mov al, '<'
    call send
    mov si, NOTE
    mov cx, [NOTE_LENGTH]
    jcxz 2f
1:  lodsb
    call send
    loop 1b
2:  mov al, '>'
    call send
    jmp poll

show:                           # prints AL on the screen
    pusha
    mov ah, 0x0e
    mov bx, 7
    int 0x10
    popa
    ret

send:                           # writes AL to the serial port
    push ax
    mov dx, SERIAL_STATUS
1:  in al, dx
    test al, 0x20
    jz 1b
    pop ax
    mov dx, SERIAL_DATA
    out dx, al
    ret

disk:                           # AH is 0x42 to read the note, or 0x43 to write it
    mov al, 0
    mov dl, [drive]
    mov si, offset packet
    int 0x13
    ret

packet:
    .byte 16, 0
    .word 1                     # the number of sectors
    .word NOTE_LENGTH, 0        # the buffer
    .quad 1                     # the first sector
greeting:
    .asciz "echo guest ready\r\n"
drive:
    .byte 0
    .org 510
    .word 0xaa55
