//! The credentials, and the limit on bad attempts.

use std::sync::atomic::{AtomicU64, Ordering};

use session_store::{Result, StoreError};
use smb2::auth::{NtlmAuthenticator, NtlmCredentials};
use tokio::sync::{Mutex, MutexGuard};

use crate::kerberos::Kerberos;
use crate::{SmbConfig, SmbSecret};

pub(crate) struct Account {
    /// The user, for messages.
    pub(crate) name: String,
    pub(crate) method: Method,
    /// The failure of the last attempt. Its lock admits one attempt at a time.
    failure: Mutex<Option<StoreError>>,
    finished_attempts: AtomicU64,
}

pub(crate) enum Method {
    Ntlm(Password),
    Kerberos(Box<Kerberos>),
}

pub(crate) struct Password {
    domain: String,
    user: String,
    password: String,
}

/// The right to present the credentials once.
pub(crate) struct Turn<'a> {
    account: &'a Account,
    failure: MutexGuard<'a, Option<StoreError>>,
}

impl Account {
    pub(crate) fn new(config: &SmbConfig) -> Result<Account> {
        let (name, method) = match &config.secret {
            SmbSecret::Password(password) => {
                let password = Password::new(&config.user, password)?;
                (config.user.clone(), Method::Ntlm(password))
            }
            SmbSecret::Keytab(keytab) => {
                let kerberos = Kerberos::new(config, keytab)?;
                (kerberos.principal(), Method::Kerberos(Box::new(kerberos)))
            }
        };
        Ok(Account {
            name,
            method,
            failure: Mutex::default(),
            finished_attempts: AtomicU64::new(0),
        })
    }

    /// Returns the value to pass to [`Account::turn`] for a sign-in that begins now.
    pub(crate) fn finished_attempts(&self) -> u64 {
        self.finished_attempts.load(Ordering::Acquire)
    }

    /// Waits for other attempts. If one has failed since this sign-in began, its failure is this one's too: after a
    /// server's restart, every VM signs in at once, and an outdated password would lock the account.
    pub(crate) async fn turn(&self, began_after: u64) -> Result<Turn<'_>> {
        let failure = self.failure.lock().await;
        match &*failure {
            Some(error) if self.finished_attempts() > began_after => Err(error.clone()),
            _ => Ok(Turn {
                account: self,
                failure,
            }),
        }
    }

    /// Fails if the last attempt was rejected.
    pub(crate) async fn check_not_rejected(&self) -> Result<()> {
        match &*self.failure.lock().await {
            Some(error @ StoreError::Rejected(_)) => Err(error.clone()),
            _ => Ok(()),
        }
    }
}

impl Turn<'_> {
    pub(crate) fn finish(mut self, outcome: &Result<()>) {
        *self.failure = outcome.clone().err();
        let attempts = &self.account.finished_attempts;
        attempts.fetch_add(1, Ordering::Release);
    }
}

impl Password {
    fn new(user: &str, password: &str) -> Result<Password> {
        // NTLM takes `name@domain` as a user name without a domain.
        let (domain, name) = user.split_once('\\').unwrap_or(("", user));
        if name.is_empty() || name.starts_with('@') || name.contains('\\') {
            return Err(StoreError::Invalid(
                "a password needs a user of the form `name`, `DOMAIN\\name` or `name@domain`"
                    .into(),
            ));
        }
        Ok(Password {
            domain: domain.into(),
            user: name.into(),
            password: password.into(),
        })
    }

    pub(crate) fn authenticator(&self) -> NtlmAuthenticator {
        NtlmAuthenticator::new(NtlmCredentials {
            username: self.user.clone(),
            password: self.password.clone(),
            domain: self.domain.clone(),
        })
    }
}
