//! This host's hold on one disk of a share or pool.
//!
//! ```text
//!            open                  claim · first write
//!  closed ─────────► unlocked ───────────────────────────► locked under a token
//!     ▲                  ▲                                    │          │
//!     │                  └──────── flush, then unlock ────────┘          │
//!     └──────────── the session ends: its clients need a new token ──────┘
//! ```
//!
//! Requests share the state until the storage has answered them, so exclusive access to it drains them.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use cluster_model::Token;
use futures::future::BoxFuture;
use host_util::lock::MutexExt;
use session_store::{File, StoreError};
use storage_disk::lun::wire::Failure;
use tokio::sync::{Mutex, RwLock};

use super::error::failure;
use super::pool::{Pool, Purpose, SignedIn};

/// The time for a live holder to unlock, as it does when its monitor has just exited.
const EVICT_AFTER: Duration = Duration::from_millis(300);
/// The time for the lock to become free after an eviction.
const EVICTION_TIMEOUT: Duration = Duration::from_secs(4);
/// The time for which a guest reads an unlocked disk without a look at its token.
const OWNER_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A claim that waits longer is logged, because its caller may give up before it ends.
const SLOW_DRAIN: Duration = Duration::from_secs(10);
const LOCK_PAUSE: Duration = Duration::from_millis(25);

type Result<T> = std::result::Result<T, Failure>;

pub(super) struct Slot {
    pool: Arc<Pool>,
    name: String,
    state: RwLock<State>,
    /// Held until a flush's failure is recorded, because a server reports lost data to only one of several flushes.
    flushing: Mutex<()>,
    /// The number of locks that were lost so far.
    losses: AtomicU64,
    /// The clients that write the disk or are about to. The last one unlocks it.
    writers: AtomicUsize,
}

#[derive(Default)]
struct State {
    open: Option<(Box<dyn File>, SignedIn)>,
    locked: Option<Token>,
    /// The token of the last lost lock, and the reason.
    lost: (Token, String),
    /// Counts the opens, so that a late error does not close a newer file.
    opens: u64,
}

/// The relation of a request to the lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Access {
    Read,
    Write,
    /// Has nothing to do on an unlocked disk.
    Flush,
}

/// One client's use of a disk as its writer.
pub(super) struct Writer {
    slot: Arc<Slot>,
    /// The losses before this client came, which cannot have cost it a write.
    losses: u64,
    checked: std::sync::Mutex<Instant>,
}

impl Slot {
    pub(super) fn new(pool: Arc<Pool>, name: &str) -> Slot {
        Slot {
            pool,
            name: name.to_owned(),
            state: RwLock::default(),
            flushing: Mutex::default(),
            losses: AtomicU64::new(0),
            writers: AtomicUsize::new(0),
        }
    }

    pub(super) fn writer(self: &Arc<Slot>) -> Writer {
        self.writers.fetch_add(1, Ordering::SeqCst);
        Writer {
            slot: self.clone(),
            losses: self.losses.load(Ordering::SeqCst),
            checked: Instant::now().into(),
        }
    }

    /// Hands the disk over to a session of the current account, by way of a re-key.
    pub(super) async fn leave_old_account(&self) {
        let mut state = self.state.write().await;
        let account = state.open.as_ref().map(|(_, session)| session.account);
        if account.is_some_and(|it| it != self.pool.account()) {
            let locked = state.locked;
            let _ = self.unlock(&mut state).await;
            state.locked = locked;
            self.close(&mut state, "the volume's credentials have changed");
        }
    }

    /// Drops the file. If it was locked, unflushed writes may be gone.
    fn close(&self, state: &mut State, why: &str) {
        state.open = None;
        if let Some(token) = state.locked.take() {
            tracing::warn!(disk = self.name, %token, why, "a disk has lost its session");
            state.lost = (token, why.to_owned());
            self.losses.fetch_add(1, Ordering::SeqCst);
        }
    }

    async fn open(&self, state: &mut State, token: Token) -> Result<()> {
        if (state.open.as_ref()).is_some_and(|(_, it)| !it.session.is_open()) {
            self.close(state, "the server has ended the session");
        }
        while state.open.is_none() {
            let signed_in = self.pool.session(Purpose::Vm(token)).await;
            let signed_in = signed_in.map_err(failure)?;
            let file = signed_in.session.open(&self.name, true).await;
            let file = file.map_err(failure)?;
            if signed_in.account == self.pool.account() {
                (state.open, state.opens) = (Some((file, signed_in)), state.opens + 1);
            }
        }
        Ok(())
    }

