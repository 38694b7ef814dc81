//! Answers the requests that create, grow, delete and inspect disks.

use std::time::Duration;

use cluster_model::ids::Token;
use cluster_model::replicated::state::VolumeKind;
use proto::broker as wire;
use storage_disk::dialer::Dialer;
use storage_disk::lun::progress;
use storage_disk::nfs::FileHandle;
use storage_disk::store::{DiskToDelete, NewDisk, Source, Store};
use tonic::Status;

use crate::images;
use crate::parse::{files, path, to_status, token, volume};

/// The time that growing a disk may take without progress.
const GROW_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) async fn create(
    store: &Store,
    dialer: &Dialer,
    request: wire::CreateDiskRequest,
) -> Result<wire::CreateDiskReply, Status> {
    let volume = volume(request.volume)?;
    let from = request.from.map(images::disk_ref).transpose()?;
    let opener = from
        .as_ref()
        .map(|from| images::opener((store, dialer), from));
    let source = match (&from, &opener) {
        (Some(from), Some(opener)) => Some(images::source(opener, from).await?),
        _ => (!request.image.is_empty()).then(|| Source::File(request.image.into())),
    };
    let map = match &from {
        Some(from) => store.data_map(&from.volume, &from.path).await,
        None => None,
    };
    let disk = NewDisk {
        path: path(&request.path)?,
        size_bytes: request.size_bytes,
        token: token(request.token)?,
        since: if request.since == 0 {
            token(request.token)?
        } else {
            token(request.since)?
        },
        source,
    };
    if let Some(image) = request.map_of {
        let file = image.file.unwrap_or_default();
        let source = (crate::parse::volume(file.volume)?, path(&file.path)?);
        let data = store.data_map(&source.0, &source.1).await;
        let data = data.unwrap_or_default();
        let created = store.create_block_map(&volume, &disk, (&data, image.size_bytes));
        created.await.map_err(to_status)?;
        return Ok(wire::CreateDiskReply {});
    }
    let gone = async {
        match &opener {
            Some(opener) => opener.refused().await,
            None => std::future::pending().await,
        }
    };
    let create = store.create_mapped_disk(&volume, &disk, map.unwrap_or_default());
    tokio::select! {
        created = create => created.map_err(to_status)?,
        gone = gone => return Err(gone),
    }
    tracing::info!(volume = %volume.url, path = %disk.path, token = %disk.token, "created");
    Ok(wire::CreateDiskReply {})
}

pub(super) async fn grow(
    store: &Store,
    request: wire::GrowDiskRequest,
) -> Result<wire::GrowDiskReply, Status> {
    let (volume, path) = (volume(request.volume)?, path(&request.path)?);
    let (size_bytes, token) = (request.size_bytes, token(request.token)?);
    let grown = progress::timeout(GROW_TIMEOUT, async {
        if request.idle_until_ns > 0 {
            store
                .grow_idle_disk(&volume, &path, size_bytes, token, request.idle_until_ns)
                .await
        } else {
            store.grow_disk(&volume, &path, size_bytes, token).await
        }
    });
    let late = || Status::unavailable("the storage is not responding");
    grown.await.ok_or_else(late)?.map_err(to_status)?;
    tracing::info!(volume = %volume.url, %path, size_bytes, "grown");
    Ok(wire::GrowDiskReply {})
}

pub(super) async fn delete(
    store: &Store,
    request: wire::DeleteDiskRequest,
) -> Result<wire::DeleteDiskReply, Status> {
    let (volume, path) = (volume(request.volume)?, path(&request.path)?);
    let file = request.file.ok_or_else(|| {
        Status::invalid_argument("the request does not identify the file: call StatDisks first")
    })?;
    let disk = DiskToDelete {
        path,
        file: (!file.is_empty()).then(|| FileHandle(file.into())),
        token: deletion_token(volume.url.kind(), request.token)?,
        since: Token(request.since),
    };
    let reached = host_util::failpoint::reach("broker.before_delete").await;
    reached.map_err(|error| Status::unavailable(error.to_string()))?;
    // First, so that a crash leaves no map without its image.
    store.remove_data_map(&volume, &disk.path).await;
    store.delete_disk(&volume, &disk).await.map_err(to_status)?;
    tracing::info!(volume = %volume.url, path = %disk.path, token = %disk.token, "deleted");
    Ok(wire::DeleteDiskReply {})
}

