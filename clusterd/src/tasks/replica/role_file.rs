//! Stores a site's role on the VM's first volume, where a restore of the log cannot undo it.
//!
//! Each revision has its own file, `.baton-replicas/REPLICA.REVISION.json`, so that a late write cannot replace a newer one.

use std::collections::BTreeMap;
use std::io;

use cluster_model::replica::{ReplicaId, SiteRole};

use crate::resources::host::volume_files::VolumeFiles;

const DIRECTORY: &str = ".baton-replicas";

/// Lists a replica's files with their revisions; `None` for a draft.
async fn list(files: &VolumeFiles, id: ReplicaId) -> io::Result<Vec<(Option<u64>, String)>> {
    let (prefix, names) = (format!("{id}."), files.list(DIRECTORY).await?);
    let own = names.into_iter().filter_map(|(name, _)| {
        let revision = name.strip_prefix(&prefix)?.strip_suffix(".json");
        Some((
            revision.and_then(|it| it.parse().ok()),
            format!("{DIRECTORY}/{name}"),
        ))
    });
    Ok(own.collect())
}

/// Returns the latest revision of every replica's role on a volume.
pub(crate) async fn revisions(files: &VolumeFiles) -> io::Result<BTreeMap<ReplicaId, u64>> {
    let parse = |name: &str| {
        let (id, revision) = name.strip_suffix(".json")?.split_once('.')?;
        let id = ReplicaId(u64::from_str_radix(id, 16).ok()?);
        Some((id, revision.parse::<u64>().ok()?))
    };
    let mut latest = BTreeMap::new();
    let names = files.list(DIRECTORY).await?;
    for (id, revision) in names.iter().filter_map(|(name, _)| parse(name)) {
        let known = latest.entry(id).or_insert(revision);
        *known = revision.max(*known);
    }
    Ok(latest)
}

pub(super) async fn read(files: &VolumeFiles, id: ReplicaId) -> io::Result<Option<SiteRole>> {
    let Some((Some(_), path)) = list(files, id).await?.into_iter().max() else {
        return Ok(None);
    };
    Ok(Some(serde_json::from_slice(
        &files.read_small(&path).await?,
    )?))
}

pub(super) async fn write(files: &VolumeFiles, id: ReplicaId, role: SiteRole) -> io::Result<()> {
    let path = format!("{DIRECTORY}/{id}.{}.json", role.revision);
    files
        .replace(&path, serde_json::to_vec(&role)?.into())
        .await?;
    remove_before(files, id, role.revision).await
}

/// Removes the drafts and the revisions below `revision`.
pub(crate) async fn remove_before(
    files: &VolumeFiles,
    id: ReplicaId,
    revision: u64,
) -> io::Result<()> {
    for (other, path) in list(files, id).await? {
        if other < Some(revision) {
            files.remove(&path).await?;
        }
    }
    Ok(())
}
