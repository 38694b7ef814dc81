//! The names of private files, in the omap of one object, so that each change is atomic.
//!
//! | Key | Value |
//! |---|---|
//! | `file.NAME` | `ID SIZE` |
//! | `loose.ID` | For data without a name: the ID of the session whose draft it is, or `-` if it must be deleted |

use std::collections::BTreeMap;
use std::sync::Arc;

use session_store::{PRIVATE_PREFIX, Result, StoreError};
use tokio::task::JoinHandle;

use crate::chunks::Chunks;
use crate::connection::Connection;
use crate::ffi::{Change, optional};
use crate::removal::wait_briefly;

const OBJECT: &str = "baton_files";
const FILE_PREFIX: &str = "file.";
const LOOSE_PREFIX: &str = "loose.";
const GARBAGE: &str = "-";
/// Each further attempt means that another session changed the same name in the meantime.
const ATTEMPTS_MAX: usize = 32;
/// The usual limit of a path.
const NAME_BYTES_MAX: usize = 4096;

/// A private file.
pub(crate) struct Entry {
    pub(crate) id: String,
    pub(crate) size_bytes: u64,
}

impl Entry {
    fn parse(value: &[u8]) -> Result<Entry> {
        let fields = str::from_utf8(value).ok().and_then(|it| it.split_once(' '));
        let entry = fields.and_then(|(id, size)| {
            Some(Entry {
                id: id.to_owned(),
                size_bytes: size.parse().ok()?,
            })
        });
        entry.ok_or_else(|| {
            StoreError::Unavailable(format!("an entry in the RADOS object {OBJECT} is damaged"))
        })
    }

    fn value(&self) -> Vec<u8> {
        format!("{} {}", self.id, self.size_bytes).into_bytes()
    }
}

pub(crate) async fn get(connection: &Connection, name: &str) -> Result<Option<Entry>> {
    let key = file_key(name)?;
    let value = connection.query(async { optional(connection.client.value(OBJECT, &key).await) });
    value
        .await?
        .flatten()
        .map(|it| Entry::parse(&it))
        .transpose()
}

/// Lists a directory. A subdirectory has size 0.
pub(crate) async fn list(connection: &Connection, directory: &str) -> Result<Vec<(String, u64)>> {
    let prefix = match directory.trim_end_matches('/') {
        "" => FILE_PREFIX.to_owned(),
        directory => format!("{FILE_PREFIX}{directory}/"),
    };
    let mut children = BTreeMap::new();
    for (path, value) in connection.entries(OBJECT, &prefix).await? {
        match path.split_once('/') {
            Some((subdirectory, _)) => children.insert(subdirectory.to_owned(), 0),
            None => children.insert(path, Entry::parse(&value)?.size_bytes),
        };
    }
    Ok(children.into_iter().collect())
}

/// Records new data as this session's draft, before any of it exists.
pub(crate) async fn add_draft(connection: &Connection, id: &str) -> Result<()> {
    update(
        connection,
        &[Change::Set(&loose_key(id), connection.id.as_bytes())],
    )
    .await
    .map(drop)
}

/// Names this session's draft.
pub(crate) async fn publish(
    connection: &Arc<Connection>,
    name: &str,
    entry: &Entry,
    replace: bool,
) -> Result<()> {
    let loose = loose_key(&entry.id);
    let take_draft = [
        Change::Expect(&loose, connection.id.as_bytes()),
        Change::Unset(&loose),
    ];
    for _ in 0..ATTEMPTS_MAX {
        let old = get(connection, name).await?;
        if old.is_some() && !replace {
            return Err(StoreError::Exists);
        }
        if swap(connection, name, old, Some(entry), &take_draft).await? {
            return Ok(());
        }
    }
    Err(contended(name))
}

