//! Tests whether a server evicts sessions: a second session takes a scratch disk from one that keeps writing.

use std::time::{Duration, SystemTime};

use bytes::Bytes;
use futures::future::{join, join_all};
use session_store::{File, NewFile, Result, Session, StoreError};

use super::pool::Pool;

const PREFIX: &str = ".fence-test-";
const BLOCK_BYTES: usize = 4096;
const WRITERS: usize = 4;
/// The time that the lock may take to become free, and that the old session may keep writing afterwards.
const PATIENCE: Duration = Duration::from_secs(3);
/// A scratch disk of this age is left from an interrupted test.
const ABANDONED_S: u64 = 3600;

/// The result of each check, with its description.
pub(super) type Checks = Vec<(bool, String)>;

/// Performs up to `swaps` takeovers, and returns the checks of the last one. Fails if the test could not run.
///
/// The caller has just signed in, so a suspension that the log has yet to lift does not apply.
pub(super) async fn run(pool: &Pool, swaps: u32) -> Result<Checks> {
    let now = SystemTime::UNIX_EPOCH
        .elapsed()
        .unwrap_or_default()
        .as_secs();
    let name = format!("{PREFIX}{now}-{:08x}", rand::random::<u32>());
    let setup_session = pool.sign_in(true).await?.session;
    let (size_bytes, token) = ((WRITERS * BLOCK_BYTES) as u64, 1);
    let draft = setup_session
        .create(NewFile::Disk { size_bytes, token })
        .await?;
    draft.publish(&name, size_bytes, false).await?;
    let mut checks = Ok(Checks::new());
    for token in (1..).step_by(2).take(swaps as usize) {
        if checks
            .as_ref()
            .is_ok_and(|it| it.iter().all(|check| check.0))
        {
            checks = swap(pool, &name, token).await;
        }
    }
    let made = |name: &str| {
        name.strip_prefix(PREFIX)?
            .split('-')
            .next()?
            .parse::<u64>()
            .ok()
    };
    let disks = setup_session.list_disks().await.unwrap_or_default();
    let is_left = |it: &String| *it == name || made(it).is_some_and(|at| at + ABANDONED_S < now);
    for name in disks.into_iter().map(|(name, _)| name).filter(is_left) {
        if let Err(error) = remove(&*setup_session, &name).await {
            tracing::warn!(name, %error, "cannot remove a scratch disk");
        }
    }
    checks
}

async fn remove(session: &dyn Session, name: &str) -> Result<()> {
    let mut file = session.open(name, true).await?;
    take(session, &mut *file, name, cluster_model::Token::LIMIT - 1).await?;
    file.remove().await
}

async fn take(session: &dyn Session, file: &mut dyn File, name: &str, token: u32) -> Result<()> {
    let began = tokio::time::Instant::now();
    loop {
        match file.lock(token).await {
            Err(StoreError::Locked(_)) if began.elapsed() < PATIENCE => session.evict(name).await?,
            locked => return locked,
        }
        tokio::task::yield_now().await;
    }
}

async fn swap(pool: &Pool, name: &str, token: u32) -> Result<Checks> {
    let (old, new) = (pool.sign_in(true).await?, pool.sign_in(true).await?);
    let mut holder = old.session.open(name, true).await?;
    let mut taker = new.session.open(name, true).await?;
    take(&*old.session, &mut *holder, name, token).await?;
    let [stale, fresh] = [1, 2].map(|byte| Bytes::from(vec![byte; BLOCK_BYTES]));
    let offsets = (0..WRITERS).map(|it| (it * BLOCK_BYTES) as u64);
    holder.write(0, stale.clone()).await?;

    let stop = tokio_util::sync::CancellationToken::new();
    let flood =
        join_all(offsets.clone().map(|offset| {
            let (holder, stale, stop) = (&holder, &stale, &stop);
            async move {
                while !stop.is_cancelled() && holder.write(offset, stale.clone()).await.is_ok() {}
            }
        }));
    let takeover = async {
        let _stop = stop.clone().drop_guard();
        take(&*new.session, &mut *taker, name, token + 1).await?;
        for offset in offsets {
            taker.write(offset, fresh.clone()).await?;
        }
        taker.flush().await
    };
    let evicts = "a new session evicts the holder of a disk, and locks it";
    match join(flood, takeover).await.1 {
        Ok(()) => {}
        Err(StoreError::Locked(why)) => return Ok(vec![(false, format!("{evicts}: {why}"))]),
        Err(error) => return Err(error),
    }
    let is_refused = holder.write(0, stale).await.is_err() && holder.zero(0, 512).await.is_err();
    let data = taker.read(0, (WRITERS * BLOCK_BYTES) as u32).await?;
    let is_intact = data.chunks(BLOCK_BYTES).all(|block| block == fresh);
    taker.unlock().await?;
    let relocked = taker.lock(token).await;
    let checks = [
        (true, evicts),
        (
            is_refused,
            "the evicted session can neither write nor discard",
        ),
        (is_intact, "no write in progress lands after the takeover"),
        (
            matches!(relocked, Err(StoreError::NewerToken(_))),
            "the former fencing token cannot lock the disk again",
        ),
    ];
    Ok(checks.map(|(is_ok, what)| (is_ok, what.to_owned())).into())
}
