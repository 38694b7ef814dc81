//! Keeps the sessions that only this node knows, in memory and on disk, so that they survive a restart of the daemon.
//!
//! A session's file is named after the hash of its cookie, and its token is encrypted with a key derived from the cookie.
//! The files alone therefore give no access.

use std::collections::HashMap;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard};

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use host_util::lock::MutexExt;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};
use serde::{Deserialize, Serialize};
use tokio_util::sync::CancellationToken;

use super::throttle::{ClientKey, Throttle};
use crate::backend::LocalViewer;
use crate::error::ApiError;

/// Sessions on one node.
const SESSIONS_MAX: usize = 2_048;
/// Sessions of one user on one node. A new one ends the oldest, so that one user cannot use up all of them.
const USER_SESSIONS_MAX: usize = 32;

/// A session that is in use.
#[derive(Clone)]
pub struct Session {
    pub authorization: String,
    pub viewer: Option<LocalViewer>,
    pub expires_at_ms: u64,
    pub signed_out: CancellationToken,
}

/// The description of a session.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Record {
    pub user: String,
    pub expires_at_ms: u64,
    /// The ID of a token that was created for this session, and is revoked with it.
    pub own_token: Option<String>,
    /// Whether the session has no token, and acts as a [`LocalViewer`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_local_viewer: bool,
}

#[derive(Serialize, Deserialize)]
struct Entry {
    record: Record,
    encrypted_authorization: String,
    #[serde(skip)]
    signed_out: CancellationToken,
}

/// The sessions of one node, and its failed sign-ins.
pub struct Sessions {
    directory: PathBuf,
    /// By file name.
    entries: Mutex<HashMap<String, Entry>>,
    throttle: Mutex<Throttle<ClientKey>>,
}

impl Sessions {
    /// Loads the sessions in `directory`. A damaged file or an unreadable directory only signs users out.
    pub fn open(directory: PathBuf) -> Sessions {
        let entries = load(&directory).unwrap_or_else(|error| {
            tracing::warn!(%error, directory = %directory.display(), "cannot load the web sessions");
            HashMap::new()
        });
        Sessions {
            directory,
            entries: Mutex::new(entries),
            throttle: Mutex::default(),
        }
    }

    pub fn throttle(&self) -> MutexGuard<'_, Throttle<ClientKey>> {
        self.throttle.locked()
    }

    fn entries(&self) -> MutexGuard<'_, HashMap<String, Entry>> {
        self.entries.locked()
    }

    /// The session with this cookie value.
    pub fn find(&self, cookie: &str, now_ms: u64) -> Option<Session> {
        let entries = self.entries();
        let entry = entries.get(&file_name(cookie))?;
        let mut bytes = URL_SAFE_NO_PAD
            .decode(&entry.encrypted_authorization)
            .ok()?;
        let plain = key(cookie)?
            .open_in_place(nonce(), Aad::empty(), &mut bytes)
            .ok()?;
        (entry.record.expires_at_ms > now_ms).then(|| Session {
            authorization: String::from_utf8_lossy(plain).into_owned(),
            viewer: (entry.record.is_local_viewer).then(|| LocalViewer(entry.record.user.clone())),
            expires_at_ms: entry.record.expires_at_ms,
            signed_out: entry.signed_out.clone(),
        })
    }

    /// Ends expired sessions, and the oldest of `user` if there is no room for another. Returns the ended ones.
    pub fn make_room(&self, user: &str, now_ms: u64) -> Vec<Record> {
        let mut by_age: Vec<(Record, String)> = {
            let entries = self.entries();
            entries
                .iter()
                .map(|(name, entry)| (entry.record.clone(), name.clone()))
                .collect()
        };
        by_age.sort_by_key(|(record, _)| std::cmp::Reverse(record.expires_at_ms));
        let mut of_user = 0;
        by_age.retain(|(record, _)| {
            of_user += usize::from(record.user == user);
            record.expires_at_ms <= now_ms || (record.user == user && of_user >= USER_SESSIONS_MAX)
        });
        by_age
            .iter()
            .filter_map(|(_, name)| self.remove_file(name))
            .collect()
    }

    /// Starts a session, and returns its cookie value.
    pub fn create(&self, record: Record, authorization: &str) -> Result<String, ApiError> {
        if self.entries().len() >= SESSIONS_MAX {
            return Err(ApiError::busy(
                "this node has too many sessions; use another node",
            ));
        }
        let cookie = super::random_text()?;
        let mut bytes = authorization.as_bytes().to_vec();
        key(&cookie)
            .and_then(|key| {
                key.seal_in_place_append_tag(nonce(), Aad::empty(), &mut bytes)
                    .ok()
            })
            .ok_or_else(|| ApiError::internal("cannot encrypt the session"))?;
        let entry = Entry {
            record,
            encrypted_authorization: URL_SAFE_NO_PAD.encode(bytes),
            signed_out: CancellationToken::new(),
        };
        // An administrator must be able to sign in while the disk is full.
        if let Err(error) = self.save(&file_name(&cookie), &entry) {
            tracing::warn!(%error, "cannot store a web session; it will end when clusterd restarts");
        }
        self.entries().insert(file_name(&cookie), entry);
        Ok(cookie)
    }

    fn save(&self, name: &str, entry: &Entry) -> io::Result<()> {
        std::fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&self.directory)?;
        std::fs::write(self.directory.join(name), serde_json::to_vec(entry)?)
    }

    /// Ends the session with this cookie value, and its streams.
    pub fn remove(&self, cookie: &str) -> Option<Record> {
        self.remove_file(&file_name(cookie))
    }

    fn remove_file(&self, name: &str) -> Option<Record> {
        let entry = self.entries().remove(name)?;
        entry.signed_out.cancel();
        if let Err(error) = std::fs::remove_file(self.directory.join(name)) {
            tracing::warn!(%error, "cannot delete the file of a web session");
        }
        Some(entry.record)
    }
}

