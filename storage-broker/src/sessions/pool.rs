//! Signs in to a share or pool. Each VM has its own session, so that evicting it disturbs no other.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use cluster_model::Token;
use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use host_util::lock::MutexExt;
use session_store::{Result, Session, Storage, StoreError};
use smb_store::may_lock_account;
use storage_disk::volume::{IDENTITY_BYTES_MAX, IDENTITY_FILE, Identity};

/// The pause after a refused sign-in. Active Directory forgets failed attempts after 30 minutes by default.
const REFUSAL_PAUSE: Duration = Duration::from_secs(35 * 60);
/// The pause after a refusal that cannot lock the account.
const HARMLESS_PAUSE: Duration = Duration::from_secs(3);
/// The time for which another failure also answers the next callers.
const FAILURE_PAUSE: Duration = Duration::from_millis(250);
/// The time for which a VM's unused session stays, because the next step of a start or merge needs it again.
const LINGER: Duration = Duration::from_secs(10);

const NO_ACCOUNT: &str = "this node lacks the volume's credentials; it fetches their key from the other nodes, and if none has it, enter them again with `clusterctl volume set` and --user, --keytab or --keyring";

/// Receives the server's refusal of the account, or `None` when it accepts the account again.
pub(crate) type Verdicts = Arc<dyn Fn(Option<&str>) + Send + Sync>;

/// A volume's sign-in policy, from the log.
#[derive(Clone, Default)]
pub(crate) struct Policy {
    /// The volume's UUID, which every new session checks; empty until the volume is recorded.
    pub(crate) uuid: String,
    /// Whether the log records a refusal of the account.
    pub(crate) is_refused: bool,
    /// The refusal that another node has met, if this one must not sign in.
    pub(crate) suspension: Option<String>,
    pub(crate) verdicts: Option<Verdicts>,
}

/// The user of a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Purpose {
    /// Probes and lookups, which must not wait behind data.
    Metadata,
    /// New files, and reads beside a disk's owner.
    Bulk,
    /// The files of the VM that has this token.
    Vm(Token),
}

/// A session, and the number of the credentials with which it signed in.
#[derive(Clone)]
pub(super) struct SignedIn {
    pub(super) session: Arc<dyn Session>,
    pub(super) account: u64,
    /// Counts the users, because a session's files may hold references to it too.
    users: Arc<()>,
}

struct Entry {
    attempt: Shared<BoxFuture<'static, Result<SignedIn>>>,
    used: Instant,
}

pub(super) struct Pool {
    can_lock_account: bool,
    state: Mutex<State>,
}

struct State {
    storage: Result<Arc<dyn Storage>>,
    account: u64,
    policy: Policy,
    /// The end of the pause after a refused sign-in, and the reason.
    refusal: Option<(Instant, String)>,
    sessions: HashMap<Purpose, Entry>,
    /// Whether the newest session has write access.
    is_writable: bool,
}

impl Entry {
    fn is_usable(&self) -> bool {
        match self.attempt.peek() {
            None => true,
            Some(Ok(it)) => it.session.is_open(),
            Some(Err(_)) => self.used.elapsed() < FAILURE_PAUSE,
        }
    }
}

impl Pool {
    pub(super) fn new(can_lock_account: bool) -> Pool {
        Pool {
            can_lock_account,
            state: Mutex::new(State {
                storage: Err(StoreError::Unavailable(NO_ACCOUNT.into())),
                account: 0,
                policy: Policy::default(),
                refusal: None,
                sessions: HashMap::new(),
                is_writable: true,
            }),
        }
    }

    pub(super) fn replace(&self, storage: Result<Arc<dyn Storage>>) {
        let mut state = self.state.locked();
        (state.storage, state.account, state.refusal) = (storage, state.account + 1, None);
        state.sessions.clear();
    }

    pub(super) fn forget_storage(&self) {
        let mut state = self.state.locked();
        (state.storage, state.refusal) = (Err(StoreError::Unavailable(NO_ACCOUNT.into())), None);
    }

