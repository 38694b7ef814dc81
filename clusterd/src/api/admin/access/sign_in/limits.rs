//! Limits failed sign-ins per client and per account. An attempt counts until it has succeeded, which also bounds
//! parallel guesses.

use std::hash::Hash;
use std::sync::Mutex;

use cluster_model::Name;
use host_util::lock::MutexExt;
use tonic::{Code, Status};
use web::{ClientKey, Throttle};

use crate::api::admin::error::{has_code, status};
use crate::base::clock::Clock;

const ACCOUNT_FAILURES_MAX: u32 = 10;
const ACCOUNT_WINDOW_MS: u64 = 15 * 60_000;
/// Sessions that one person's tokens can start in a minute. Each is a log entry, which a viewer cannot otherwise cause.
const SESSIONS_PER_MINUTE_MAX: u32 = 120;

/// Each kind of account has its own table, so that a flood of one cannot crowd out another.
#[derive(Clone, Copy)]
pub(super) enum AccountKind {
    Local,
    Directory,
    /// Unknown names are limited too, or the limit would show which exist.
    Unknown,
}

pub(super) struct Limits {
    clock: Clock,
    clients: Mutex<Throttle<ClientKey>>,
    /// Wrong tokens and links, which only need a limit on their records.
    bad_tokens: Mutex<Throttle<ClientKey>>,
    accounts: [Mutex<Throttle<[u8; 32]>>; 3],
    sessions: Mutex<Throttle<Name>>,
}

impl Limits {
    pub(super) fn new(clock: Clock) -> Limits {
        let accounts = || Mutex::new(Throttle::new(ACCOUNT_FAILURES_MAX, ACCOUNT_WINDOW_MS));
        Limits {
            clock,
            clients: Mutex::default(),
            bad_tokens: Mutex::default(),
            accounts: [accounts(), accounts(), accounts()],
            sessions: Mutex::new(Throttle::new(SESSIONS_PER_MINUTE_MAX, 60_000)),
        }
    }

    /// Counts an attempt. A client of the Unix socket has no key.
    pub(super) fn count_client(&self, key: Option<ClientKey>) -> Result<(), Status> {
        let what = "failed sign-ins from this address";
        key.map_or(Ok(()), |key| self.count(&self.clients, key, what))
    }

    pub(super) fn forgive_client(&self, key: Option<ClientKey>) {
        if let Some(key) = key {
            self.clients.locked().forgive(&key);
        }
    }

    /// Counts a wrong token or link, and returns whether it may still be recorded.
    pub(super) fn count_bad_token(&self, key: Option<ClientKey>) -> bool {
        key.is_none_or(|key| self.count(&self.bad_tokens, key, "").is_ok())
    }

    pub(super) fn count_session(&self, user: &Name) -> Result<(), Status> {
        self.count(&self.sessions, user.clone(), "new sessions of this user")
    }

    pub(super) async fn of_account<T>(
        &self,
        kind: AccountKind,
        account: &str,
        attempt: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, Status> {
        let throttle = &self.accounts[kind as usize];
        let key = proto::tls::sha256(account.as_bytes());
        self.count(throttle, key, "failed sign-ins for this account")?;
        let result = attempt.await;
        if !result.as_ref().is_err_and(counts) {
            throttle.locked().forgive(&key);
        }
        result
    }

    fn count<K: Eq + Hash>(
        &self,
        throttle: &Mutex<Throttle<K>>,
        key: K,
        what: &str,
    ) -> Result<(), Status> {
        let mut throttle = throttle.locked();
        // Read under the lock: a time before the start of another window would end that window.
        let now_ms = self.clock.boottime_ns() / 1_000_000;
        if let Some(left_ms) = throttle.blocked_ms(&key, now_ms) {
            let minutes = left_ms.div_ceil(60_000);
            let message = format!("too many {what}; try again in {minutes} min");
            return Err(status(Code::ResourceExhausted, "E-THROTTLED", message));
        }
        throttle.record_failure(key, now_ms);
        Ok(())
    }
}

/// Whether a refusal is the client's fault.
pub(super) fn counts(refusal: &Status) -> bool {
    matches!(
        refusal.code(),
        Code::Unauthenticated | Code::PermissionDenied
    ) || has_code(refusal, "E-THROTTLED")
}
