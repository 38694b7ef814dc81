//! Writes blocks to a stopped VM's disk, and preserves their old contents for its snapshots.

use std::sync::Arc;

use futures::{StreamExt, TryStreamExt};
use proto::broker as wire;
use storage_disk::backed::BackedDisk;
use storage_disk::dialer::Dialer;
use storage_disk::disk::{Disk, DiskError};
use storage_disk::snapshot::CowDisk;
use storage_disk::store::Store;
use tonic::Status;

use super::{PIECE_BYTES, failed, open_backed, with_timeout, writers_of};
use crate::lease::Writers;
use crate::opener::Opener;
use crate::parse::{path, token, volume};

/// The pieces that are written concurrently.
const IN_FLIGHT_MAX: usize = 16;

pub(crate) async fn write(
    store: &Store,
    dialer: &Dialer,
    writers: &Writers,
    request: wire::WriteBlocksRequest,
) -> Result<wire::WriteBlocksReply, Status> {
    let (target, pieces) = (request.disk.unwrap_or_default(), request.pieces);
    let lease = writers.admit(target.lease_id, target.deadline_ns.unwrap_or(0));
    let (volume, under) = (volume(target.volume)?, token(target.token)?);
    let file = target.backed.as_ref().map_or(&target.path, |it| &it.path);
    lease.delay_claims(&volume.url, path(file)?);
    let opener = Opener::new(store, dialer, volume, target.uid).under(lease.clone());
    with_timeout(lease.bound(async {
        let disk: Arc<dyn Disk> = match target.backed {
            None => opener.open(&target.path, Some(under)).await?,
            Some(backed) => {
                let (file, backing) =
                    open_backed((store, dialer), &opener, backed, Some(under)).await?;
                Arc::new(BackedDisk::new(file, backing).map_err(failed)?)
            }
        };
        let fits = |it: &wire::DiskPiece| {
            it.length <= PIECE_BYTES
                && it.offset.saturating_add(it.length.into()) <= disk.size_bytes()
                && [0, it.length as usize].contains(&it.data.len())
        };
        if !pieces.iter().all(fits) {
            return Err(Status::invalid_argument("a piece does not fit the disk"));
        }
        let kept = writers_of(&opener, &target.kept, under).await?;
        let allocation = disk.allocation().inspect(|it| it.become_sole_writer());
        let disk = CowDisk::new(disk, kept);
        let written = async {
            let writes = futures::stream::iter(pieces).map(|piece| put(&disk, piece));
            writes
                .buffer_unordered(IN_FLIGHT_MAX)
                .try_collect::<()>()
                .await?;
            disk.flush().await
        };
        tokio::select! {
            written = written => written.map_err(failed)?,
            refused = opener.refused() => return Err(refused),
            full = opener.is_full() => return Err(full),
        }
        if let Some(allocation) = allocation {
            allocation.save().await;
        }
        Ok(wire::WriteBlocksReply {})
    }))
    .await
}

async fn put(disk: &CowDisk, piece: wire::DiskPiece) -> Result<(), DiskError> {
    if !piece.data.is_empty() {
        return disk.write(piece.offset, piece.data.into()).await;
    }
    // Some storage has no holes, and would allocate the space for zeroes that it already has.
    if disk
        .read(piece.offset, piece.length)
        .await?
        .iter()
        .any(|it| *it != 0)
    {
        disk.write_zeroes(piece.offset, piece.length.into(), true)
            .await?;
    }
    Ok(())
}