/// An adopted file has no token until a VM claims it. Nor has a private file that 0.2.0 listed as a duplicate on a LUN.
fn deletion_token(kind: VolumeKind, value: u32) -> Result<Token, Status> {
    match value {
        0 if kind.needs_broker() => Ok(Token::NONE),
        value => token(value),
    }
}

pub(super) async fn check_trackers(
    store: &Store,
    request: wire::CheckTrackersRequest,
) -> Result<wire::CheckTrackersReply, Status> {
    let file = request.file.unwrap_or_default();
    let (volume, path) = (volume(file.volume)?, path(&file.path)?);
    let idle = (!request.resumes).then_some(Token(request.idle_token));
    let stale = store.stale_trackers(&volume, &path, &request.trackers, idle);
    let stale = stale.await.map_err(to_status)?;
    Ok(wire::CheckTrackersReply { stale })
}

pub(super) async fn list(
    store: &Store,
    request: wire::ListDisksRequest,
) -> Result<wire::ListDisksReply, Status> {
    let volume = volume(request.volume)?;
    let reached = host_util::failpoint::reach("broker.before_list").await;
    reached.map_err(|error| Status::unavailable(error.to_string()))?;
    let files = store.list(&volume).await.map_err(to_status)?;
    let disks = files.into_iter().map(|(path, stat)| wire::ListedDisk {
        path,
        size_bytes: stat.size_bytes,
        token: Token::from_gid(stat.gid).map_or(0, |token| token.0),
    });
    Ok(wire::ListDisksReply {
        disks: disks.collect(),
    })
}

/// Lists the files of a LUN by its own tables. Of two files with one name, the newer comes later.
pub(super) async fn scan_lun(
    request: wire::ListDisksRequest,
) -> Result<wire::ListDisksReply, Status> {
    let storage_disk::volume::VolumeAddress::Lun(url) = volume(request.volume)?.url else {
        return Err(Status::invalid_argument("the volume is not a LUN"));
    };
    let scan = crate::offline::with_lun(&url, |lun, _| lun.scan()).await;
    let mut files = scan.map_err(to_status)?.files;
    files.sort_by_key(|file| (file.attributes.token, file.id.uuid));
    let disks = files.into_iter().map(|file| wire::ListedDisk {
        size_bytes: file.attributes.size_bytes,
        token: u32::try_from(file.attributes.token).unwrap_or(u32::MAX),
        path: file.attributes.name,
    });
    Ok(wire::ListDisksReply {
        disks: disks.collect(),
    })
}

pub(super) async fn stat(
    store: &Store,
    request: wire::StatDisksRequest,
) -> Result<wire::StatDisksReply, Status> {
    let files = files(request.files)?;
    let stats = files.iter().map(|(volume, path)| async move {
        match store.stat(volume, path).await {
            Ok(Some((file, stat))) => wire::DiskStat {
                found: true,
                file: file.0.into(),
                error: String::new(),
                size_bytes: stat.size_bytes,
                gid: stat.gid,
                uid: stat.uid,
                mode: stat.mode,
            },
            Ok(None) => wire::DiskStat::default(),
            Err(error) => wire::DiskStat {
                error: error.to_string(),
                ..Default::default()
            },
        }
    });
    let stats = futures::future::join_all(stats).await;
    Ok(wire::StatDisksReply { stats })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_without_a_token_can_be_deleted_from_a_lun() {
        assert_eq!(deletion_token(VolumeKind::Lun, 0).unwrap(), Token::NONE);
        assert!(deletion_token(VolumeKind::Nfs, 0).is_err());
    }
}
