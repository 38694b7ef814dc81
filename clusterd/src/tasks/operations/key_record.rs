//! The file in which a volume records the key that its backups require.
//!
//! The log selects the key, but forgets it in a recovery or takeover, or when the volume is removed. A backup is
//! therefore written only if the log agrees with the volume. Only an administrator's selection changes or lifts a
//! recorded requirement. Without a record, as on a volume of release 0.2.0, the newest backup shows what is required,
//! unless the log shows that encryption was turned off.

use std::io;
use std::sync::Arc;

use cluster_model::{ClusterState, VolumeId};
use serde::{Deserialize, Serialize};

use super::attempt::files_of;
use super::{Fault, repository};
use crate::member::Member;
use crate::resources::host::volume_files::VolumeFiles;

/// The file's contents. Encryption is off only if it says so.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "encryption", rename_all = "kebab-case")]
enum Record {
    Off,
    Required {
        key_id: String,
    },
    /// The file is damaged, or from a later release.
    Unknown,
}

impl Record {
    fn of(key_id: Option<&str>) -> Record {
        key_id.map_or(Record::Off, |id| Record::Required { key_id: id.into() })
    }

    fn parse(text: &[u8]) -> Record {
        serde_json::from_slice(text).unwrap_or(Record::Unknown)
    }

    /// The reason why this record forbids backups under the log's selection.
    fn objection(&self, selected: &Record) -> Option<String> {
        match self {
            Record::Required { key_id } if self != selected => Some(format!(
                "require the key {key_id}, which this cluster has not selected, as after a recovery"
            )),
            Record::Unknown if *selected == Record::Off => {
                Some("may require a key, and the record of it is unreadable".into())
            }
            _ => None,
        }
    }
}

fn path() -> String {
    format!("{}/.repository.json", repository::ROOT)
}

fn selection(state: &ClusterState, volume: VolumeId) -> Record {
    Record::of(state.operations.key_of_volume(volume).map(|(id, _)| id))
}

/// Checks the log's selection against the volume, and writes a missing record. Returns the state that was checked.
pub(super) async fn reconcile(
    member: &Member,
    volume: VolumeId,
) -> Result<Arc<ClusterState>, Fault> {
    let files = files_of(member, volume)?;
    let recorded = read(&files).await?;
    // A selection reaches the log before the volume, so this state is at least as new as the record.
    let confirmed = member.log.raft.read_index().await;
    confirmed.map_err(|error| Fault::Transient(error.to_string()))?;
    let state = member.state();
    let selected = selection(&state, volume);
    let required = match &recorded {
        Some(record) => record.clone(),
        None if selected == Record::Off && !state.shows_encryption_off(volume) => {
            of_newest_backup(&files).await?
        }
        None => selected.clone(),
    };
    let objection = required.objection(&selected);
    let record = if objection.is_some() {
        required
    } else {
        selected
    };
    // Several backups may write it at once, and the next one tries again.
    if (recorded.is_some() || state.has_repository_records())
        && recorded.as_ref() != Some(&record)
        && let Err(error) = write(&files, &record).await
    {
        tracing::warn!(%volume, %error, "cannot record a volume's backup key");
    }
    let Some(objection) = objection else {
        return Ok(state);
    };
    let volume = state.volume_label(volume);
    let message = format!(
        "the backups on {volume} {objection}; select the key: clusterctl backup key add FILE --volume {volume}; to stop encrypting: clusterctl backup key use none --volume {volume}"
    );
    Err(Fault::permanent("E-KEY", message))
}

/// Records the selection that an administrator has just made.
pub(crate) async fn store(member: &Member, volume: VolumeId) -> Result<(), Fault> {
    let (files, state) = (files_of(member, volume)?, member.state());
    // A cluster that was restored to an earlier level may find a record, and must be able to change it.
    if state.has_repository_records() || matches!(read(&files).await, Ok(Some(_))) {
        write(&files, &selection(&state, volume)).await?;
    }
    Ok(())
}

async fn of_newest_backup(files: &VolumeFiles) -> Result<Record, Fault> {
    let (mut newest_ms, mut record) = (0, Record::Off);
    for vm in repository::vm_names(files).await? {
        let repository = repository::of_vm(files.clone(), &vm);
        let mut backups = repository.list(Some(&vm)).await?.backups;
        let mut trashed = repository.list_trash().await?.backups;
        backups.append(&mut trashed);
        for backup in backups {
            let at_ms = backup.sequence.unwrap_or_else(|| backup.taken_at_ms());
            if at_ms >= newest_ms {
                (newest_ms, record) = (at_ms, Record::of(backup.key_id()));
            }
        }
    }
    Ok(record)
}

async fn read(files: &VolumeFiles) -> io::Result<Option<Record>> {
    match files.read_small(&path()).await {
        Ok(text) => Ok(Some(Record::parse(&text))),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

async fn write(files: &VolumeFiles, record: &Record) -> io::Result<()> {
    let (path, text) = (path(), serde_json::to_vec(record)?);
    let temporary = format!("{path}.{:016x}", rand::random::<u64>());
    let written = files.replace_via(&path, &temporary, text.into()).await;
    if written.is_err() {
        let _ = files.remove(&temporary).await;
    }
    written
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_explicit_record_allows_plain_backups() {
        for (text, allowed) in [
            (r#"{"encryption":"off"}"#, [true, true, true]),
            (
                r#"{"encryption":"required","key_id":"a"}"#,
                [false, true, false],
            ),
            ("{}", [false, true, true]),
            ("", [false, true, true]),
        ] {
            let record = Record::parse(text.as_bytes());
            let selections = [None, Some("a"), Some("b")].map(Record::of);
            assert_eq!(
                selections.map(|it| record.objection(&it).is_none()),
                allowed,
                "{text}"
            );
        }
    }
}
