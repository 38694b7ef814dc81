//! Saves a VM's memory to a snapshot file and loads it again, as a QEMU migration stream.
//!
//! ```text
//!  header, 64 KiB: checksum │ stream length │ compatibility record length │ compatibility record        the stream …
//! ```
//! Numbers are 64-bit little-endian. The checksum (XXH3) covers the record and the stream. The header is written last.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BytesMut};
use migration_core::{HostError, MemorySink, OwnStream, Streamed};
use storage_disk::disk::{Disk, DiskError};
use xxhash_rust::xxh3::Xxh3;

use super::guest::blocking;

const HEAD_BYTES: u64 = 64 << 10;
/// What is written and read at a time; the disk has several requests under way for it.
const PIECE_BYTES: usize = 4 << 20;
/// A volume that takes nothing for so long is full or gone, and the guest stands still meanwhile.
const PATIENCE: Duration = Duration::from_secs(20);

async fn in_time<T>(asked: impl Future<Output = Result<T, DiskError>>) -> Result<T, HostError> {
    let answer = tokio::time::timeout(PATIENCE, asked).await;
    Ok(answer.map_err(|_| "the volume is full or not responding")??)
}

/// Has a QEMU whose guest stands still send its machine into `file`.
pub(super) async fn save(stream: &dyn OwnStream, file: &dyn Disk) -> Result<(), HostError> {
    let mut says = stream.begin(0).await?;
    let (mut sum, mut piece, mut length, mut compatibility) =
        (Xxh3::new(), BytesMut::new(), 0, None);
    loop {
        let said = tokio::time::timeout(PATIENCE, says.recv()).await;
        let said = said.ok().flatten().ok_or("QEMU's stream ended early")??;
        let is_whole = matches!(said, Streamed::Whole);
        match said {
            Streamed::Bytes(bytes) => {
                sum.update(&bytes);
                match compatibility {
                    None => compatibility = Some(bytes),
                    Some(_) => piece.extend_from_slice(&bytes),
                }
            }
            Streamed::Stopped => stream.let_rest_go(),
            Streamed::Round(_) | Streamed::Whole => {}
        }
        while piece.len() >= PIECE_BYTES || (is_whole && !piece.is_empty()) {
            let count = piece.len().min(PIECE_BYTES);
            in_time(file.write(HEAD_BYTES + length, piece.split_to(count).freeze())).await?;
            length += count as u64;
        }
        if is_whole {
            break;
        }
    }
    let compatibility = compatibility.unwrap_or_default();
    let numbers = [sum.digest(), length, compatibility.len() as u64].map(u64::to_le_bytes);
    let head = [numbers.as_flattened(), &compatibility].concat();
    if head.len() as u64 > HEAD_BYTES {
        return Err("QEMU's compatibility record is too large".into());
    }
    in_time(file.write(0, head.into())).await?;
    in_time(file.flush()).await
}

/// Gives what `file` has to a QEMU that waits for a machine. After an error that must not run.
pub(super) async fn load(sink: Arc<dyn MemorySink>, file: &dyn Disk) -> Result<(), HostError> {
    const DAMAGED: &str = "the memory file is damaged";
    let mut head = in_time(file.read(0, HEAD_BYTES as u32)).await?;
    let (expected, length, compatibility) =
        (head.get_u64_le(), head.get_u64_le(), head.get_u64_le());
    if !(1..=head.len() as u64).contains(&compatibility) || length > file.size_bytes() {
        return Err(DAMAGED.into());
    }
    let (mut sum, mut piece, mut done) = (Xxh3::new(), head.split_to(compatibility as usize), 0);
    while !piece.is_empty() {
        sum.update(&piece);
        let sink = sink.clone();
        blocking(move || sink.take_stream(&piece)).await?;
        let count = (length - done).min(PIECE_BYTES as u64);
        piece = match count {
            0 => Default::default(),
            _ => in_time(file.read(HEAD_BYTES + done, count as u32)).await?,
        };
        done += count;
    }
    match sum.digest() == expected {
        true => Ok(()),
        false => Err(DAMAGED.into()),
    }
}
