//! Removes expired, deleted and incomplete backups, without breaking the chain of any other.

use bytes::Bytes;

use super::{Listing, Repository, Result, damage_marker, incomplete_marker};
use crate::{BackupError, Manifest, Verdict, split_name};

/// A failure to delete a backup.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum DeleteError {
    /// The other backup's manifest does not list its whole chain, so only this manifest protects the files further down.
    #[error(
        "{dependent}, a backup of an older release, is based on {name}; delete it first: clusterctl backup delete {dependent} --volume VOLUME (or --dir DIRECTORY)"
    )]
    IsBase { name: String, dependent: String },
    #[error(transparent)]
    Backup(#[from] BackupError),
}

/// Differs from the marker of an incomplete backup, whose files an older release removes without looking at other backups.
fn deleted_marker(backup: &str) -> String {
    format!(".{backup}.deleted")
}

/// Whether a file was written for the backup with that name.
pub(super) fn is_file_of(backup: &str, file: &str) -> bool {
    let number = file.strip_prefix(backup).and_then(|it| {
        let it = it.strip_prefix("-disk")?;
        it.strip_suffix(".qcow2")
    });
    // The digits exclude the files of a VM whose name begins with this backup's.
    number.is_some_and(|it| it.bytes().all(|b| b == b'-' || b.is_ascii_digit()))
}

impl Listing {
    /// Whether a backup has a manifest, even an unreadable one.
    pub fn contains(&self, name: &str) -> bool {
        self.sizes.contains_key(&format!("{name}.json"))
    }

    /// Checks that all manifests are readable. Otherwise, it is unknown which files are needed.
    ///
    /// # Errors
    /// [`BackupError::Manifest`].
    pub fn check_manifests(&self) -> Result<()> {
        let Some((name, error)) = self.unreadable.first() else {
            return Ok(());
        };
        Err(BackupError::Manifest {
            file: format!("{name}.json"),
            problem: format!(
                "it may depend on other backups, so none can be removed; repair it, or remove it: clusterctl backup delete {name} --volume VOLUME (or --dir DIRECTORY); cause: {error}"
            ),
        })
    }

    /// The backups of a VM that have a marker with that suffix.
    fn marked<'l>(&'l self, vm: &'l str, suffix: &'l str) -> Vec<&'l str> {
        let files = self.sizes.keys();
        let names = files.filter_map(|file| file.strip_prefix('.')?.strip_suffix(suffix));
        let is_ours = |name: &&str| split_name(name).is_some_and(|(of, _)| of == vm);
        names.filter(is_ours).collect()
    }

    fn check_deletable(&self, name: &str) -> std::result::Result<(), DeleteError> {
        let is_unlisted_dependent = |backup: &&Manifest| {
            let unlisted = backup.disks.iter().filter(|it| it.bases.is_empty());
            let mut bases = unlisted.filter_map(|disk| disk.based_on.as_deref());
            bases.any(|file| is_file_of(name, file))
        };
        if let Some(dependent) = self.backups.iter().find(is_unlisted_dependent) {
            return Err(DeleteError::IsBase {
                name: name.to_owned(),
                dependent: dependent.name.clone(),
            });
        }
        if self.backups.iter().any(|backup| backup.name == name) {
            self.check_manifests()?;
        }
        Ok(())
    }
}

impl Repository {
    /// Removes the backups of a VM that were judged [`Verdict::Remove`], and returns their names. No backup outlives its
    /// bases, even if this is interrupted.
    pub async fn prune(
        &self,
        vm: &str,
        listing: &Listing,
        verdicts: &[Verdict],
    ) -> Result<Vec<String>> {
        listing.check_manifests()?;
        self.remove_incomplete(vm, None).await?;
        let judged = listing.backups.iter().zip(verdicts);
        let expired = judged.filter(|(_, verdict)| **verdict == Verdict::Remove);
        let mut expired: Vec<&Manifest> = expired.map(|(backup, _)| backup).collect();
        expired.sort_by_key(|backup| backup.disks.iter().map(|disk| disk.bases.len()).max());
        let mut removed = Vec::new();
        let has_trash = self.trashes.is_some() || !listing.trashed().is_empty();
        for backup in expired.into_iter().rev() {
            let name = &backup.name;
            let has_served = |now_ms| self.routine.is_some_and(|it| it.has_served(backup, now_ms));
            if let Some(times) = self.trashes.filter(|(now_ms, _)| !has_served(*now_ms)) {
                self.move_to_trash(name, times).await?;
            } else if has_trash {
                // The verdicts do not consider the backups in the trash, which may be based on this one.
                self.remove_manifest(name, &format!("{name}.json")).await?;
            } else {
                self.write_small(&incomplete_marker(name), Bytes::new())
                    .await?;
                self.remove(&format!("{name}.json")).await?;
                self.clean_up(name).await?;
            }
            removed.push(name.clone());
        }
        self.remove_deleted(vm).await?;
        removed.sort();
        Ok(removed)
    }

