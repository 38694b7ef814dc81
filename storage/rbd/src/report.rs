//! Reports a pool's capacity, and what the key may do.

use serde::Deserialize;
use serde_json::json;
use session_store::{Result, Space, StoreError};

use crate::connection::Connection;
use crate::ffi::Errno;
use crate::sign_in::monitor_list;
use crate::{blocklist, registry};

/// A key that is not limited has access to every pool, so a few are enough to tell.
const PROBED_POOLS_MAX: usize = 4;
/// The name of an object and of a client that do not exist.
const PROBE: &str = "baton-access-probe";

#[derive(Deserialize)]
struct Usage {
    pools: Vec<PoolUsage>,
}

#[derive(Deserialize)]
struct PoolUsage {
    name: String,
    stats: Statistics,
}

/// Both numbers count user data, before replication.
#[derive(Deserialize)]
struct Statistics {
    stored: u64,
    max_avail: u64,
}

#[derive(Deserialize)]
struct Quota {
    /// 0 for none.
    quota_max_bytes: u64,
    /// Unlike `stored`, this includes the holes within objects.
    current_num_bytes: Option<u64>,
}

#[derive(Deserialize)]
struct PoolName {
    poolname: String,
}

pub(crate) async fn space(connection: &Connection) -> Result<Space> {
    let pool = &connection.settings().pool;
    let (usage, quota) = tokio::try_join!(
        connection.ask_monitors::<Usage>(json!({"prefix": "df"})),
        connection.ask_monitors::<Quota>(json!({"prefix": "osd pool get-quota", "pool": pool})),
    )?;
    let Some(PoolUsage { stats, .. }) = usage.pools.into_iter().find(|it| it.name == *pool) else {
        return Err(StoreError::Unavailable(format!(
            "Ceph has no statistics for the pool {pool} yet: check with `ceph status` that a manager is running"
        )));
    };
    let mut space = Space {
        size_bytes: stats.stored.saturating_add(stats.max_avail),
        free_bytes: stats.max_avail,
    };
    if quota.quota_max_bytes != 0 {
        let charged_bytes = quota.current_num_bytes.unwrap_or(stats.stored);
        space.size_bytes = space.size_bytes.min(quota.quota_max_bytes);
        space.free_bytes = space
            .free_bytes
            .min(quota.quota_max_bytes.saturating_sub(charged_bytes));
    }
    Ok(space)
}

pub(crate) async fn describe(connection: &Connection) -> Result<Vec<String>> {
    let settings = connection.settings();
    let (user, place, remedy) = (&settings.user, settings.place(), settings.key_advice());
    let mut lines = vec![format!(
        "Ceph pool {place} as {user}; monitors: {}",
        monitor_list(settings)
    )];
    match registry::register(connection).await {
        Err(error @ (StoreError::ReadOnly(_) | StoreError::Full(_))) => {
            lines.push(format!("WARNING: {error}"))
        }
        other => other?,
    }
    if !blocklist::is_permitted(connection, "add").await? {
        lines.push(format!(
            "WARNING: {user} cannot blocklist clients, so no VM can fail over: {remedy}"
        ));
    } else if !blocklist::is_permitted(connection, "rm").await? {
        lines.push(format!(
            "WARNING: {user} cannot remove blocklist entries, so each failover leaves one for ten years: {remedy}"
        ));
    }
    if let Some(excess) = excess_access(connection).await? {
        lines.push(format!(
            "WARNING: {user} is not limited to {place}, and can also read {excess}: {remedy}"
        ));
    }
    Ok(lines)
}

/// A client cannot read its own capabilities. It can only ask for things that do not exist, and see how it is refused.
async fn excess_access(connection: &Connection) -> Result<Option<String>> {
    let settings = connection.settings();
    let pools: Vec<PoolName> = connection
        .ask_monitors(json!({"prefix": "osd lspools"}))
        .await?;
    let others = pools
        .into_iter()
        .map(|it| it.poolname)
        .filter(|it| *it != settings.pool || !settings.namespace.is_empty());
    for pool in others.take(PROBED_POOLS_MAX) {
        let found = format!("the pool {pool}");
        let probe = connection.blocking(move |client| Ok(client.stat_in(&pool, "", PROBE)));
        match connection.query(probe).await {
            Ok(Ok(()) | Err(Errno::NOT_FOUND)) => return Ok(Some(found)),
            Ok(Err(_)) => {}
            // Another pool's outage is no reason to refuse this one.
            Err(_) => break,
        }
    }
    let command = json!({"prefix": "auth get", "entity": format!("client.{PROBE}")});
    let answer = connection
        .query(connection.blocking(move |client| Ok(client.monitor_command(&command).err())));
    Ok((answer.await? == Some(Errno::NOT_FOUND)).then(|| "the cluster's keys".into()))
}
