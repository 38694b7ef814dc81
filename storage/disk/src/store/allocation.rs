//! Creates and removes the allocation maps of files on NFS. A failure is only logged, because a file needs no map.

use std::collections::HashSet;
use std::sync::atomic::Ordering;

use cluster_model::ids::Token;
use host_util::clock::boottime_ns;

use super::nfs::NfsVolume;
use super::{Store, VolumeError, VolumeRef};
use crate::disk::allocation::record::{CLOCK_STEP, MAPPED_BYTES_MIN, MapFile, Record, Version};
use crate::disk::{DataRanges, find};
use crate::fence::{create_file, data_uid};
use crate::nfs::{FileHandle, NfsClient, NfsError, Status};
use crate::volume::{DiskPath, VolumeAddress};

impl Store {
    /// Records that a file under `token` has no data outside `ranges`. Nothing may write elsewhere in it before
    /// `deadline_ns` on `CLOCK_BOOTTIME`. A version that is read later gets no map.
    pub async fn save_allocation(
        &self,
        volume: &VolumeRef,
        path: &DiskPath,
        token: Token,
        ranges: DataRanges,
        deadline_ns: u64,
    ) {
        let VolumeAddress::Nfs(url) = volume.url.clone() else {
            return;
        };
        let export = self.open_export(volume, &url);
        if let Ok(client) = export.client().await
            && let Ok(file) = find(&client, export.broker(), path).await
            && let Some(version) = export.settled_version(&client, &file, token).await
            && boottime_ns() < deadline_ns
        {
            export
                .write_map(&client, path, Record::settled(version, ranges))
                .await;
        }
    }

    /// Like [`Store::grow_disk`], for a disk that nothing writes before `deadline_ns`. The added part is a hole even if
    /// the rest is unknown.
    pub async fn grow_idle_disk(
        &self,
        volume: &VolumeRef,
        path: &DiskPath,
        size_bytes: u64,
        token: Token,
        deadline_ns: u64,
    ) -> Result<(), VolumeError> {
        let ranges = self.data_ranges(volume, path).await;
        self.grow_disk(volume, path, size_bytes, token).await?;
        if let Some(ranges) = ranges {
            self.save_allocation(volume, path, token, ranges, deadline_ns)
                .await;
        }
        Ok(())
    }

    async fn data_ranges(&self, volume: &VolumeRef, path: &DiskPath) -> Option<DataRanges> {
        let VolumeAddress::Nfs(url) = volume.url.clone() else {
            return None;
        };
        let export = self.open_export(volume, &url);
        let client = export.client().await.ok()?;
        let file = find(&client, export.broker(), path).await.ok()?;
        let version = Version::of(&file, client.stamp(export.broker(), &file).await.ok()?)?;
        let record = match MapFile::open(&client, data_uid(volume.broker_uid), path).await {
            Ok(map) => map.read(&client).await.ok().flatten(),
            Err(_) => None,
        };
        let ranges = record.and_then(|it| it.ranges_of(version));
        Some(ranges.unwrap_or_else(|| DataRanges::before(version.size_bytes)))
    }
}

impl NfsVolume {
    /// Returns the version of a file that should have a map, once any further write would change it.
    pub(super) async fn settled_version(
        &self,
        client: &NfsClient,
        file: &FileHandle,
        token: Token,
    ) -> Option<Version> {
        let before = client.stamp(self.broker(), file).await.ok()?;
        if before.size_bytes < MAPPED_BYTES_MIN || before.gid != token.gid() {
            return None;
        }
        tokio::time::sleep(CLOCK_STEP).await;
        let after = client.stamp(self.broker(), file).await.ok()?;
        Version::of(file, after).filter(|_| after == before)
    }

    pub(super) async fn write_map(&self, client: &NfsClient, disk: &DiskPath, record: Record) {
        let (uid, name) = (self.reference.broker_uid, MapFile::name_for(disk.parts().1));
        let write = async {
            let place = MapFile::directory(client, self.broker(), disk).await?;
            match create_file(client, &place, &name, uid, Token::NONE).await {
                Err(error) if error.status() != Some(Status::NFS3ERR_EXIST) => return Err(error),
                _ => {}
            }
            let map = MapFile::open(client, data_uid(uid), disk).await?;
            map.write(client, &record).await
        };
        let written: Result<(), NfsError> = write.await;
        if let Err(error) = written {
            tracing::warn!(%disk, %error, "cannot store the allocation map, so copies will read the whole file");
        }
    }

    /// Removes the map of the file `disk` in a directory.
    pub(super) async fn remove_map(&self, client: &NfsClient, place: &FileHandle, disk: &str) {
        let name = MapFile::name_for(disk);
        if client.lookup(self.broker(), place, &name).await.is_err() {
            return;
        }
        if let Err(error) = client.remove(self.broker(), place, &name).await {
            tracing::debug!(disk, %error, "cannot remove an allocation map");
        }
        if !self.has_swept_maps.swap(true, Ordering::Relaxed) {
            self.remove_orphaned_maps(client, place).await;
        }
    }

    /// Removes the maps of files that an older release or an administrator has deleted.
    async fn remove_orphaned_maps(&self, client: &NfsClient, place: &FileHandle) {
        let files = self.list_in(client, place).await.unwrap_or_default();
        let names: HashSet<String> = files.into_iter().map(|(name, _)| name).collect();
        for name in &names {
            // A listing may miss a new file.
            if let Some(disk) = MapFile::disk_of(name)
                && !names.contains(disk)
                && let Err(error) = client.lookup(self.broker(), place, disk).await
                && error.status() == Some(Status::NFS3ERR_NOENT)
            {
                let _ = client.remove(self.broker(), place, name).await;
            }
        }
    }
}
