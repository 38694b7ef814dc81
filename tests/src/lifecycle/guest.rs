//! A guest of one boot sector that keeps writing a journal whose contents are predictable.
//!
//! ```text
//!  disk 0:  boot sector │ head │ zeroes … │ ring of 896 sectors │ data that the test writes
//!           0           512               64 KiB                512 KiB
//! ```
//! About nine times a second the guest fills a sector of the ring with the next number, and then the head. After a
//! boot it continues from the head. It does not enable the write cache, so the disk at any one moment is a function of
//! the number of writes so far. A copy that mixes two moments, or lacks a write, matches no such number.
//!
//! The guest drives the first virtio disk through the legacy interface, and sleeps while it waits. The BIOS would poll,
//! which costs an emulated guest a third of a core.

use super::stored_file::StoredFile;

/// The guest owns this much at the start of its first disk.
pub const AREA_BYTES: usize = 512 << 10;

const SECTOR: usize = 512;
const RING_START: usize = 128;
const RING_SECTORS: usize = 896;
/// Consecutive writes land in different snapshot blocks, and every sector of the ring has its turn.
const STRIDE: usize = 129;

#[rustfmt::skip]
const CODE: &[u8] = &[
    0x31, 0xc0, 0x8e, 0xd8, 0x8e, 0xc0,       //       xor ax, ax; mov ds, ax; mov es, ax
    0xfc, 0xfb,                               //       cld; sti
    0xbf, 0x00, 0x80, 0xb9, 0x00, 0x20,       //       mov di, BUFFER; mov cx, 8192
    0xf3, 0xab,                               //       rep stosw (clears the request and the queue)
    0xbe, 0x00, 0x7d, 0xbf, 0x00, 0x90,       //       mov si, DESCRIPTORS; mov di, QUEUE
    0xb1, 0x18, 0xf3, 0xa5,                   //       mov cl, 24; rep movsw
    0xb8, 0x02, 0xb1, 0xb9, 0x01, 0x10,       //       mov ax, FIND_PCI_DEVICE; mov cx, BLOCK
    0xba, 0xf4, 0x1a, 0x31, 0xf6, 0xcd, 0x1a, //       mov dx, VIRTIO; xor si, si; int 0x1a
    0xb8, 0x09, 0xb1, 0xbf, 0x10, 0x00,       //       mov ax, READ_PCI_WORD; mov di, BAR0
    0xcd, 0x1a, 0x89, 0xcd,                   //       int 0x1a; mov bp, cx (the first port + 1)
    0x8d, 0x56, 0x11, 0xb0, 0x00, 0xee,       //       out DEVICE_STATUS, RESET
    0x8d, 0x56, 0x07,                         //       out QUEUE_PAGE, 9
    0x66, 0xb8, 0x09, 0x00, 0x00, 0x00, 0x66, 0xef,
    0x8d, 0x56, 0x11, 0xb0, 0x07, 0xee,       //       out DEVICE_STATUS, READY
    0xba, 0x01, 0x00, 0xe8, 0x3a, 0x00,       //       mov dx, 1; call io
    0xfe, 0x06, 0x00, 0x82,                   //       inc byte [REQUEST] (from now on, write)
    0xc6, 0x06, 0x1c, 0x90, 0x01,             //       mov byte [the buffer's flags], NEXT
    0x66, 0xa1, 0x00, 0x80, 0x66, 0x40,       // next: mov eax, [BUFFER]; inc eax
    0xbf, 0x00, 0x80, 0xb9, 0x80, 0x00,       //       mov di, BUFFER; mov cx, 128
    0x66, 0xf3, 0xab,                         //       rep stosd
    0x66, 0x69, 0xc0, 0x81, 0x00, 0x00, 0x00, //       imul eax, STRIDE
    0x66, 0x31, 0xd2,                         //       xor edx, edx
    0x66, 0xb9, 0x80, 0x03, 0x00, 0x00,       //       mov ecx, RING_SECTORS
    0x66, 0xf7, 0xf1,                         //       div ecx
    0x81, 0xc2, 0x80, 0x00, 0xe8, 0x08, 0x00, //       add dx, RING_START; call io
    0xba, 0x01, 0x00, 0xe8, 0x02, 0x00,       //       mov dx, 1; call io
    0xeb, 0xcf,                               //       jmp next
    0x89, 0x16, 0x08, 0x82,                   // io:   mov [REQUEST + 8], dx (the sector)
    0xff, 0x06, 0x02, 0xa0,                   //       inc word [AVAILABLE]
    0x8d, 0x56, 0x0f, 0x31, 0xc0, 0xef,       //       out QUEUE_NOTIFY, 0
    0xf4, 0xa1, 0x02, 0xb0,                   // wait: hlt (one timer tick); mov ax, [USED]
    0x3b, 0x06, 0x02, 0xa0, 0x75, 0xf6,       //       cmp ax, [AVAILABLE]; jne wait
    0x80, 0x3e, 0x10, 0x82, 0x00,             //       cmp byte [STATUS], OK
    0x75, 0x01, 0xc3,                         //       jne dead; ret
    0xf4, 0xeb, 0xfd,                         // dead: hlt; jmp dead
];

/// The virtio descriptors of the only request, at offset 256: address, length, flags and the next descriptor.
#[rustfmt::skip]
const DESCRIPTORS: [u8; 48] = [
    0x00, 0x82, 0, 0, 0, 0, 0, 0,   16, 0, 0, 0,   1, 0,   1, 0, // REQUEST
    0x00, 0x80, 0, 0, 0, 0, 0, 0,    0, 2, 0, 0,   3, 0,   2, 0, // BUFFER, first for reading
    0x10, 0x82, 0, 0, 0, 0, 0, 0,    1, 0, 0, 0,   2, 0,   0, 0, // STATUS
];

/// The guest's area after this many writes.
pub fn area(writes: u64) -> Vec<u8> {
    let mut area = vec![0; AREA_BYTES];
    area[..CODE.len()].copy_from_slice(CODE);
    area[256..][..DESCRIPTORS.len()].copy_from_slice(&DESCRIPTORS);
    area[510..512].copy_from_slice(&[0x55, 0xaa]);
    let mut fill = |sector: usize, number: usize| {
        let data = (number as u32).to_le_bytes().repeat(SECTOR / 4);
        area[sector * SECTOR..][..SECTOR].copy_from_slice(&data);
    };
    fill(1, writes as usize / 2);
    let last = writes.div_ceil(2) as usize;
    for number in last.saturating_sub(RING_SECTORS) + 1..=last {
        fill(RING_START + number * STRIDE % RING_SECTORS, number);
    }
    area
}

/// The number of writes that a disk claims to hold. Compare with [`area`] to see whether it does.
pub fn writes_in(disk: &[u8]) -> u64 {
    let number_at = |sector: usize| {
        let bytes = disk.get(sector * SECTOR..).and_then(<[u8]>::first_chunk);
        bytes.map_or(0, |bytes| u32::from_le_bytes(*bytes) as usize)
    };
    let head = number_at(1);
    let is_ahead = number_at(RING_START + (head + 1) * STRIDE % RING_SECTORS) == head + 1;
    2 * head as u64 + u64::from(is_ahead)
}

/// Reads the head from a running guest's disk file. The guest has made this many writes, or one more.
pub fn peek_writes(file: &StoredFile) -> anyhow::Result<u64> {
    let mut head = [0; 4];
    file.read_at(&mut head, SECTOR as u64)?;
    Ok(2 * u64::from(u32::from_le_bytes(head)))
}