    /// Locks the disk under `token`. Only a claim may raise the token.
    async fn lock(&self, state: &mut State, token: Token, is_claim: bool) -> Result<()> {
        let mut locked = self.try_lock(state, token, is_claim).await;
        // An idle session shows its end only when it is used.
        if matches!(locked, Err(Failure::Lost(_))) {
            locked = self.try_lock(state, token, is_claim).await;
        }
        locked.map_err(|error| match error {
            Failure::Lost(why) => Failure::Unavailable(why),
            error => error,
        })
    }

    async fn try_lock(&self, state: &mut State, token: Token, is_claim: bool) -> Result<()> {
        // The claim for a newer token went another way, and has evicted this session.
        if !is_claim && state.locked.is_some_and(|it| it < token) {
            self.close(state, "the disk has a newer fencing token");
        }
        self.open(state, token).await?;
        let (was_locked, Some((file, signed_in))) = (state.locked, &mut state.open) else {
            return Err(Failure::NotFound);
        };
        let check = |present: Token| {
            if present == token || (is_claim && present < token) {
                Ok(())
            } else {
                Err(StoreError::NewerToken(present.0))
            }
        };
        if let Some(present) = was_locked {
            check(present).map_err(failure)?;
        }
        let session = signed_in.session.clone();
        let check_stored = async || {
            let found = session.stat(&self.name).await?;
            check(Token(found.ok_or(StoreError::NotFound)?.token))
        };
        let locked = async {
            // A claim's lookup has just checked the token.
            if !is_claim {
                check_stored().await?;
            }
            let (began, mut evicted) = (Instant::now(), None::<Instant>);
            loop {
                match file.lock(token.0).await {
                    Err(StoreError::Locked(_))
                        if evicted.is_none_or(|it| it.elapsed() < EVICTION_TIMEOUT) => {}
                    locked => return locked,
                }
                // A former owner that evicted its successor would cost it a re-key.
                check_stored().await?;
                if evicted.is_none() && began.elapsed() >= EVICT_AFTER {
                    tracing::warn!(disk = self.name, %token, "evicting the session that has a disk");
                    session.evict(&self.name).await?;
                    evicted = Some(Instant::now());
                } else {
                    tokio::time::sleep(LOCK_PAUSE).await;
                }
            }
        };
        match locked.await {
            Ok(()) => {
                self.pool.share(token, signed_in);
                state.locked = Some(token);
                Ok(())
            }
            Err(error) => {
                if was_locked.is_some() || matches!(error, StoreError::Lost(_)) {
                    self.close(state, &error.to_string());
                }
                Err(match error {
                    StoreError::Lost(why) => Failure::Lost(why),
                    // Any other token would be refused too.
                    StoreError::ReadOnly(why) if is_claim => Failure::Locked(why),
                    error => failure(error),
                })
            }
        }
    }

    async fn unlock(&self, state: &mut State) -> Result<()> {
        let (Some(_), Some((file, _))) = (state.locked, &mut state.open) else {
            return Ok(());
        };
        if let Err(error) = file.flush().await {
            self.close(state, &error.to_string());
            return Err(Failure::Lost(error.to_string()));
        }
        state.locked = None;
        // The data is safe, and the next holder can evict this session.
        if let Err(error) = file.unlock().await {
            self.close(state, &error.to_string());
        }
        Ok(())
    }

    /// Refuses `token` if the storage shows a newer one. A storage that does not answer soon refuses nothing.
    async fn check_stored(&self, token: Token) -> Result<()> {
        let stored = async {
            let session = self.pool.session(Purpose::Metadata).await.ok()?.session;
            session.stat(&self.name).await.ok()?
        };
        match tokio::time::timeout(Duration::from_secs(1), stored).await {
            Ok(Some(found)) if found.token > token.0 => Err(Failure::Refused(Token(found.token))),
            _ => Ok(()),
        }
    }

    /// Tells a client whose lock was lost whether the disk has a new owner.
    async fn explain_loss(&self, token: Token, why: String) -> Failure {
        self.check_stored(token)
            .await
            .err()
            .unwrap_or(Failure::Lost(why))
    }
}

impl Writer {
    /// Opens the disk ahead of a claim, which would otherwise have to sign in during a migration's downtime.
    pub(super) async fn prepare(&self, token: Token) -> Result<()> {
        let mut state = self.slot.state.write().await;
        self.slot.open(&mut state, token).await
    }

    /// On return, no write under an older token can land any more.
    pub(super) async fn claim(&self, token: Token) -> Result<()> {
        let mut turn = pin!(self.slot.state.write());
        let mut state = match tokio::time::timeout(SLOW_DRAIN, &mut turn).await {
            Ok(state) => state,
            Err(_) => {
                tracing::warn!(disk = self.slot.name, %token, "a claim is waiting for earlier requests");
                turn.await
            }
        };
        self.slot.lock(&mut state, token, true).await
    }