    /// Deletes a backup, which may be damaged or already gone, and describes the result. Files that other backups are
    /// based on stay until the last of those is removed.
    pub async fn delete(&self, name: &str) -> std::result::Result<&'static str, DeleteError> {
        let Some((vm, _)) = split_name(name) else {
            let name = name.to_owned();
            return Err(BackupError::NotFound { name }.into());
        };
        let listing = self.list(Some(vm)).await?;
        if listing.contains(name) {
            listing.check_deletable(name)?;
            match self.trashes {
                Some(times) => self.move_to_trash(name, times).await?,
                None => self.remove_manifest(name, &format!("{name}.json")).await?,
            }
        }
        self.remove_deleted(vm).await?;
        let left = self.files().await?;
        Ok(if left.is_trashed(name) {
            "moved to the trash"
        } else if left.sizes.contains_key(&deleted_marker(name)) {
            "deleted; its files stay until no other backup needs them"
        } else {
            "deleted with its files"
        })
    }

    /// Removes the files that were written for a backup and that its manifest, if it has one, does not name.
    pub async fn clean_up(&self, name: &str) -> Result<()> {
        let manifest = self.manifest(name).await;
        let files = self.files().await?;
        match manifest {
            Ok(manifest) => self.remove_unused(&files, name, &[manifest]).await?,
            Err(error @ BackupError::Io { .. }) => return Err(error),
            Err(BackupError::NotFound { .. })
                if !files.sizes.contains_key(&deleted_marker(name)) && !files.is_trashed(name) =>
            {
                self.remove_unused(&files, name, &[]).await?
            }
            // The backup is deleted or its manifest is damaged, and other backups may need its files.
            Err(_) => false,
        };
        self.remove(&format!(".{name}.json.new")).await?;
        self.remove(&incomplete_marker(name)).await
    }

    pub(super) async fn remove_incomplete(&self, vm: &str, except: Option<&str>) -> Result<()> {
        let files = self.files().await?;
        for name in files.marked(vm, ".incomplete") {
            if Some(name) != except {
                self.clean_up(name).await?;
            }
        }
        Ok(())
    }

    /// Removes a backup's manifest, and leaves its files to [`Repository::remove_deleted`].
    pub(super) async fn remove_manifest(&self, name: &str, file: &str) -> Result<()> {
        // A full volume may have no room for a new marker.
        self.rename(file, &deleted_marker(name)).await
    }

    /// Removes the files of deleted backups that no backup needs any longer.
    pub(super) async fn remove_deleted(&self, vm: &str) -> Result<()> {
        if self.files().await?.marked(vm, ".deleted").is_empty() {
            return Ok(());
        }
        let listing = self.list(Some(vm)).await?;
        if !listing.unreadable.is_empty() {
            return Ok(());
        }
        let mut users = self.list_trash().await?.backups;
        users.extend_from_slice(&listing.backups);
        for name in listing.marked(vm, ".deleted") {
            if !listing.is_trashed(name) && self.remove_unused(&listing, name, &users).await? {
                self.remove(&deleted_marker(name)).await?;
            }
        }
        Ok(())
    }

    /// Removes the files of a backup that none of `users` names. Returns whether those were all.
    async fn remove_unused(&self, files: &Listing, name: &str, users: &[Manifest]) -> Result<bool> {
        let mut is_empty = true;
        for file in files.sizes.keys() {
            if !is_file_of(name, file) {
                continue;
            }
            if users.iter().flat_map(Manifest::files).any(|it| it == file) {
                is_empty = false;
            } else {
                self.remove(&damage_marker(file)).await?;
                self.remove(file).await?;
            }
        }
        Ok(is_empty)
    }
}
