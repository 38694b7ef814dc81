//! Limits failed sign-ins per client and per account. An attempt counts until it has succeeded, which also bounds
//! parallel guesses.

use std::hash::Hash;
use std::sync::Mutex;

use host_util::lock::MutexExt;
use tonic::{Code, Status};
use web::{ClientKey, Throttle};

use crate::admin::error::{has_code, status};

const ACCOUNT_FAILURES_MAX: u32 = 10;
const ACCOUNT_WINDOW_MS: u64 = 15 * 60_000;

pub(super) struct Limits {
    clients: Mutex<Throttle<ClientKey>>,
    accounts: Mutex<Throttle<String>>,
    /// Unknown names are limited alike, so that the limit reveals no account. They are kept apart, so that a flood of
    /// them cannot crowd out the real accounts.
    unknown: Mutex<Throttle<[u8; 32]>>,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            clients: Mutex::default(),
            accounts: Mutex::new(Throttle::new(ACCOUNT_FAILURES_MAX, ACCOUNT_WINDOW_MS)),
            unknown: Mutex::new(Throttle::new(ACCOUNT_FAILURES_MAX, ACCOUNT_WINDOW_MS)),
        }
    }
}

impl Limits {
    /// Counts an attempt. A client of the Unix socket has no key.
    pub(super) fn count_client(&self, key: Option<ClientKey>, now_ms: u64) -> Result<(), Status> {
        key.map_or(Ok(()), |key| {
            count(&self.clients, key, now_ms, "from this address")
        })
    }

    pub(super) fn forgive_client(&self, key: Option<ClientKey>) {
        if let Some(key) = key {
            self.clients.locked().forgive(&key);
        }
    }

    pub(super) async fn of_account<T>(
        &self,
        account: String,
        now_ms: u64,
        attempt: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, Status> {
        count(&self.accounts, account.clone(), now_ms, "for this account")?;
        let result = attempt.await;
        if !result.as_ref().is_err_and(counts) {
            self.accounts.locked().forgive(&account);
        }
        result
    }

    pub(super) async fn of_unknown<T>(
        &self,
        name: &str,
        now_ms: u64,
        attempt: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, Status> {
        let key = proto::tls::sha256(name.as_bytes());
        count(&self.unknown, key, now_ms, "for this account")?;
        attempt.await
    }
}

/// Whether a refusal is the client's fault.
pub(super) fn counts(refusal: &Status) -> bool {
    matches!(
        refusal.code(),
        Code::Unauthenticated | Code::PermissionDenied
    ) || has_code(refusal, "E-THROTTLED")
}

fn count<K: Eq + Hash>(
    throttle: &Mutex<Throttle<K>>,
    key: K,
    now_ms: u64,
    whose: &str,
) -> Result<(), Status> {
    let mut throttle = throttle.locked();
    if let Some(left_ms) = throttle.blocked_ms(&key, now_ms) {
        let minutes = left_ms.div_ceil(60_000);
        let message = format!("too many failed sign-ins {whose}; try again in {minutes} min");
        return Err(status(Code::ResourceExhausted, "E-THROTTLED", message));
    }
    throttle.record_failure(key, now_ms);
    Ok(())
}