    /// Stops a guest that only reads, and therefore has no lock whose loss would show that the disk has a new owner.
    pub(super) async fn check_owner(&self, token: Token) -> Result<()> {
        let is_due = {
            let mut checked = self.checked.locked();
            let is_due = checked.elapsed() >= OWNER_CHECK_INTERVAL;
            *checked = if is_due { Instant::now() } else { *checked };
            is_due
        };
        if is_due && self.slot.state.read().await.locked.is_none() {
            self.slot.check_stored(token).await
        } else {
            Ok(())
        }
    }

    /// Returns the reason why this client must not continue under `token`.
    fn loss(&self, state: &State, token: Token) -> Option<String> {
        let is_hit = self.slot.losses.load(Ordering::SeqCst) > self.losses && token <= state.lost.0;
        is_hit.then(|| state.lost.1.clone())
    }

    pub(super) async fn release(&self, token: Token) -> Result<()> {
        let _flushing = self.slot.flushing.lock().await;
        let mut state = self.slot.state.write().await;
        match (self.loss(&state, token), state.locked) {
            (Some(why), _) => Err(Failure::Lost(why)),
            (None, Some(present)) if present > token => Err(Failure::Refused(present)),
            (None, _) => self.slot.unlock(&mut state).await,
        }
    }

    pub(super) async fn remove(&self, token: Token) -> Result<()> {
        let mut state = self.slot.state.write().await;
        self.slot.lock(&mut state, token, false).await?;
        state.locked = None;
        match state.open.take() {
            Some((file, _session)) => file.remove().await.map_err(failure),
            None => Ok(()),
        }
    }

    /// Runs one request. Returns `None` for a flush that has nothing to do.
    pub(super) async fn run<T>(
        &self,
        (token, access): (Token, Access),
        request: impl for<'f> FnOnce(&'f dyn File) -> BoxFuture<'f, session_store::Result<T>>,
    ) -> Result<Option<T>> {
        let slot = &self.slot;
        let _flushing = match access {
            Access::Flush => Some(slot.flushing.lock().await),
            Access::Read | Access::Write => None,
        };
        let is_ready = |state: &State| match (access, state.locked) {
            (Access::Write | Access::Flush, Some(present)) => present >= token,
            (Access::Read, Some(_)) | (Access::Flush, None) => true,
            (Access::Read, None) => (state.open.as_ref()).is_some_and(|it| it.1.session.is_open()),
            (Access::Write, None) => false,
        };
        let mut state = slot.state.read().await;
        if !is_ready(&state) && self.loss(&state, token).is_none() {
            drop(state);
            let mut changing = slot.state.write().await;
            match access {
                _ if is_ready(&changing) || self.loss(&changing, token).is_some() => {}
                Access::Read => slot.open(&mut changing, token).await?,
                _ => slot.lock(&mut changing, token, false).await?,
            }
            state = changing.downgrade();
        }
        if let Some(why) = self.loss(&state, token) {
            drop(state);
            return Err(slot.explain_loss(token, why).await);
        }
        let file = match (access, state.locked, &state.open) {
            (Access::Write | Access::Flush, Some(present), _) if present != token => {
                return Err(Failure::Refused(present));
            }
            (Access::Flush, None, _) => return Ok(None),
            (_, _, Some((file, _))) => file,
            (_, _, None) => return Err(Failure::NotFound),
        };
        let why = match request(&**file).await {
            Ok(result) => return Ok(Some(result)),
            Err(StoreError::Lost(why)) => why,
            // A server may drop the data that it has failed to flush, and report success the next time.
            Err(error) if access == Access::Flush => error.to_string(),
            Err(error) => return Err(failure(error)),
        };
        let (opens, was_locked) = (state.opens, state.locked.is_some());
        drop(state);
        let mut state = slot.state.write().await;
        if state.opens == opens {
            slot.close(&mut state, &why);
        }
        drop(state);
        Err(if was_locked {
            slot.explain_loss(token, why).await
        } else {
            Failure::Unavailable(why)
        })
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        let slot = self.slot.clone();
        if slot.writers.fetch_sub(1, Ordering::SeqCst) == 1 {
            host_util::spawn(async move {
                let mut state = slot.state.write().await;
                if slot.writers.load(Ordering::SeqCst) == 0 {
                    let _ = slot.unlock(&mut state).await;
                    state.open = None;
                }
            });
        }
    }
}
