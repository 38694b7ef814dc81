//! Removes what ended sessions have left: locks, blocklist entries, registrations, drafts and half-deleted files.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use futures::{StreamExt, TryStreamExt, stream};
use session_store::{Result, StoreError};

use crate::catalog::{self, REMOVED_PREFIX};
use crate::connection::Connection;
use crate::eviction::{break_lock, lock_owner};
use crate::liveness::{Evidence, Process, Verdict, judge, uptime_seconds};
use crate::registry::{self, Registration, unreadable_proc};
use crate::{blocklist, disk_draft, index, removal};

/// Leaves most of the pool's blocking threads to the VMs.
const PARALLEL_IMAGES: usize = 8;

type Clients = BTreeMap<String, Registration>;

pub(crate) async fn tidy(connection: &Arc<Connection>) -> Result<()> {
    let forgotten = forget_gone_clients(connection).await;
    delete_leftovers(connection).await.and(forgotten)
}

async fn forget_gone_clients(connection: &Connection) -> Result<()> {
    let mut gone = gone_clients(connection).await?;
    if gone.is_empty() {
        return Ok(());
    }
    // The locks go first, because the lock of an unregistered client would look like another program's.
    let images = stream::iter(catalog::images(connection).await?);
    let freed = images
        .map(|(_, id)| free_lock(connection, id, &gone))
        .buffer_unordered(PARALLEL_IMAGES);
    let watching: Vec<_> = freed.try_collect().await?;
    gone.retain(|address, _| !watching.iter().flatten().any(|it| it == address));
    let listed = blocklist::list(connection).await?;
    for address in gone.keys() {
        // Without the capability, the registration stays, so that the entry is removed once the key has it.
        if !listed.contains_key(address) || blocklist::remove(connection, address).await? {
            registry::remove(connection, address).await?;
            tracing::info!(address, "forgot a former Ceph client of this host");
        }
    }
    Ok(())
}

/// Returns this host's clients that can send nothing any more, and notes the time for those that have just ended.
async fn gone_clients(connection: &Connection) -> Result<Clients> {
    let mut own = registry::list(connection).await?;
    own.retain(|_, client| client.host_id == connection.settings().host_id);
    let current = Process::current().map_err(unreadable_proc)?;
    let mut gone = Clients::new();
    for (address, mut client) in own {
        let evidence = Evidence {
            is_same_boot: client.process.boot_id == current.boot_id,
            is_running: client.is_running(&current),
            ended_seconds: client.ended_seconds,
            uptime_seconds: uptime_seconds().map_err(unreadable_proc)?,
        };
        match judge(evidence) {
            Verdict::Running | Verdict::Draining => {}
            Verdict::JustEnded => {
                client.ended_seconds = Some(evidence.uptime_seconds);
                registry::put(connection, &address, &client).await?;
            }
            Verdict::Gone => drop(gone.insert(address, client)),
        }
    }
    Ok(gone)
}

/// Breaks a gone client's lock. Returns the client's address instead if it still watches the image: either its watch
/// has not timed out yet, or it is alive on a host that wrongly has the same ID.
async fn free_lock(connection: &Connection, id: String, gone: &Clients) -> Result<Option<String>> {
    let freed = async {
        let Some(owner) = lock_owner(connection, &id)
            .await?
            .filter(|it| gone.contains_key(&it.address))
        else {
            return Ok(None);
        };
        let image = id.clone();
        let watchers =
            connection.blocking(move |client| client.open_image(&image, false)?.watchers());
        if connection.query(watchers).await?.contains(&owner.address) {
            return Ok(Some(owner.address));
        }
        break_lock(connection, &id, owner).await.map(|()| None)
    };
    match freed.await {
        Err(StoreError::NotFound) => Ok(None),
        other => other,
    }
}

async fn delete_leftovers(connection: &Arc<Connection>) -> Result<()> {
    // A session registers before it creates a draft, so the drafts must be listed before the sessions.
    let (images, loose) = tokio::try_join!(catalog::images(connection), index::loose(connection))?;
    let (clients, listed) =
        tokio::try_join!(registry::list(connection), blocklist::list(connection))?;
    let able = clients
        .iter()
        .filter(|(address, _)| listed.get(*address) != Some(&true));
    let may_publish: HashSet<&str> = able.map(|(_, client)| client.session.as_str()).collect();

    let mut hidden = removal::interrupted(connection).await?;
    for (name, id) in images {
        if name.starts_with(REMOVED_PREFIX) {
            hidden.push(name);
        } else if disk_draft::owner_of(&name).is_some_and(|it| !may_publish.contains(it)) {
            match removal::hide(connection, &name, &id).await {
                // It has been published, or another host was faster.
                Err(StoreError::NotFound | StoreError::Exists) => {}
                renamed => hidden.push(renamed?),
            }
        }
    }
    let mut deletions: Vec<_> = hidden
        .into_iter()
        .map(|name| removal::delete(connection, name))
        .collect();
    let abandoned = loose
        .iter()
        .filter(|(_, owner)| !may_publish.contains(owner.as_str()));
    deletions.extend(abandoned.map(|(id, owner)| index::discard(connection, id, owner)));
    removal::wait_briefly(deletions).await;
    Ok(())
}
