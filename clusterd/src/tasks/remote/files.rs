//! Copies a stopped VM's files between clusters. The destination node reads them from the source node.
//!
//! A move is an *export* in the source's log and an *import* in the destination's. The destination's agent runs
//! [`Fetch`], and the source's remote service calls [`read`], which exposes only the files of an active export to that
//! cluster.

use std::io;
use std::time::{Duration, Instant};

use bytes::Bytes;
use cluster_model::remote::{MoveKey, RemoteEnd, Request};
use cluster_model::{ClusterState, Disk, DiskId, Migration, MigrationId, NodeId, Token};
use host_util::failpoint;
use proto::peer::{FilePiece, ReadFileReply, ReadFileRequest};
use storage_disk::disk::DataRanges;
use tokio::sync::mpsc;
use tonic::{Code, Status};

use super::client::{self, Unreachable};
use super::keys;
use crate::base::log::Log;
use crate::resources::host::Host;
use crate::resources::host::volume_files::{self, VolumeFiles};
use crate::resources::net::Dialer;
use crate::resources::node_lease::Lease;

/// Pieces that wait for slow storage.
const QUEUED_MAX: usize = 8;
/// The longest tolerated outage of the source, as for the channels of a live migration.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY: Duration = Duration::from_millis(100);
/// A read may first load a large LUN map. The source ends one whose storage stalls, and keepalives detect a lost source.
const READ_TIMEOUT: Duration = Duration::from_secs(3_600);
/// The interval between progress reports to the source.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Debug, thiserror::Error)]
pub(crate) enum FetchError {
    #[error("cannot write the copy: {0}")]
    Storage(#[from] io::Error),
    #[error(transparent)]
    Source(#[from] Unreachable),
    #[error("the source sent data outside the file")]
    Range,
    #[error("the migration has ended")]
    Ended,
    #[error(transparent)]
    Tripped(#[from] failpoint::Tripped),
}

fn files_of(host: &Host, state: &ClusterState, file: &Disk) -> io::Result<VolumeFiles> {
    let volume = state.volumes.get(&file.volume);
    let volume = volume.ok_or_else(|| io::Error::other("the volume was removed"))?;
    Ok(VolumeFiles::new(&host.broker, state, volume))
}

fn uid_of(state: &ClusterState, node: NodeId) -> u32 {
    state.nodes.get(&node).map_or(0, |node| node.uid)
}

/// Reads part of a file that an active export copies.
pub(crate) async fn read(
    log: &Log,
    host: &Host,
    cluster: &str,
    (key, id): (MoveKey, DiskId),
    offset: u64,
) -> Result<ReadFileReply, Status> {
    let state = log.state();
    let migration = state.migration_to(cluster, key).filter(|it| !it.is_live());
    let Some(migration) = migration.filter(|it| it.is_active()) else {
        return Err(
            if state.applied.0 < key.migration.0 || migration.is_some_and(Migration::is_open) {
                Status::unavailable("the move has not started yet")
            } else {
                Status::failed_precondition("the move has ended")
            },
        );
    };
    let copied = state.remotes.export(cluster, key).map(|it| &it.copied);
    let mut files = state
        .vms
        .get(&migration.vm)
        .into_iter()
        .flat_map(|vm| vm.files());
    let file = files.find(|it| it.id == id && copied.is_some_and(|all| all.contains(&it.volume)));
    let file = file.ok_or_else(|| Status::failed_precondition("the move copies no such file"))?;
    let failed = |error: io::Error| {
        if volume_files::is_transient(&error) {
            Status::unavailable(error.to_string())
        } else {
            Status::failed_precondition(error.to_string())
        }
    };
    let (volume, uid) = (
        files_of(host, &state, file).map_err(failed)?,
        uid_of(&state, migration.from),
    );
    let vm = state.vms.get(&migration.vm);
    let snapshots = vm.map_or(&[][..], |vm| &vm.snapshots);
    let reply = volume.read_vm_file((&file.path, file.size_bytes), snapshots, uid, offset);
    let reply = reply.await.map_err(failed)?;
    let pieces = reply
        .pieces
        .into_iter()
        .filter(|piece| !piece.data.is_empty());
    Ok(ReadFileReply {
        pieces: pieces
            .map(|it| FilePiece {
                offset: it.offset,
                data: it.data,
            })
            .collect(),
        next: reply.next,
    })
}

/// The copy of one import's files.
pub(crate) struct Fetch<'a> {
    pub(crate) log: &'a Log,
    pub(crate) host: &'a Host,
    pub(crate) dialer: &'a Dialer,
    pub(crate) lease: &'a Lease,
    pub(crate) migration: MigrationId,
}

/// The bytes copied so far, and the time of the last report.
struct Progress {
    finished_bytes: u64,
    reported_at: Instant,
}

impl Fetch<'_> {
    /// Fills the files that are copied, and checks that the shared ones exist.
    pub(crate) async fn run(&self) -> Result<(), FetchError> {
        let state = self.log.state();
        let migration = state
            .migrations
            .get(&self.migration)
            .ok_or(FetchError::Ended)?;
        let import = state
            .remotes
            .imports
            .get(&self.migration)
            .ok_or(FetchError::Ended)?;
        let (vm, remote) = (state
            .vms
            .get(&migration.vm)
            .zip(migration.remote.as_deref()))
        .ok_or(FetchError::Ended)?;
        let mut progress = Progress {
            finished_bytes: 0,
            reported_at: Instant::now(),
        };
        for file in vm.files() {
            let volume = files_of(self.host, &state, file)?;
            if let Some(source) = import.sources.get(&file.id) {
                let (send, chunks) = mpsc::channel(QUEUED_MAX);
                let target: (&str, Token) = (&file.path, import.reserved);
                let write = volume.write_disk(target, uid_of(&state, migration.to), chunks);
                let feed = self.feed(remote, (*source, file.size_bytes), send, &mut progress);
                // Both run to their end, so no write is in flight when this returns.
                let (fed, written) = tokio::join!(feed, write);
                written?;
                let ranges = fed?;
                let deadline_ns = self.lease.view().deadline_ns;
                let now = self.log.state();
                if now
                    .migrations
                    .get(&self.migration)
                    .is_some_and(|it| it.is_active())
                {
                    volume.save_allocation(target, &ranges, deadline_ns).await;
                }
                progress.finished_bytes += file.size_bytes;
                failpoint::reach("remote.after_file").await?;
            } else if file.made {
                volume.disk_bytes(&file.path).await?;
            }
        }
        Ok(())
    }

    async fn feed(
        &self,
        remote: &RemoteEnd,
        (source, size_bytes): (DiskId, u64),
        chunks: mpsc::Sender<(u64, Bytes)>,
        progress: &mut Progress,
    ) -> Result<DataRanges, FetchError> {
        let (mut next, mut ranges) = (Some(0), DataRanges::default());
        while let Some(offset) = next {
            let reply = self.read_part(remote, source, offset).await?;
            next = reply.next;
            if next.is_some_and(|next| next <= offset || next > size_bytes) {
                return Err(FetchError::Range);
            }
            for FilePiece { offset, data } in reply.pieces {
                if offset.saturating_add(data.len() as u64) > size_bytes {
                    return Err(FetchError::Range);
                }
                ranges.insert(offset, data.len() as u64);
                chunks
                    .send((offset, data.into()))
                    .await
                    .map_err(|_| FetchError::Ended)?;
            }
            if progress.reported_at.elapsed() >= PROGRESS_INTERVAL {
                let request = Request::Copied {
                    key: remote.key,
                    bytes: progress.finished_bytes + next.unwrap_or(size_bytes),
                };
                // A lost report is made up for by the next one.
                let _ = client::exchange(self.dialer, &self.log.state(), &remote.cluster, &request)
                    .await;
                progress.reported_at = Instant::now();
            }
        }
        Ok(ranges)
    }

    async fn read_part(
        &self,
        remote: &RemoteEnd,
        file: DiskId,
        offset: u64,
    ) -> Result<ReadFileReply, FetchError> {
        let (mut outage, cluster) = (Outage::default(), &remote.cluster);
        let is_active = || {
            let state = self.log.state();
            let migration = state.migrations.get(&self.migration);
            migration.is_some_and(Migration::is_active)
        };
        loop {
            let state = self.log.state();
            let unreachable = |why| Unreachable::new(state.remotes.label(cluster), why);
            let request = ReadFileRequest {
                key: Some(keys::to_wire(remote.key)),
                file_id: file.0,
                offset,
            };
            let mut client = client::node_client(self.dialer, cluster, &remote.address)
                .map_err(|error| unreachable(error.to_string()))?;
            let read = tokio::time::timeout(READ_TIMEOUT, client.read_file(request));
            let (why, is_final) = match unless_ended(is_active, read).await? {
                Ok(Ok(reply)) => return Ok(reply.into_inner()),
                Ok(Err(status)) => (
                    client::describe(&status),
                    status.code() == Code::FailedPrecondition,
                ),
                Err(_) => ("a read timed out".to_owned(), false),
            };
            if is_final || outage.is_too_long(Instant::now()) {
                return Err(unreachable(why).into());
            }
            tokio::time::sleep(RETRY).await;
        }
    }
}

/// Counts from the first failure, because the read before it may have waited long for a map.
#[derive(Default)]
struct Outage(Option<Instant>);

impl Outage {
    fn is_too_long(&mut self, failed_at: Instant) -> bool {
        failed_at - *self.0.get_or_insert(failed_at) > RECONNECT_TIMEOUT
    }
}

/// Waits for `work` while the move is active.
async fn unless_ended<T>(
    is_active: impl Fn() -> bool,
    work: impl Future<Output = T>,
) -> Result<T, FetchError> {
    let mut work = std::pin::pin!(work);
    while is_active() {
        if let Ok(result) = tokio::time::timeout(RETRY, &mut work).await {
            return Ok(result);
        }
    }
    Err(FetchError::Ended)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_long_read_ends_with_its_move() {
        let is_active = std::cell::Cell::new(true);
        let read = unless_ended(|| is_active.take(), std::future::pending::<()>());
        assert!(matches!(read.await, Err(FetchError::Ended)));
    }

    #[test]
    fn an_outage_begins_with_the_first_failure() {
        let (mut outage, failed_at) = (Outage::default(), Instant::now() + READ_TIMEOUT);
        assert!(!outage.is_too_long(failed_at));
        assert!(!outage.is_too_long(failed_at + RECONNECT_TIMEOUT));
        assert!(outage.is_too_long(failed_at + RECONNECT_TIMEOUT + RETRY));
    }
}
