//! Remembers which contexts belong to `clusterctl login`, and for which user and cluster.
//!
//! The session's token is in the context, like any other. These records are in `logins.toml` beside the contexts, because
//! earlier releases refuse a contexts file with further keys.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use proto::token::AccessToken;
use serde::{Deserialize, Serialize};

use crate::client::CliError;
use crate::contexts::Contexts;
use crate::private_file;

/// The same as for the contexts, whose entries are larger.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// The last sign-in of a context.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Login {
    /// The name as the user typed it.
    pub user: String,
    /// Keeps the root pinned after `logout` has removed the token.
    pub ca_sha256: String,
    pub token_id: String,
}

/// The contexts, with their sign-ins.
#[derive(Debug, Default)]
pub(crate) struct Logins {
    pub contexts: Contexts,
    records: BTreeMap<String, Login>,
}

impl Logins {
    /// Reads the contexts file at `path`, and the records beside it.
    pub(crate) fn load(path: &Path) -> Result<Logins, CliError> {
        let contexts = Contexts::load(path)?;
        let path = records_path(path);
        let text = private_file::read(&path, FILE_BYTES_MAX).map_err(CliError::local)?;
        let records = toml::from_str(&text.unwrap_or_default()).map_err(|_| {
            let path = path.display();
            CliError::Local(format!("{path} is damaged; remove it, and sign in again"))
        })?;
        Ok(Logins { contexts, records })
    }

    /// Writes both files. If only the contexts are written, the session counts as an access token, which is safe.
    pub(crate) fn save(&self, path: &Path) -> Result<(), CliError> {
        self.contexts.save(path)?;
        let names = self.records.keys();
        let current = names.filter_map(|name| Some((name, self.login(name)?)));
        let current: BTreeMap<&String, &Login> = current.collect();
        let text = toml::to_string_pretty(&current).map_err(CliError::local)?;
        let path = records_path(path);
        private_file::write(&path, text.as_bytes())
            .map_err(|error| CliError::Local(format!("cannot write {}: {error}", path.display())))
    }

    /// Records that a context's token is the session of `user`.
    pub(crate) fn record(&mut self, name: &str, user: &str, token: &AccessToken) {
        let login = Login {
            user: user.to_owned(),
            ca_sha256: token.ca_sha256.clone(),
            token_id: token.id.clone(),
        };
        self.records.insert(name.to_owned(), login);
    }

    /// Returns a context's sign-in, unless the context has since been removed or given another token.
    pub(crate) fn login(&self, name: &str) -> Option<&Login> {
        let token = self.contexts.contexts.get(name)?.access().ok()?;
        let login = self.records.get(name)?;
        token
            .is_none_or(|token| token.id == login.token_id)
            .then_some(login)
    }

    /// Whether a context has a token that is not a session.
    pub(crate) fn has_access_token(&self, name: &str) -> bool {
        let entry = self.contexts.contexts.get(name);
        entry.is_some_and(|entry| entry.token.is_some()) && self.login(name).is_none()
    }

    /// Returns the fingerprint of the root certificate that a context pins.
    pub(crate) fn root(&self, name: &str) -> Option<[u8; 32]> {
        match self.contexts.contexts.get(name)?.access().ok()? {
            Some(token) => token.root().ok(),
            None => hex::decode(&self.login(name)?.ca_sha256)
                .ok()?
                .try_into()
                .ok(),
        }
    }
}

fn records_path(contexts: &Path) -> PathBuf {
    contexts.with_file_name("logins.toml")
}

#[cfg(test)]
mod tests {
    use proto::token::Secret;

    use super::*;
    use crate::client::Endpoint;
    use crate::contexts::Entry;

    #[test]
    fn a_record_applies_only_to_its_own_session() {
        let token = |id: &str| AccessToken {
            ca_sha256: "ab".repeat(32),
            id: id.into(),
            secret: Secret::new(&[7; 32]),
        };
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("config.toml");
        let with_token = |mut logins: Logins, token| {
            let servers = "n1:7440".to_owned();
            let entry = Entry::of(&Endpoint { servers, token });
            logins.contexts.put("lab.example", entry);
            logins.save(&path).unwrap();
            Logins::load(&path).unwrap()
        };
        let mut logins = Logins::load(&path).unwrap();
        logins.record("lab.example", "CORP\\ann", &token("session"));
        let signed_in = with_token(logins, Some(token("session")));
        assert!(!signed_in.has_access_token("lab.example"));

        let signed_out = with_token(signed_in, None);
        assert_eq!(signed_out.login("lab.example").unwrap().user, "CORP\\ann");
        assert_eq!(signed_out.root("lab.example"), Some([0xab; 32]));

        let replaced = with_token(signed_out, Some(token("other")));
        assert!(replaced.has_access_token("lab.example") && replaced.records.is_empty());
    }
}