    pub(super) fn set_policy(&self, policy: Policy) {
        let mut state = self.state.locked();
        if state.policy.is_refused && !policy.is_refused {
            state.refusal = None;
        }
        state.policy = policy;
    }

    pub(super) fn account(&self) -> u64 {
        self.state.locked().account
    }

    pub(super) fn is_writable(&self) -> bool {
        self.state.locked().is_writable
    }

    pub(super) fn is_recorded(&self) -> bool {
        !self.state.locked().policy.uuid.is_empty()
    }

    /// Returns the session for a purpose. Concurrent callers share one attempt, which outlives them.
    pub(super) async fn session(self: &Arc<Pool>, purpose: Purpose) -> Result<SignedIn> {
        let attempt = {
            let mut state = self.state.locked();
            let known = state.sessions.get(&purpose).filter(|it| it.is_usable());
            known.map(|it| it.attempt.clone()).unwrap_or_else(|| {
                let pool = self.clone();
                let attempt = async move { pool.sign_in(false).await }.boxed().shared();
                let (entry, used) = (attempt.clone(), Instant::now());
                host_util::spawn(attempt.clone());
                self.keep(
                    &mut state,
                    purpose,
                    Entry {
                        attempt: entry,
                        used,
                    },
                );
                attempt
            })
        };
        attempt.await
    }

    /// Restarts the timeouts of a VM's session, if it has one.
    pub(super) fn keep_waiting(&self, token: Token) {
        let state = self.state.locked();
        let entry = state.sessions.get(&Purpose::Vm(token));
        if let Some(Ok(it)) = entry.and_then(|it| it.attempt.peek()) {
            it.session.keep_waiting();
        }
    }

    /// Lets the files that a VM opens under a new token share its session.
    pub(super) fn share(self: &Arc<Pool>, token: Token, session: &SignedIn) {
        let (mut state, purpose) = (self.state.locked(), Purpose::Vm(token));
        if state.account == session.account && !state.sessions.contains_key(&purpose) {
            let attempt = std::future::ready(Ok(session.clone())).boxed().shared();
            attempt.clone().now_or_never();
            let is_older = |entry: &Entry| {
                let known = entry.attempt.peek().and_then(|it| it.as_ref().ok());
                known.is_some_and(|it| Arc::ptr_eq(&it.users, &session.users))
            };
            state.sessions.retain(|_, entry| !is_older(entry));
            let used = Instant::now();
            self.keep(&mut state, purpose, Entry { attempt, used });
        }
    }

    /// Stores a session. That of a VM is dropped once it has had no user for a while.
    fn keep(self: &Arc<Pool>, state: &mut State, purpose: Purpose, entry: Entry) {
        let is_new = state.sessions.insert(purpose, entry).is_none();
        if is_new && matches!(purpose, Purpose::Vm(_)) {
            let pool = Arc::downgrade(self);
            host_util::spawn(async move {
                tokio::time::sleep(LINGER).await;
                while pool.upgrade().is_some_and(|it| it.keeps(purpose)) {
                    tokio::time::sleep(LINGER).await;
                }
            });
        }
    }

    fn keeps(&self, purpose: Purpose) -> bool {
        let mut state = self.state.locked();
        let is_used = |entry: &Entry| match entry.attempt.peek() {
            None => true,
            Some(Ok(it)) => Arc::strong_count(&it.users) > 1,
            Some(Err(_)) => false,
        };
        let is_kept = state.sessions.get(&purpose).is_some_and(is_used);
        if !is_kept {
            state.sessions.remove(&purpose);
        }
        is_kept
    }

