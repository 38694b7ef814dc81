//! The cluster's blocklist. OSDs refuse every request of a listed client.

use std::collections::BTreeMap;
use std::time::{SystemTime, UNIX_EPOCH};

use serde::Deserialize;
use serde_json::json;
use session_store::{Result, StoreError};

use crate::connection::Connection;
use crate::ffi::{Errno, plain_address};

/// The mean length of a Gregorian year.
const YEAR_SECONDS: u64 = 31_556_952;
/// When an entry expires, a write that was cut off can still land. No host stays cut off for this long.
const ENTRY_YEARS: u64 = 10;

#[derive(Deserialize)]
struct Entry {
    addr: String,
    /// A date that begins with the year.
    until: String,
}

/// Returns each listed address, and whether its entry lasts for more than a year.
pub(crate) async fn list(connection: &Connection) -> Result<BTreeMap<String, bool>> {
    let entries: Vec<Entry> = connection
        .ask_monitors(json!({"prefix": "osd blocklist ls"}))
        .await?;
    let now = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    let next_year = 1971 + now.as_secs() / YEAR_SECONDS;
    let is_lasting =
        |until: &str| until.get(..4).and_then(|it| it.parse::<u64>().ok()) > Some(next_year);
    Ok(entries
        .iter()
        .map(|it| (plain_address(&it.addr), is_lasting(&it.until)))
        .collect())
}

/// Gives a client a lasting entry. No OSD serves this session afterwards without knowing the entry.
pub(crate) async fn add(connection: &Connection, address: &str) -> Result<()> {
    let existing = list(connection).await?.remove(address);
    if existing != Some(true) {
        // Another program has added a short entry, which Ceph 16 does not extend. The client can write between the two
        // commands, but it has no successor yet.
        if existing.is_some() && !remove(connection, address).await? {
            return Err(denied(
                connection,
                &format!("replace the short blocklist entry of {address}"),
            ));
        }
        if !send(connection, "add", address).await? {
            return Err(denied(
                connection,
                &format!("blocklist the disk's previous owner {address}"),
            ));
        }
        tracing::info!(address, "blocklisted a Ceph client");
    }
    connection
        .query(connection.blocking(|client| client.wait_for_latest_map()))
        .await
}

/// Returns `false` if the key may not remove entries.
pub(crate) async fn remove(connection: &Connection, address: &str) -> Result<bool> {
    send(connection, "rm", address).await
}

/// Returns whether the key may run `add` or `rm`, and changes nothing.
pub(crate) async fn is_permitted(connection: &Connection, operation: &str) -> Result<bool> {
    // The monitor checks the capabilities before it finds that this is no address.
    let command = command(operation, "none/0");
    let probe = connection.blocking(move |client| match client.monitor_command(&command) {
        Ok(_) | Err(Errno(libc::EINVAL)) => Ok(true),
        Err(error) if error.is_denial() => Ok(false),
        Err(error) => Err(error),
    });
    connection.query(probe).await
}

async fn send(connection: &Connection, operation: &str, address: &str) -> Result<bool> {
    let command = command(operation, address);
    let sent = connection.blocking(move |client| match client.monitor_command(&command) {
        Err(error) if error.is_denial() => Ok(false),
        other => other.map(|_| true),
    });
    connection.change(sent).await
}

fn command(operation: &str, address: &str) -> serde_json::Value {
    // The monitor requires a floating-point number.
    let expire = (ENTRY_YEARS * YEAR_SECONDS) as f64;
    json!({"prefix": "osd blocklist", "blocklistop": operation, "addr": address, "expire": expire})
}

fn denied(connection: &Connection, action: &str) -> StoreError {
    let settings = connection.settings();
    StoreError::Unavailable(format!(
        "{} may not {action}: {}",
        settings.user,
        settings.key_advice()
    ))
}
