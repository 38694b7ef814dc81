//! The steps that only SMB shares and RBD pools need: their credentials, and disks that other programs have made.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use cluster_model::replicated::level::STORAGE_ACCOUNTS;
use cluster_model::replicated::state::SignInMethod;
use cluster_model::{ClusterState, Command, Rejection, Volume, VolumeId, VolumeKind};
use proto::admin::StorageCredentials;
use proto::broker::{Account, ListedDisk, SignInReply, SignInRequest, account::Secret};
use storage_disk::volume::{SessionUrl, VolumeAddress};
use tonic::{Code, Status};

use crate::api::admin::error::{invalid, rejected, status};
use crate::api::admin::service::{AdminService, ChangeRequest};
use crate::resources::host::accounts;
use crate::resources::host::broker::{Broker, BrokerError};

/// The limits on a user's name, and on a secret. A computer account's keytab has about 5 KiB.
const USER_BYTES_MAX: usize = 512;
const SECRET_BYTES_MAX: usize = 16 << 10;

/// Checks that a request has credentials if and only if its address needs them.
pub(in crate::api::admin) fn parse(
    url: &str,
    credentials: Option<StorageCredentials>,
) -> Result<Option<Account>, Status> {
    let given = credentials.unwrap_or_default();
    let url = match url.parse::<VolumeAddress>() {
        Ok(url) => url.into_session(),
        Err(error) if VolumeKind::of(url).has_account() => {
            return Err(invalid(error.to_string()));
        }
        // The probe reports any other malformed address, with the error code that scripts know.
        Err(_) => None,
    };
    let secrets = [&given.password, &given.keytab, &given.keyring];
    if given.user.len() > USER_BYTES_MAX || given.user.contains(user_text::escape::is_control) {
        return Err(invalid(format!(
            "the user's name must have at most {USER_BYTES_MAX} bytes, and no control characters"
        )));
    }
    let secret = match (&url, secrets.map(|it| !it.is_empty())) {
        (None, [false, false, false]) if given.user.is_empty() => return Ok(None),
        (None, _) => Err("only an SMB share or RBD pool takes credentials"),
        (Some(SessionUrl::Smb(_)), [true, false, false]) if !given.user.trim().is_empty() => {
            Ok(Secret::Password(given.password))
        }
        (Some(SessionUrl::Smb(_)), [false, true, false]) => {
            let keytab = BASE64_STANDARD.decode(given.keytab.replace(char::is_whitespace, ""));
            (keytab.map(Secret::Keytab)).map_err(|_| "the keytab must be in Base64")
        }
        (Some(SessionUrl::Smb(_)), _) => Err(
            "an SMB share needs either a user and password (--user NAME) or a keytab (--keytab FILE)",
        ),
        (Some(SessionUrl::Rbd(_)), [false, false, true]) => Ok(Secret::CephKey(
            user_text::ceph_keyring::normalize(&given.keyring),
        )),
        (Some(SessionUrl::Rbd(_)), _) => {
            Err("an RBD pool needs a Ceph client's keyring (--keyring FILE), and no other secret")
        }
    };
    let secret = secret.map_err(invalid)?;
    if contents(&secret).1.len() > SECRET_BYTES_MAX {
        return Err(invalid(format!(
            "a password, keytab or keyring can have at most {} KiB",
            SECRET_BYTES_MAX >> 10
        )));
    }
    Ok(Some(Account {
        user: given.user.trim().to_owned(),
        secret: Some(secret),
        key: String::new(),
    }))
}

fn contents(secret: &Secret) -> (SignInMethod, &[u8]) {
    match secret {
        Secret::Password(text) => (SignInMethod::Password, text.as_bytes()),
        Secret::Keytab(data) => (SignInMethod::Keytab, data),
        Secret::CephKey(text) => (SignInMethod::CephKey, text.as_bytes()),
    }
}

/// Makes one attempt to sign in. The broker can then reach the storage by its address.
pub(in crate::api::admin) async fn sign_in(
    broker: &Broker,
    url: &str,
    account: &Account,
    writes: bool,
) -> Result<SignInReply, Status> {
    let request = SignInRequest {
        url: url.to_owned(),
        account: Some(account.clone()),
        writes,
    };
    broker.sign_in(request).await.map_err(|error| {
        let why = match &error {
            BrokerError::Refused { status, .. } => status.message().to_owned(),
            error => error.to_string(),
        };
        status(
            Code::FailedPrecondition,
            "E-VOLUME",
            format!("cannot use {url}: {why}"),
        )
    })
}