fn load(directory: &Path) -> io::Result<HashMap<String, Entry>> {
    let mut entries = HashMap::new();
    let files = match std::fs::read_dir(directory) {
        // It is created on demand, because a node must also start on a full disk.
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        files => Some(files?),
    };
    for file in files.into_iter().flatten() {
        let file = file?;
        match serde_json::from_slice(&std::fs::read(file.path())?) {
            Ok(entry) => drop(entries.insert(file.file_name().to_string_lossy().into(), entry)),
            Err(_) => std::fs::remove_file(file.path())?,
        }
    }
    Ok(entries)
}

fn file_name(cookie: &str) -> String {
    URL_SAFE_NO_PAD.encode(proto::tls::sha256(format!("name:{cookie}").as_bytes()))
}

fn key(cookie: &str) -> Option<LessSafeKey> {
    let bytes = proto::tls::sha256(format!("key:{cookie}").as_bytes());
    UnboundKey::new(&CHACHA20_POLY1305, &bytes)
        .ok()
        .map(LessSafeKey::new)
}

/// Each key encrypts one message, so the nonce can be constant.
fn nonce() -> Nonce {
    Nonce::assume_unique_for_key([0; 12])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(user: &str, expires_at_ms: u64) -> Record {
        Record {
            user: user.into(),
            expires_at_ms,
            own_token: None,
            is_local_viewer: false,
        }
    }

    #[test]
    fn sessions_persist_without_secrets() {
        let directory = tempfile::tempdir().unwrap();
        let open = || Sessions::open(directory.path().into());
        let cookie = open()
            .create(record("ada", 100), "Bearer id.secret")
            .unwrap();
        let stored = std::fs::read_to_string(directory.path().join(file_name(&cookie))).unwrap();
        assert!(!stored.contains("secret") && !stored.contains(&cookie));
        std::fs::write(directory.path().join("torn"), "{").unwrap();

        let sessions = open();
        let session = sessions.find(&cookie, 99).unwrap();
        assert_eq!(session.authorization, "Bearer id.secret");
        assert!(sessions.find(&cookie, 100).is_none());
        sessions.remove(&cookie).unwrap();
        assert!(session.signed_out.is_cancelled());
        assert!(open().find(&cookie, 99).is_none());
    }

    #[test]
    fn the_hundredth_sign_in_ends_only_that_users_oldest_sessions() {
        let directory = tempfile::tempdir().unwrap();
        let sessions = Sessions::open(directory.path().into());
        let other = sessions.create(record("other", 50), "x").unwrap();
        let sign_in = |number: u64| {
            sessions.make_room("ada", 0);
            sessions.create(record("ada", 1_000 + number), "y").unwrap()
        };
        let cookies: Vec<String> = (0..100).map(sign_in).collect();
        let open = cookies
            .iter()
            .position(|cookie| sessions.find(cookie, 0).is_some());
        assert_eq!(open, Some(100 - USER_SESSIONS_MAX));
        assert!(sessions.find(&other, 0).is_some());
        assert_eq!(sessions.make_room("third", 50).len(), 1);
        assert_eq!(
            directory.path().read_dir().unwrap().count(),
            USER_SESSIONS_MAX
        );
    }
}
