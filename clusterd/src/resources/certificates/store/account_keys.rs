//! Encrypts the secrets of storage accounts, and keeps their keys on this node's disk.
//!
//! Each secret has its own key, so a node that has left the cluster cannot read later secrets from a backup.

use std::path::Path;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use cluster_model::replicated::state::{Account, SignInMethod};
use tokio::sync::watch;

use super::{CertificateStore, CertificateStoreError, read, write};
use crate::resources::certificates::authority::AuthorityError;
use crate::resources::certificates::sealed::{SealError, SealingKey, random};

const FILE: &str = "account-keys";
const CONTEXT: &str = "baton storage account";
/// Former keys open the accounts of a restored backup. Beyond this number, the oldest unused ones are dropped.
const KEYS_MAX: usize = 256;

pub(super) type AccountKey = [u8; 32];

fn name_of(key: &AccountKey) -> String {
    hex::encode(proto::tls::sha256(key))
}

impl CertificateStore {
    pub(super) fn load_account_keys(&self, folder: &Path) -> Result<(), CertificateStoreError> {
        let path = folder.join(FILE);
        let Some(text) = read(&path)? else {
            return Ok(());
        };
        let sealed = hex::decode(text).map_err(|_| SealError);
        match sealed.and_then(|it| self.sealing().open(CONTEXT, &it)) {
            Ok(keys) => drop(
                self.inner
                    .account_keys
                    .send_replace(keys.as_chunks().0.to_vec()),
            ),
            // The other nodes have them too.
            Err(error) => tracing::warn!(path = %path.display(), %error, "ignoring a damaged file"),
        }
        Ok(())
    }

    pub(crate) fn watch_account_keys(&self) -> watch::Receiver<Vec<AccountKey>> {
        self.inner.account_keys.subscribe()
    }

    pub(crate) fn account_key(&self, account: &Account) -> Option<AccountKey> {
        let keys = self.inner.account_keys.borrow();
        keys.iter().rfind(|it| name_of(it) == account.key).copied()
    }

    /// Saves a key durably. `is_used` tells by its name whether a key must stay.
    pub(crate) fn keep_account_key(
        &self,
        key: AccountKey,
        is_used: impl Fn(&str) -> bool,
    ) -> Result<(), CertificateStoreError> {
        let mut saved = Ok(());
        self.inner.account_keys.send_if_modified(|known| {
            let mut keys = known.clone();
            if keys.len() >= KEYS_MAX
                && let Some(oldest) = keys.iter().position(|it| !is_used(&name_of(it)))
            {
                keys.remove(oldest);
            }
            keys.push(key);
            saved = self.save_account_keys(&keys).map(|()| *known = keys);
            saved.is_ok()
        });
        saved
    }

    fn save_account_keys(&self, keys: &[AccountKey]) -> Result<(), CertificateStoreError> {
        let Some(folder) = &self.inner.folder else {
            return Ok(());
        };
        let sealed = self.sealing().seal(CONTEXT, keys.as_flattened());
        let sealed = sealed.map_err(AuthorityError::from)?;
        write(&folder.join(FILE), hex::encode(sealed).as_bytes())
    }

    /// Encrypts a secret with a new key, and saves that.
    pub(crate) fn seal_account(
        &self,
        (user, method, secret): (&str, SignInMethod, &[u8]),
        is_used: impl Fn(&str) -> bool,
    ) -> Result<Account, CertificateStoreError> {
        let key = random().map_err(AuthorityError::from)?;
        let sealed = SealingKey::derived(&key, CONTEXT.as_bytes()).seal(user, secret);
        let sealed = BASE64_STANDARD.encode(sealed.map_err(AuthorityError::from)?);
        self.keep_account_key(key, is_used)?;
        Ok(Account {
            user: user.to_owned(),
            method,
            key: name_of(&key),
            sealed,
        })
    }

    /// Returns an account's secret, if this node has its key.
    pub(crate) fn open_account(&self, account: &Account) -> Option<Vec<u8>> {
        open(&self.account_key(account)?, account)
    }

    /// Returns the key in `bytes`, if it is the account's.
    pub(crate) fn parse_account_key(account: &Account, bytes: &[u8]) -> Option<AccountKey> {
        bytes
            .try_into()
            .ok()
            .filter(|key| name_of(key) == account.key)
    }
}

fn open(key: &AccountKey, account: &Account) -> Option<Vec<u8>> {
    let sealed = BASE64_STANDARD.decode(&account.sealed).ok()?;
    let key = SealingKey::derived(key, CONTEXT.as_bytes());
    key.open(&account.user, &sealed).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_opens_only_where_its_key_is_and_outlasts_later_ones() {
        let [here, there] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let store = CertificateStore::open(here.path()).unwrap();
        let secret = ("baton", SignInMethod::Password, b"hunter2".as_slice());
        let first = store.seal_account(secret, |_| false).unwrap();
        for _ in 0..KEYS_MAX + 1 {
            store.seal_account(secret, |key| key == first.key).unwrap();
        }
        let restarted = CertificateStore::open(here.path()).unwrap();
        assert_eq!(restarted.open_account(&first).unwrap(), b"hunter2");
        assert_eq!(restarted.watch_account_keys().borrow().len(), KEYS_MAX);
        let other = CertificateStore::open(there.path()).unwrap();
        assert_eq!(other.open_account(&first), None);
    }
}