impl AdminService {
    /// Signs in to storage that is about to be added, if its address needs that, and returns the account.
    pub(in crate::api::admin) async fn try_credentials(
        &self,
        state: &ClusterState,
        url: &str,
        credentials: Option<StorageCredentials>,
    ) -> Result<Option<Account>, Status> {
        let Some(account) = parse(url, credentials)? else {
            return Ok(None);
        };
        if state.level < STORAGE_ACCOUNTS {
            let (needs, level) = (STORAGE_ACCOUNTS, state.level);
            return Err(rejected(state, &Rejection::TooNew { needs, level }));
        }
        sign_in(&self.backend.broker()?, url, &account, true).await?;
        Ok(Some(account))
    }

    /// Encrypts an account, and records it for a volume.
    pub(in crate::api::admin) async fn record_account(
        &self,
        change: &ChangeRequest<'_>,
        volume: VolumeId,
        account: &Account,
    ) -> Result<(), Status> {
        let Some((method, secret)) = account.secret.as_ref().map(contents) else {
            return Ok(());
        };
        let (state, store) = (self.state(), self.cert_store()?);
        let account = store.seal_account((account.user.as_str(), method, secret), |key| {
            accounts::is_used(&state, key)
        });
        let account =
            account.map_err(|error| status(Code::Internal, "E-FAILED", error.to_string()))?;
        let command = Command::SetAccount { volume, account };
        self.propose_part(change, "account", command).await?;
        // The log answers a repeated request without applying it.
        let stored = self
            .state()
            .accounts
            .get(&volume)
            .and_then(|it| store.open_account(&it.account));
        match stored {
            Some(stored) if stored != secret => Err(crate::api::admin::pipeline::other_secret()),
            _ => Ok(()),
        }
    }

    /// Finds an RBD image or a file on a share that has no token yet, and is therefore not listed.
    pub(in crate::api::admin) async fn foreign_disk(
        &self,
        state: &ClusterState,
        volume: &Volume,
        path: &str,
    ) -> Option<ListedDisk> {
        // An SMB server ignores case and trailing dots, and knows short names. None may lead to a recorded file.
        let disks = state
            .vms
            .records()
            .flat_map(|vm| vm.reserved_disks())
            .map(|it| (it.volume, &it.path));
        let mut recorded = disks.chain(state.leftovers.values().map(|it| (it.volume, &it.path)));
        let lower = path.to_lowercase();
        let is_alias = |part: &str| part.contains('~') || part.ends_with(['.', ' ']);
        if path.split('/').any(is_alias)
            || recorded.any(|(id, known)| id == volume.id && known.to_lowercase() == lower)
        {
            return None;
        }
        let broker = self.backend.broker().ok()?;
        Some(ListedDisk {
            path: path.to_owned(),
            size_bytes: broker.size_without_token(state, volume, path).await?,
            token: 0,
        })
    }

    fn cert_store(&self) -> Result<crate::resources::certificates::CertificateStore, Status> {
        let member = self.here()?.0.member();
        Ok(member
            .ok_or(crate::api::admin::BackendError::NoCluster)?
            .keeper
            .clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_must_suit_the_address() {
        let long = "x".repeat(SECRET_BYTES_MAX + 1);
        for (url, [user, password, keytab, keyring], verdict) in [
            ("smb://nas/a", ["me", "hunter2", "", ""], None),
            ("smb://nas/a", ["", "", "BQI=", ""], None),
            ("rbd:vms", ["", "", "", "hunter2"], None),
            ("nfs://nas/a", ["", "", "", ""], None),
            ("smb://nas/a", ["", "hunter2", "", ""], Some("--user")),
            ("smb://nas/a", ["me", "hunter2", "BQI=", ""], Some("either")),
            ("smb://nas/a", ["", "", "hunter2!", ""], Some("Base64")),
            ("smb://nas/a", ["me", &long, "", ""], Some("16 KiB")),
            ("rbd:vms", ["me", "hunter2", "", ""], Some("--keyring")),
            (
                "nfs://nas/a",
                ["me", "hunter2", "", ""],
                Some("only an SMB"),
            ),
        ] {
            let credentials = StorageCredentials {
                user: user.into(),
                password: password.into(),
                keytab: keytab.into(),
                keyring: keyring.into(),
            };
            let debugged = format!("{credentials:?}");
            let parsed = parse(url, Some(credentials));
            assert!(!format!("{debugged}{parsed:?}").contains("hunter2"));
            match verdict {
                None => assert!(parsed.is_ok(), "{url}: {parsed:?}"),
                Some(word) => assert!(parsed.unwrap_err().message().contains(word), "{word}"),
            }
        }
    }
}
