//! Tests whether storage stores data when it is asked to flush it.
//!
//! No protocol reports that, so the test compares the time of a flush of new data with that of a flush with nothing to
//! store. It cannot tell storage that ignores flushes from storage with a protected cache: only the administrator knows.

use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::try_join_all;
use lun_layout::{Buffer, SCRATCH_OFFSET};
use lun_server::Array;
use session_store::{NewFile, Session};
use storage_disk::fence::{create_file, data_credential};
use storage_disk::nfs::{Credential, NfsError, Stable};
use storage_disk::store::ConnectionPair;

/// The data of one round.
const DATA_BYTES: usize = 4 << 20;
/// The size of a LUN's scratch area.
const LUN_DATA_BYTES: usize = 1 << 20;
/// A size of WRITE that every NFS server accepts in full.
const NFS_WRITE_BYTES: usize = 32 << 10;
/// Storing a round's data in less time would take gigabytes per second.
const STORE_TIME_MIN: Duration = Duration::from_micros(500);
/// On a busy server, all flushes of a few rounds can be delayed, which would hide that it ignores them.
const ROUNDS: usize = 10;

/// The durations of a flush of new data, and of another one that has nothing to store.
struct FlushTimes {
    dirty: Duration,
    clean: Duration,
}

/// Returns whether flushes are implausibly fast. `write` must overwrite scratch space.
async fn ignores_flushes<E, W, F>(
    bytes: usize,
    write: impl Fn(Bytes) -> W,
    flush: impl Fn() -> F,
) -> Result<bool, E>
where
    W: Future<Output = Result<(), E>>,
    F: Future<Output = Result<(), E>>,
{
    let mut rounds = Vec::new();
    for _ in 0..ROUNDS {
        // The storage can neither compress nor deduplicate random data.
        let mut data = vec![0u8; bytes];
        rand::fill(data.as_mut_slice());
        write(data.into()).await?;
        let began = Instant::now();
        flush().await?;
        let dirty = began.elapsed();
        flush().await?;
        let clean = began.elapsed() - dirty;
        rounds.push(FlushTimes { dirty, clean });
    }
    Ok(is_implausible(&rounds))
}

/// Load only adds time, so this compares the fastest flush of each kind.
fn is_implausible(rounds: &[FlushTimes]) -> bool {
    let dirty = rounds.iter().map(|it| it.dirty).min();
    let clean = rounds.iter().map(|it| it.clean + STORE_TIME_MIN).min();
    dirty < clean
}

fn scratch_name() -> String {
    format!(".baton-flush-test-{:016x}", rand::random::<u64>())
}

pub(crate) async fn of_export(sides: &ConnectionPair) -> Result<bool, NfsError> {
    let (client, uid, name) = (&sides.owner_side, sides.broker_uid, scratch_name());
    let token = crate::certify::OLD;
    let file = &create_file(client, client.root(), &name, uid, token).await?;
    let holder = data_credential(uid, token);
    let write = |data: Bytes| async move {
        let writes = (0..data.len()).step_by(NFS_WRITE_BYTES).map(|at| {
            let part = data.slice(at..at + NFS_WRITE_BYTES);
            async move {
                let written = client.write(holder, file, at as u64, &part, Stable::UNSTABLE);
                written.await
            }
        });
        try_join_all(Vec::from_iter(writes)).await.map(drop)
    };
    let flush = || async move { client.commit(holder, file).await.map(drop) };
    let verdict = ignores_flushes(DATA_BYTES, write, flush).await;
    let broker = Credential { uid, gid: uid };
    client.remove(broker, client.root(), &name).await?;
    verdict
}

pub(crate) async fn of_share(session: &dyn Session) -> session_store::Result<bool> {
    let draft = session.create(NewFile::Private).await?;
    ignores_flushes(DATA_BYTES, |data| draft.write(0, data), || draft.flush()).await
}

/// Blocks.
pub(crate) fn of_directory(directory: &Path) -> io::Result<bool> {
    // The file needs a name, because ZFS does not flush a deleted one.
    let path = directory.join(scratch_name());
    let mut options = File::options();
    let file = options
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(&path)?;
    let verdict = run_blocking(
        DATA_BYTES,
        |data| file.write_all_at(data, 0),
        || file.sync_data(),
    );
    std::fs::remove_file(path).and(verdict)
}

/// Tests a LUN that has Baton's layout, and therefore a scratch area. Blocks.
pub(crate) fn of_lun(array: Arc<dyn Array>) -> io::Result<bool> {
    let write = |data: &[u8]| {
        let mut aligned = Buffer::zeroed(data.len());
        aligned.copy_from_slice(data);
        array.write_at(&aligned, SCRATCH_OFFSET)
    };
    run_blocking(LUN_DATA_BYTES, write, || array.flush())
}

fn run_blocking(
    bytes: usize,
    write: impl Fn(&[u8]) -> io::Result<()>,
    flush: impl Fn() -> io::Result<()>,
) -> io::Result<bool> {
    use std::future::ready;
    let test = ignores_flushes(bytes, |data| ready(write(&data)), || ready(flush()));
    futures::FutureExt::now_or_never(test).expect("every step is ready")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flush_that_data_does_not_slow_down_seems_ignored() {
        let verdict = |rounds_us: [(u64, u64); 2]| {
            is_implausible(&rounds_us.map(|(dirty, clean)| FlushTimes {
                dirty: Duration::from_micros(dirty),
                clean: Duration::from_micros(clean),
            }))
        };
        assert!(verdict([(210, 200), (190, 220)]), "nearby");
        assert!(verdict([(20_300, 20_000), (20_200, 20_100)]), "distant");
        assert!(verdict([(90_000, 200), (250, 200)]), "one delay");
        assert!(!verdict([(1_500, 200), (1_400, 220)]), "fast drive");
        assert!(!verdict([(22_000, 20_000), (23_000, 20_100)]), "distant");
        assert!(!verdict([(5_000, 90_000), (5_000, 200)]), "one delay");
    }
}
