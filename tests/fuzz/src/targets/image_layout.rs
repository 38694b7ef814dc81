//! The headers, tables and descriptors of disk images.
//!
//! The tables of an image are far apart, so an input describes a sparse file: its length in four bytes, and then pieces of
//! 32 bytes, each after its offset in four bytes.

use std::os::unix::fs::FileExt;

use disk_image::{Layout, Storage, signature};

use crate::file;
use crate::input::Input;
use crate::target::{MemoryBound, Target};

pub const TARGET: Target = Target {
    name: "image_layout",
    run,
    seeds,
    input_bytes_max: 4096,
    // The start of the file and two tables, none of which can be larger than the file.
    memory: MemoryBound {
        base: 4 * FILE_BYTES_MAX as usize,
        each: 16,
    },
};

/// Room for the smallest VHDX with a block of data.
const FILE_BYTES_MAX: u64 = 10 << 20;
const PIECE_BYTES: usize = 32;

fn run(data: &[u8]) {
    let mut input = Input(data);
    let file_bytes = u64::from(input.u32()) % FILE_BYTES_MAX;
    let Ok(image) = file::holding(&[]) else {
        return;
    };
    let write = |piece: &[u8]| {
        let mut piece = Input(piece);
        let offset = u64::from(piece.u32()) % FILE_BYTES_MAX;
        image.write_all_at(piece.0, offset)
    };
    let written = input.0.chunks(4 + PIECE_BYTES).try_for_each(write);
    if written.and_then(|()| image.set_len(file_bytes)).is_err() {
        return;
    }
    match Layout::of(&file::path(&image), None) {
        Ok(Layout {
            storage: Storage::Flat { start, .. },
            size_bytes,
            ..
        }) => {
            assert!(
                start + size_bytes <= file_bytes,
                "a disk extends beyond its file"
            );
        }
        Ok(_) => {}
        Err(error) => drop(error.to_string()),
    }
    let _ = signature::check_upload(data, file_bytes);
    let _ = signature::check_upload_end(data);
    let _ = signature::partitioned_bytes(data);
}

/// Text formats. The corpus has an image of every binary format.
fn seeds() -> Vec<Vec<u8>> {
    let seed = |content: &[u8]| {
        let mut seed = (content.len() as u32).to_le_bytes().to_vec();
        for (piece, offset) in content
            .chunks(PIECE_BYTES)
            .zip((0_u32..).step_by(PIECE_BYTES))
        {
            seed.extend(offset.to_le_bytes().iter().chain(piece));
        }
        seed
    };
    vec![
        seed(b"# Disk DescriptorFile\nparentCID=ffffffff\nRW 8 ZERO\nRW 8 FLAT \"a\" 0\n"),
        seed(b"version=1\ncreateType=\"vmfs\"\nencryption.data=\"\"\n"),
        seed(b"<!DOCTYPE html>"),
    ]
}
