//! A guest of one boot sector that keeps writing a journal whose contents are predictable.
//!
//! ```text
//!  disk 0:  boot sector │ head │ zeroes … │ ring of 896 sectors │ data that the test writes
//!           0           512               64 KiB                512 KiB
//! ```
//! About nine times a second the guest fills a sector of the ring with the next number, and then the head. After a
//! boot it continues from the head. The BIOS disables the write cache, so the disk at any one moment is a function of
//! the number of writes so far. A copy that mixes two moments, or lacks a write, matches no such number.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;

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
    0xbb, 0x01, 0x00, 0xb4, 0x42,             //       mov bx, 1; mov ah, READ
    0xe8, 0x3a, 0x00,                         //       call io
    0xf4, 0xf4,                               // next: hlt; hlt (two timer ticks)
    0x66, 0xa1, 0x00, 0x80, 0x66, 0x40,       //       mov eax, [BUFFER]; inc eax
    0xbf, 0x00, 0x80, 0xb9, 0x80, 0x00,       //       mov di, BUFFER; mov cx, 128
    0x66, 0xf3, 0xab,                         //       rep stosd
    0x66, 0x69, 0xc0, 0x81, 0x00, 0x00, 0x00, //       imul eax, STRIDE
    0x66, 0x31, 0xd2,                         //       xor edx, edx
    0x66, 0xb9, 0x80, 0x03, 0x00, 0x00,       //       mov ecx, RING_SECTORS
    0x66, 0xf7, 0xf1,                         //       div ecx
    0x67, 0x8d, 0x9a, 0x80, 0x00, 0x00, 0x00, //       lea bx, [edx + RING_START]
    0xb4, 0x43, 0xe8, 0x0a, 0x00,             //       mov ah, WRITE; call io
    0xbb, 0x01, 0x00,                         //       mov bx, 1
    0xb4, 0x43, 0xe8, 0x02, 0x00,             //       mov ah, WRITE; call io
    0xeb, 0xc6,                               //       jmp next
    0xbe, 0x00, 0x7d, 0x89, 0x5c, 0x08,       // io:   mov si, PACKET; mov [si + 8], bx
    0xb0, 0x00, 0xb2, 0x80, 0xcd, 0x13,       //       mov al, 0; mov dl, FIRST_DISK; int 0x13
    0x72, 0x01, 0xc3,                         //       jc dead; ret
    0xf4, 0xeb, 0xfd,                         // dead: hlt; jmp dead
];

/// The BIOS disk address packet, at offset 256: one sector, to or from the buffer at 0x8000.
const PACKET: [u8; 8] = [16, 0, 1, 0, 0x00, 0x80, 0, 0];

/// The guest's area after this many writes.
pub fn area(writes: u64) -> Vec<u8> {
    let mut area = vec![0; AREA_BYTES];
    area[..CODE.len()].copy_from_slice(CODE);
    area[256..264].copy_from_slice(&PACKET);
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
pub fn peek_writes(file: &Path) -> std::io::Result<u64> {
    let mut head = [0; 4];
    File::open(file)?.read_exact_at(&mut head, SECTOR as u64)?;
    Ok(2 * u64::from(u32::from_le_bytes(head)))
}
