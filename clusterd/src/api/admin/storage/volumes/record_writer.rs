//! Keeps the records of files current on the volumes that this node is responsible for, and reports missing images.
//!
//! The first pass after an upgrade describes the files of earlier releases, and later ones replace lost records.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster_model::replicated::state::FileRecords;
use cluster_model::storage::records::{KnownFiles, image_reports};
use cluster_model::{LogIndex, VolumeId};
use tokio_util::task::AbortOnDropHandle;

use super::definition_files::listed_files;
use super::maintenance::{DEFINITION_INTERVAL, REREAD, RETRY, writer};
use crate::member::{Member, NodeHandle};
use crate::resources::host::file_records;
use crate::resources::host::volume_files::VolumeFiles;

/// The longest time until a lost image or record is noticed.
const LISTING_INTERVAL: Duration = Duration::from_secs(60);

/// Runs one task for each volume, so that a silent one delays no other.
pub(in crate::api::admin) async fn run(node: NodeHandle) {
    let mut tasks: BTreeMap<VolumeId, AbortOnDropHandle<()>> = BTreeMap::new();
    loop {
        tokio::time::sleep(DEFINITION_INTERVAL).await;
        let mut before = std::mem::take(&mut tasks);
        let Some(member) = node.member() else {
            continue;
        };
        let state = member.state();
        for (id, volume) in &state.volumes {
            if writer(&member, &state, volume) == Some(member.me.node) {
                let spawn =
                    || AbortOnDropHandle::new(host_util::spawn(maintain(member.clone(), *id)));
                tasks.insert(*id, before.remove(id).unwrap_or_else(spawn));
            }
        }
    }
}

async fn maintain(member: Arc<Member>, volume: VolumeId) {
    let (mut stored, mut written, mut seen) = (FileRecords::new(), None, LogIndex(0));
    let (mut read_at, mut listed_at) = (Instant::now(), Instant::now());
    loop {
        tokio::time::sleep(DEFINITION_INTERVAL).await;
        let state = member.state();
        let has_changed = std::mem::replace(&mut seen, state.applied) != state.applied
            && KnownFiles::of(&state, volume) != written;
        if !has_changed && listed_at.elapsed() < LISTING_INTERVAL {
            continue;
        }
        if read_at.elapsed() >= REREAD {
            (stored, read_at) = (FileRecords::new(), Instant::now());
        }
        match update(&member, volume, &mut stored).await {
            Ok(known) => (written, listed_at) = (known, Instant::now()),
            Err(error) => {
                tracing::info!(volume = state.volume_label(volume), %error, "cannot store the records of files yet");
                (written, seen) = (None, LogIndex(0));
                tokio::time::sleep(RETRY).await;
            }
        }
    }
}

/// Returns what the records now say. `stored` caches them.
async fn update(
    member: &Member,
    id: VolumeId,
    stored: &mut FileRecords,
) -> io::Result<Option<KnownFiles>> {
    // A node that lags or is cut off must not replace newer records.
    member
        .log
        .raft
        .read_index()
        .await
        .map_err(|error| io::Error::other(error.to_string()))?;
    let (state, broker) = (member.state(), &member.host.broker);
    let Some((known, volume)) = KnownFiles::of(&state, id).zip(state.volumes.get(&id)) else {
        return Ok(None);
    };
    let files = VolumeFiles::new(broker, &state, volume);
    *stored = file_records::read_all(&files, std::mem::take(stored)).await?;
    let listed = listed_files(broker, &state, volume).await?;
    for report in image_reports(&state, id, |path| listed.contains_key(path)) {
        member
            .log
            .propose_own(report)
            .await
            .map_err(|error| io::Error::other(error.to_string()))?;
    }
    for (path, record) in known.changes(&listed, stored) {
        // Each file on a LUN takes a segment, which guests need more urgently.
        if stored.remove(&path).is_none() && volume.kind().has_lun_server() {
            member
                .host
                .check_space(&state, id, false)
                .map_err(io::Error::other)?;
        }
        file_records::set(&files, &path, record.as_ref()).await?;
        stored.extend(record.map(|record| (path, record)));
    }
    Ok(Some(known))
}
