//! Creates and deletes disks in a directory, so that a stalled node cannot damage a disk that is in use.

use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::path::Path;

use futures::TryStreamExt;
use nix::fcntl::{AT_FDCWD, AtFlags, OFlag};

use super::{
    DirVolume, Record, Result, file_identity, parent, remove, sidecar_path, sync_directory,
};
use crate::store::image::Image;
use crate::store::{DiskToDelete, NewDisk, VolumeError, check_existing};

impl DirVolume {
    pub(in crate::store) async fn create(
        &self,
        disk: &NewDisk,
        image: Option<&Image>,
    ) -> Result<()> {
        let wanted = disk.clone();
        let begun = self
            .work("create a disk", move |volume| volume.begin_disk(&wanted))
            .await?;
        let Some(file) = begun else {
            return Ok(());
        };
        let file = std::sync::Arc::new(file);
        if let Some(image) = image {
            let mut blocks = image.blocks();
            while let Some((offset, block)) = blocks.try_next().await? {
                let file = file.clone();
                self.work("copy the image", move |volume| {
                    file.write_all_at(&block, offset)
                        .map_err(volume.failed("copy the image"))
                })
                .await?;
            }
        }
        let wanted = disk.clone();
        self.work("finish a disk", move |volume| {
            volume.finish_disk(&wanted, &file)
        })
        .await
    }

    /// Whether the disk exists already. Fails if a different file has its name.
    fn already_exists(&self, disk: &NewDisk) -> Result<bool> {
        let Some(size_bytes) = self.disk_size(&disk.path)? else {
            return Ok(false);
        };
        let token = self.record(&disk.path)?.map(|record| record.token);
        match check_existing(token.is_some(), size_bytes, token, disk) {
            Ok(()) => Ok(true),
            Err(why) => Err(VolumeError::Exists {
                volume: self.name.clone(),
                path: disk.path.clone(),
                why,
            }),
        }
    }

    /// Creates the temporary file that gets the disk's name once it is complete, as on NFS. Returns `None` if the disk
    /// exists already.
    fn begin_disk(&self, disk: &NewDisk) -> Result<Option<std::fs::File>> {
        self.check_ours()?;
        if self.already_exists(disk)? {
            return Ok(None);
        }
        let what = format!("create disk `{}`", disk.path);
        let failed = self.failed(&what);
        let new = sidecar_path(&disk.path, "new");
        let place = self.directory.join(&new);
        std::fs::create_dir_all(parent(&place)).map_err(&failed)?;
        remove(&place).map_err(&failed)?;
        let file = self
            .open(&new, OFlag::O_RDWR | OFlag::O_CREAT | OFlag::O_EXCL)
            .map_err(&failed)?;
        file.set_len(disk.size_bytes).map_err(&failed)?;
        Ok(Some(file))
    }

    fn finish_disk(&self, disk: &NewDisk, file: &std::fs::File) -> Result<()> {
        let what = format!("finish disk `{}`", disk.path);
        let failed = self.failed(&what);
        file.sync_all().map_err(&failed)?;
        let place = self.directory.join(disk.path.as_str());
        if !self.already_exists(disk)? {
            // The record comes first, because a file without one counts as foreign.
            self.set_record(&disk.path, Record { token: disk.token })?;
            match link(file, &place) {
                // Another creator was faster, and its disk is equivalent.
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                linked => linked.map_err(&failed)?,
            }
        }
        remove(&self.directory.join(sidecar_path(&disk.path, "new"))).map_err(&failed)?;
        sync_directory(parent(&place)).map_err(&failed)
    }

    pub(in crate::store) async fn delete(&self, disk: &DiskToDelete) -> Result<()> {
        let disk = disk.clone();
        self.work("delete a disk", move |volume| {
            volume.check_ours()?;
            let exists = volume.may_delete(&disk, disk.path.as_str())?;
            // A crashed creator may have left a temporary file.
            remove(&volume.directory.join(sidecar_path(&disk.path, "new")))
                .map_err(volume.failed("delete an unfinished disk"))?;
            if exists {
                volume.remove_disk(&disk)?;
            }
            Ok(())
        })
        .await
    }

    /// Whether the file with the name `at` is the disk that is to be deleted.
    fn may_delete(&self, disk: &DiskToDelete, at: &str) -> Result<bool> {
        let path = &disk.path;
        match self.check_token(path, disk.token)? {
            None if self.disk_size(path)?.is_some() => Err(VolumeError::Exists {
                volume: self.name.clone(),
                path: path.clone(),
                why: "it was not created by this cluster",
            }),
            Some(record) if record.token >= disk.since => {
                match self
                    .open(at, OFlag::O_RDONLY)
                    .and_then(|file| file.metadata())
                {
                    Ok(file) if disk.file != Some(file_identity(&file)) => {
                        Err(VolumeError::Replaced { path: path.clone() })
                    }
                    Ok(_) => Ok(true),
                    Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
                    Err(error) => Err(self.failed("delete a disk")(error)),
                }
            }
            _ => Ok(false),
        }
    }