    /// Returns the storage, unless an attempt could lock the account.
    fn storage(&self, is_requested: bool) -> Result<(Arc<dyn Storage>, u64)> {
        let state = self.state.locked();
        let refusal = state.refusal.as_ref();
        let refusal = refusal.filter(|(until, _)| Instant::now() < *until);
        let refusal = refusal.map(|(_, why)| why.as_str());
        if refusal.is_some() && !is_requested {
            // The first report may not have reached the log.
            state.report(refusal);
        }
        match refusal.or(state.policy.suspension.as_deref()) {
            Some(why) if !is_requested && !may_lock_account(why) => {
                Err(StoreError::Rejected(why.into()))
            }
            Some(why) if !is_requested => Err(StoreError::Rejected(format!(
                "{why}; sign-ins are suspended until `clusterctl volume set` changes the credentials, or `clusterctl volume check` succeeds"
            ))),
            _ => Ok((state.storage.clone()?, state.account)),
        }
    }

    /// Opens a session that nobody shares. One that an administrator has requested passes a suspension.
    pub(super) async fn sign_in(&self, is_requested: bool) -> Result<SignedIn> {
        let (storage, account) = self.storage(is_requested)?;
        let session = storage.connect().await;
        self.record(account, session.as_ref().err());
        let (session, uuid) = (session?, self.state.locked().policy.uuid.clone());
        // A server whose file system is not mounted shows an empty directory, in which every disk seems deleted.
        if !uuid.is_empty()
            && identity(&*session)
                .await?
                .is_none_or(|it| it.volume_uuid != uuid)
        {
            return Err(StoreError::Unavailable(format!(
                "its {IDENTITY_FILE} is missing or belongs to another volume; check that the server has the right storage there"
            )));
        }
        let mut state = self.state.locked();
        if session.is_writable() && !state.is_writable {
            state
                .sessions
                .retain(|purpose, _| matches!(purpose, Purpose::Vm(_)));
        }
        state.is_writable = session.is_writable();
        let users = Arc::default();
        Ok(SignedIn {
            session,
            account,
            users,
        })
    }

    fn record(&self, account: u64, error: Option<&StoreError>) {
        let mut state = self.state.locked();
        match error {
            _ if state.account != account || !self.can_lock_account => {}
            Some(StoreError::Rejected(why)) => {
                let pause = if may_lock_account(why) {
                    REFUSAL_PAUSE
                } else {
                    HARMLESS_PAUSE
                };
                state.refusal = Some((Instant::now() + pause, why.clone()));
                state.report(Some(why));
            }
            Some(_) => {}
            None => {
                state.refusal = None;
                state.report(None);
            }
        }
    }

    /// Tries a refused account whenever that is allowed. The other nodes wait for this one, even if it needs no session.
    /// Likewise, only a new session learns that a share is writable again.
    pub(super) async fn retry_refusals(&self) {
        loop {
            tokio::time::sleep(HARMLESS_PAUSE).await;
            let is_refused = self.state.locked().policy.is_refused;
            if (is_refused || !self.is_writable())
                && let Err(error) = self.sign_in(false).await
            {
                tracing::debug!(%error, "cannot sign in yet");
            }
        }
    }

    pub(super) async fn tidy(&self) {
        let tidied = async {
            self.sign_in(false).await?;
            self.storage(false)?.0.tidy().await
        };
        if self.is_recorded()
            && let Err(error) = tidied.await
        {
            tracing::debug!(%error, "cannot remove the leftovers of ended sessions");
        }
    }
}

impl State {
    fn report(&self, refusal: Option<&str>) {
        if self.policy.is_refused != refusal.is_some()
            && let Some(verdicts) = &self.policy.verdicts
        {
            verdicts(refusal);
        }
    }
}

/// Reads a volume's identity file.
pub(super) async fn identity(session: &dyn Session) -> Result<Option<Identity>> {
    let read = async {
        let file = session.open(IDENTITY_FILE, false).await?;
        file.read(0, IDENTITY_BYTES_MAX as u32).await
    };
    match read.await {
        Err(StoreError::NotFound) => Ok(None),
        content => Identity::from_json(&content?).map_err(|error| {
            StoreError::Unavailable(format!("its {IDENTITY_FILE} is invalid: {error}"))
        }),
    }
}
