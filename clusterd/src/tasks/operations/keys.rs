//! Decrypts the backup keys that the log holds.

use std::time::Duration;

use cluster_model::VolumeId;
use cluster_model::replicated::state::Account;
use vm_backup::{BackupKey, KeyError, Manifest};

use super::{Fault, key_record};
use crate::member::Member;

/// The time that this node is given to [fetch](crate::resources::host::accounts::fetch_keys) the key to a new secret.
const FETCH_TIMEOUT: Duration = Duration::from_secs(10);

impl From<KeyError> for Fault {
    fn from(error: KeyError) -> Fault {
        Fault::permanent(error.code(), error.to_string())
    }
}

async fn open(member: &Member, id: &str, secret: &Account) -> Result<BackupKey, Fault> {
    let mut changes = member.keeper.watch_account_keys();
    let fetched = async {
        loop {
            if let Some(text) = member.keeper.open_account(secret) {
                return String::from_utf8_lossy(&text).parse::<BackupKey>().ok();
            }
            changes.changed().await.ok()?;
        }
    };
    let key = tokio::time::timeout(FETCH_TIMEOUT, fetched).await;
    key.ok().flatten().ok_or_else(|| {
        let message = format!(
            "no reachable node can decrypt the stored backup key {id}, as after a recovery on new hosts; add the key again"
        );
        Fault::permanent("E-KEY", message)
    })
}

/// The key that encrypts new backups on a volume, if it has one. Fails if the volume requires another.
pub(super) async fn of_volume(
    member: &Member,
    volume: VolumeId,
) -> Result<Option<BackupKey>, Fault> {
    let state = key_record::reconcile(member, volume).await?;
    match state.operations.key_of_volume(volume) {
        Some((id, key)) => open(member, id, &key.secret).await.map(Some),
        None => Ok(None),
    }
}

/// The key that opens a backup, if it is encrypted: the one that came with the request, or else the stored one.
pub(crate) async fn of_backup(
    member: &Member,
    manifest: &Manifest,
    given: Option<&Account>,
) -> Result<Option<BackupKey>, Fault> {
    let Some(id) = manifest.key_id() else {
        return Ok(None);
    };
    let state = member.state();
    let stored = state.operations.keys.get(id).map(|key| &key.secret);
    let key = match given.or(stored) {
        Some(secret) => Some(open(member, id, secret).await?),
        None => None,
    };
    manifest.decrypted(key.as_ref())?;
    Ok(key)
}