    /// Renames the file to a unique name and checks it again before removing it, as on NFS. A different disk that has
    /// taken the name meanwhile is linked back.
    fn remove_disk(&self, disk: &DiskToDelete) -> Result<()> {
        let failed = self.failed("delete a disk");
        let place = self.directory.join(disk.path.as_str());
        let name = format!("deleted-{:016x}", rand::random::<u64>());
        let name = sidecar_path(&disk.path, &name);
        let tombstone = self.directory.join(&name);
        match std::fs::rename(&place, &tombstone) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            renamed => renamed.map_err(&failed)?,
        }
        let verdict = self.may_delete(disk, &name);
        if !matches!(verdict, Ok(true)) {
            std::fs::hard_link(&tombstone, &place).map_err(&failed)?;
        }
        remove(&tombstone).map_err(&failed)?;
        if verdict? {
            remove(&self.directory.join(sidecar_path(&disk.path, "json"))).map_err(&failed)?;
            self.remove_drafts(&disk.path, None).map_err(&failed)?;
        }
        Ok(())
    }
}

/// Links an open file to a new name. Uses the descriptor, because another creator may have reused the temporary path.
fn link(file: &std::fs::File, place: &Path) -> io::Result<()> {
    let open = format!("/proc/self/fd/{}", file.as_raw_fd());
    let follow = AtFlags::AT_SYMLINK_FOLLOW;
    nix::unistd::linkat(AT_FDCWD, open.as_str(), AT_FDCWD, place, follow)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use cluster_model::ids::Token;

    use super::*;
    use crate::nfs::FileHandle;
    use crate::store::VolumeRef;
    use crate::store::backend::Volume;

    const SINCE: Token = Token(10);

    fn disk(token: u32) -> NewDisk {
        NewDisk {
            path: "d.raw".parse().unwrap(),
            size_bytes: 4096,
            token: Token(token),
            since: SINCE,
            source: None,
        }
    }

    #[tokio::test]
    async fn stalled_node_cannot_damage_a_disk_in_use() {
        let directory = tempfile::tempdir().unwrap();
        let url = format!("dir:{}", directory.path().display());
        let reference = VolumeRef::parse(&url, "", "cluster-one", 50_000).unwrap();
        let volume = DirVolume::new(directory.path().into(), reference);
        volume.adopt("1111").await.unwrap();

        let late = volume.begin_disk(&disk(12)).unwrap().unwrap();
        volume.create(&disk(14), None).await.unwrap();
        let place = directory.path().join("d.raw");
        std::fs::write(&place, [7; 4096]).unwrap();
        late.write_all_at(&[1; 4096], 0).unwrap();
        let error = volume.finish_disk(&disk(12), &late).unwrap_err();
        assert!(error.to_string().contains("newer fencing token"), "{error}");
        assert_eq!(std::fs::read(&place).unwrap(), [7; 4096]);

        let (file, _) = volume.stat(&disk(14).path).await.unwrap().unwrap();
        let remove = |file: &FileHandle, token, since| {
            volume.remove_disk(&DiskToDelete {
                path: disk(14).path,
                file: Some(file.clone()),
                token: Token(token),
                since,
            })
        };
        let error = remove(&file, 12, SINCE).unwrap_err();
        assert!(error.to_string().contains("newer"), "{error}");
        remove(&file, 16, Token(15)).unwrap();
        let error = remove(&FileHandle("0".into()), 14, SINCE).unwrap_err();
        assert!(error.to_string().contains("was replaced"), "{error}");
        assert_eq!(std::fs::read(&place).unwrap(), [7; 4096]);
        remove(&file, 14, SINCE).unwrap();
        assert!(!place.exists());
    }

    #[tokio::test]
    async fn concurrent_claims_never_lower_the_token() {
        let directory = tempfile::tempdir().unwrap();
        let url = format!("dir:{}", directory.path().display());
        let reference = VolumeRef::parse(&url, "", "cluster-one", 50_000).unwrap();
        let volume = DirVolume::new(directory.path().into(), reference);
        volume.adopt("1111").await.unwrap();
        volume.create(&disk(10), None).await.unwrap();
        let path = disk(10).path;
        // One host hangs just before its rename.
        let stalled = directory.path().join(sidecar_path(&path, "claim-01"));
        std::fs::write(&stalled, "").unwrap();

        let claims = [15, 14, 13, 12].map(|token| volume.claim(&path, Token(token)));
        for result in futures::future::join_all(claims).await {
            assert!(
                matches!(result, Ok(()) | Err(VolumeError::NewerToken { .. })),
                "{result:?}"
            );
        }
        assert!(!stalled.exists());
        // Another resumes after its first check.
        let late = Record { token: Token(11) };
        volume.set_record(&path, late).unwrap_err();
        assert_eq!(volume.record(&path).unwrap().unwrap().token, Token(15));
    }
}
