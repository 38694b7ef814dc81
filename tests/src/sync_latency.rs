//! Measures the latency of a write and `fdatasync`, as a baseline for Raft commits.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::{Duration, Instant};

/// Whole blocks, like the journal's records, so that a write needs no read.
const BLOCK_BYTES: usize = 4096;

/// Times synced appends of `bytes` to a new file. Each sync must also commit the new size and blocks.
pub fn grow(path: &Path, bytes: usize, duration: Duration) -> io::Result<Vec<Duration>> {
    let file = File::create(path)?;
    let block = vec![b'x'; bytes];
    let offset = |write: u64| write * bytes as u64;
    timed(&file, &block, offset, duration)
}

/// Times synced one-block writes to a preallocated file. As in the Raft journal, a sync commits no metadata.
pub fn overwrite(path: &Path, size: u64, duration: Duration) -> io::Result<Vec<Duration>> {
    let open = File::options()
        .write(true)
        .create(true)
        .truncate(false)
        .open(path);
    let file = open?;
    if file.metadata()?.len() != size {
        let zeros = vec![0; 1 << 20];
        for at in (0..size).step_by(zeros.len()) {
            let length = zeros.len().min((size - at) as usize);
            file.write_all_at(&zeros[..length], at)?;
        }
        file.sync_all()?;
    }
    let block = vec![b'x'; BLOCK_BYTES];
    let blocks = (size / BLOCK_BYTES as u64).max(1);
    let offset = |write: u64| write % blocks * BLOCK_BYTES as u64;
    timed(&file, &block, offset, duration)
}

/// Times synced writes for `duration`. `offset` maps a write's index to its position.
fn timed(
    file: &File,
    block: &[u8],
    offset: impl Fn(u64) -> u64,
    duration: Duration,
) -> io::Result<Vec<Duration>> {
    let mut took = Vec::new();
    let end = Instant::now() + duration;
    while Instant::now() < end {
        let begun = Instant::now();
        file.write_all_at(block, offset(took.len() as u64))?;
        file.sync_data()?;
        took.push(begun.elapsed());
    }
    Ok(took)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_appends_grow_the_file() {
        let folder = tempfile::tempdir().expect("a folder");
        let duration = Duration::from_millis(20);
        let size = 4 * BLOCK_BYTES as u64;
        let length = |path: &Path| std::fs::metadata(path).expect("a file").len();

        let path = folder.path().join("preallocated");
        // Enough writes to wrap around.
        let mut writes = 0;
        while writes < 9 {
            writes += overwrite(&path, size, duration).expect("it writes").len();
        }
        assert_eq!(length(&path), size);

        let path = folder.path().join("growing");
        let writes = grow(&path, 256, duration).expect("it writes").len() as u64;
        assert!(writes > 0);
        assert_eq!(length(&path), writes * 256);
    }
}
