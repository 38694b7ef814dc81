//! Checks that the test guest would overwrite only zeroes and blocks that a test guest has written.

use std::time::Duration;

use migration_core::HostError;
use proto::machine_file::{DISK_HAS_DATA, DISK_UNREADABLE};
use storage_disk::disk::Disk;

use crate::builtin::guest::DISK_BLOCKS;
use crate::builtin::guest::abi::{BLOCK_FLUSHED, PAGE_BYTES, PATTERN_STEP};

const READ_BYTES: u64 = 1 << 20;
/// Ends before the daemon gives up on the monitor, which would count as a failed start of the VM.
const TIMEOUT: Duration = Duration::from_secs(45);

/// A crash can tear a block, but not a sector, so each sector is judged alone.
const SECTOR_BYTES: usize = 512;

/// Reads the part of the disk that the guest uses. The disk must be claimed, and not yet held by the gate.
pub(super) async fn require(disk: &dyn Disk) -> Result<(), HostError> {
    judge(is_blank(disk), TIMEOUT).await
}

async fn judge(
    is_blank: impl Future<Output = Result<bool, HostError>>,
    timeout: Duration,
) -> Result<(), HostError> {
    let checked = tokio::time::timeout(timeout, is_blank).await;
    match checked.unwrap_or_else(|elapsed| Err(elapsed.into())) {
        Ok(true) => Ok(()),
        Ok(false) => Err(DISK_HAS_DATA.into()),
        Err(error) => Err(format!("{DISK_UNREADABLE}: {error}").into()),
    }
}

async fn is_blank(disk: &dyn Disk) -> Result<bool, HostError> {
    let end = (disk.size_bytes() / PAGE_BYTES).min(DISK_BLOCKS) * PAGE_BYTES;
    for offset in (0..end).step_by(READ_BYTES as usize) {
        let bytes = disk
            .read(offset, READ_BYTES.min(end - offset) as u32)
            .await?;
        if !is_expendable(&bytes) {
            return Ok(false);
        }
    }
    Ok(true)
}

fn is_expendable(bytes: &[u8]) -> bool {
    let (sectors, _) = bytes.as_chunks::<SECTOR_BYTES>();
    (sectors.iter()).all(|sector| *sector == [0; SECTOR_BYTES] || has_pattern(sector))
}

/// Ignores the words in which a block's first sector has its header, and its last one the checksum.
fn has_pattern(sector: &[u8; SECTOR_BYTES]) -> bool {
    let (words, _) = sector.as_chunks();
    words[BLOCK_FLUSHED + 1..words.len() - 1]
        .windows(2)
        .all(|pair| {
            u64::from_le_bytes(pair[1]).wrapping_sub(u64::from_le_bytes(pair[0])) == PATTERN_STEP
        })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::builtin::guest::abi::{PAGE_WORDS, make_block};
    use crate::builtin::guest::record_bytes;

    fn block(vm_id: u64, number: u64) -> Vec<u8> {
        let mut words = [0; PAGE_WORDS];
        make_block(&mut words, vm_id, number, 1, 0);
        record_bytes(&words)
    }

    #[test]
    fn zeroes_and_whole_or_torn_blocks_of_any_test_guest_are_expendable() {
        let blocks = [vec![0; PAGE_BYTES as usize], block(1, 1), block(2, 4_097)];
        for (old, new) in blocks
            .iter()
            .flat_map(|old| blocks.iter().map(move |new| (old, new)))
        {
            for cut in (0..old.len()).step_by(SECTOR_BYTES) {
                assert!(is_expendable(&[&new[..cut], &old[cut..]].concat()), "{cut}");
            }
        }
    }

    #[tokio::test]
    async fn failing_or_hung_storage_is_named_as_the_cause() {
        let failed = judge(async { Err("I/O error".into()) }, TIMEOUT).await;
        let hung = judge(std::future::pending(), Duration::ZERO).await;
        for error in [failed.unwrap_err(), hung.unwrap_err()] {
            assert!(error.to_string().starts_with(DISK_UNREADABLE), "{error}");
        }
    }

    #[test]
    fn other_data_is_not_expendable() {
        for at in 0..PAGE_BYTES as usize {
            let mut blank = vec![0; PAGE_BYTES as usize];
            blank[at] = 1;
            assert!(!is_expendable(&blank), "{at}");
        }
        for at in (0..PAGE_BYTES as usize).step_by(SECTOR_BYTES) {
            let mut used = block(1, 1);
            used[at..at + SECTOR_BYTES].fill(b'D');
            assert!(!is_expendable(&used), "{at}");
        }
    }
}
