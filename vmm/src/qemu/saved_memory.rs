//! Saves a VM's memory to a snapshot file and loads it again, as a QEMU migration stream.
//!
//! ```text
//!  header, 64 KiB: checksum │ stream length │ compatibility record length │ compatibility record        the stream …
//! ```
//! Numbers are 64-bit little-endian. The checksum (XXH3) covers the record and the stream. The header is written last.

use std::time::Duration;

use bytes::Buf;
use migration_core::HostError;
use migration_core::stream::{StreamEvent, StreamLayout, StreamSink, StreamSource};
use storage_disk::disk::{Disk, DiskError};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;
use xxhash_rust::xxh3::Xxh3;

const HEAD_BYTES: u64 = 64 << 10;
/// The size of one read or write, which the disk splits into concurrent requests.
const PIECE_BYTES: usize = 4 << 20;
/// A volume that stalls for this long is full or unreachable, and the guest is paused meanwhile.
const IO_TIMEOUT: Duration = Duration::from_secs(20);

async fn in_time<T>(asked: impl Future<Output = Result<T, DiskError>>) -> Result<T, HostError> {
    let answer = timeout(IO_TIMEOUT, asked).await;
    Ok(answer.map_err(|_| "the volume is full or not responding")??)
}

/// Saves the memory and device state of a paused guest to `file`.
pub(super) async fn save(stream: &dyn StreamSource, file: &dyn Disk) -> Result<(), HostError> {
    const ENDED_EARLY: &str = "QEMU's stream ended early";
    let mut outflow = stream.begin(StreamLayout::SINGLE, 0).await?;
    let (compatibility, mut sum, mut length) = (outflow.header, Xxh3::new(), 0);
    sum.update(&compatibility);
    let mut lane = outflow.lanes.pop().ok_or(ENDED_EARLY)?;
    let copy = async {
        loop {
            let mut piece = Vec::with_capacity(PIECE_BYTES);
            let mut next = (&mut lane).take(PIECE_BYTES as u64);
            let count = timeout(IO_TIMEOUT, next.read_to_end(&mut piece)).await;
            let count = count.map_err(|_| ENDED_EARLY)??;
            if count == 0 {
                return Ok::<_, HostError>(());
            }
            sum.update(&piece);
            in_time(file.write(HEAD_BYTES + length, piece.into())).await?;
            length += count as u64;
        }
    };
    let follow = async {
        loop {
            match outflow.events.recv().await.ok_or(ENDED_EARLY)?? {
                StreamEvent::Paused => stream.send_rest(),
                StreamEvent::Finished => return Ok(()),
                StreamEvent::Progress(_) | StreamEvent::Round(_) => {}
            }
        }
    };
    tokio::try_join!(copy, follow)?;
    let numbers = [sum.digest(), length, compatibility.len() as u64].map(u64::to_le_bytes);
    let head = [numbers.as_flattened(), &compatibility].concat();
    if head.len() as u64 > HEAD_BYTES {
        return Err("QEMU's compatibility record is too large".into());
    }
    in_time(file.write(0, head.into())).await?;
    in_time(file.flush()).await
}

/// Loads `file` into a QEMU that waits for an incoming migration. After an error, the guest must not run.
pub(super) async fn load(sink: &dyn StreamSink, file: &dyn Disk) -> Result<(), HostError> {
    const DAMAGED: &str = "the memory file is damaged";
    let mut head = in_time(file.read(0, HEAD_BYTES as u32)).await?;
    let (expected, length, compatibility) =
        (head.get_u64_le(), head.get_u64_le(), head.get_u64_le());
    if !(1..=head.len() as u64).contains(&compatibility) || length > file.size_bytes() {
        return Err(DAMAGED.into());
    }
    let (mut sum, compatibility) = (Xxh3::new(), head.split_to(compatibility as usize));
    sum.update(&compatibility);
    let mut lanes = sink.open(&compatibility, StreamLayout::SINGLE).await?;
    let mut lane = lanes.pop().ok_or("QEMU accepts no stream")?;
    for offset in (0..length).step_by(PIECE_BYTES) {
        let count = (length - offset).min(PIECE_BYTES as u64);
        let piece = in_time(file.read(HEAD_BYTES + offset, count as u32)).await?;
        sum.update(&piece);
        let written = timeout(IO_TIMEOUT, lane.write_all(&piece)).await;
        if let Err(error) = written.map_err(|_| "QEMU has stopped reading")? {
            return Err(sink.explain(error).await);
        }
    }
    if sum.digest() == expected {
        Ok(())
    } else {
        Err(DAMAGED.into())
    }
}