pub(crate) async fn rename(connection: &Arc<Connection>, from: &str, to: &str) -> Result<()> {
    let source = file_key(from)?;
    for _ in 0..ATTEMPTS_MAX {
        let entry = get(connection, from).await?.ok_or(StoreError::NotFound)?;
        let value = entry.value();
        let take_source = [Change::Expect(&source, &value), Change::Unset(&source)];
        if from == to
            || swap(
                connection,
                to,
                get(connection, to).await?,
                Some(&entry),
                &take_source,
            )
            .await?
        {
            return Ok(());
        }
    }
    Err(contended(to))
}

pub(crate) async fn remove(connection: &Arc<Connection>, name: &str) -> Result<()> {
    for _ in 0..ATTEMPTS_MAX {
        let old = get(connection, name).await?;
        if old.is_none() || swap(connection, name, old, None, &[]).await? {
            return Ok(());
        }
    }
    Err(contended(name))
}

/// Returns the ID and owner of all data without a name.
pub(crate) async fn loose(connection: &Connection) -> Result<Vec<(String, String)>> {
    let entries = connection.entries(OBJECT, LOOSE_PREFIX).await?.into_iter();
    Ok(entries
        .map(|(id, owner)| (id, String::from_utf8_lossy(&owner).into_owned()))
        .collect())
}

/// Starts to delete data, unless its owner has published it. After a failure it is left for `tidy`.
pub(crate) fn discard(connection: &Arc<Connection>, id: &str, owner: &str) -> JoinHandle<()> {
    let (chunks, key, owner) = (Chunks::new(connection, id), loose_key(id), owner.to_owned());
    connection.runtime.spawn(async move {
        let Chunks { connection, id } = &chunks;
        let deleted = async {
            let condemn = [
                Change::Expect(&key, owner.as_bytes()),
                Change::Set(&key, GARBAGE.as_bytes()),
            ];
            if owner == GARBAGE || update(connection, &condemn).await? {
                chunks.delete().await?;
                connection
                    .write(connection.client.update(OBJECT, &[Change::Unset(&key)]))
                    .await?;
            }
            Result::Ok(())
        };
        if let Err(error) = deleted.await {
            tracing::debug!(%error, id, "cannot delete a private file's data yet");
        }
    })
}

/// Replaces `old` with `new` under a name, together with `others`. Returns `false` if anything has changed.
async fn swap(
    connection: &Arc<Connection>,
    name: &str,
    old: Option<Entry>,
    new: Option<&Entry>,
    others: &[Change<'_>],
) -> Result<bool> {
    let key = file_key(name)?;
    let (old_value, new_value) = (
        old.as_ref().map(Entry::value).unwrap_or_default(),
        new.map(Entry::value),
    );
    let garbage = old.as_ref().map(|it| loose_key(&it.id));
    let mut changes = vec![Change::Expect(&key, &old_value)];
    changes.extend(others);
    changes.push(
        new_value
            .as_ref()
            .map_or(Change::Unset(&key), |it| Change::Set(&key, it)),
    );
    changes.extend(
        garbage
            .as_ref()
            .map(|it| Change::Set(it, GARBAGE.as_bytes())),
    );
    let is_done = update(connection, &changes).await?;
    if let Some(old) = old.filter(|_| is_done) {
        wait_briefly([discard(connection, &old.id, GARBAGE)]).await;
    }
    Ok(is_done)
}

async fn update(connection: &Connection, changes: &[Change<'_>]) -> Result<bool> {
    connection
        .change(connection.client.update(OBJECT, changes))
        .await
}

fn file_key(name: &str) -> Result<String> {
    if name.starts_with(PRIVATE_PREFIX) && name.len() <= NAME_BYTES_MAX && !name.contains('\0') {
        return Ok(format!("{FILE_PREFIX}{name}"));
    }
    Err(StoreError::Invalid(format!(
        "{name:?} cannot name a private file"
    )))
}

fn loose_key(id: &str) -> String {
    format!("{LOOSE_PREFIX}{id}")
}

fn contended(name: &str) -> StoreError {
    StoreError::Unavailable(format!("other sessions keep changing {name}"))
}
