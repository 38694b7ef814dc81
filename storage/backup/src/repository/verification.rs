//! Reads backups to find damage, and records it, so that no later backup is based on a damaged file.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::{Repository, Result, damage_marker};
use crate::{BackupError, Chain, Manifest};

fn disk_bytes(backup: &Manifest) -> u64 {
    let sizes = backup.disks.iter().map(|disk| disk.size_bytes);
    sizes.fold(0, u64::saturating_add)
}

impl Repository {
    /// Reads all files of a backup and checks their lengths and checksums. `progress` receives the disk bytes covered so
    /// far. Returns what was checked, in words.
    pub async fn verify(
        &self,
        manifest: &Manifest,
        progress: impl Fn(u64),
    ) -> Result<&'static str> {
        let files = self.files().await?;
        files.check_files(manifest)?;
        let mut disks = manifest.disks.iter();
        let has_checksums = disks.all(|disk| disk.layer.checksum.is_some());
        let verified = self.read_all(manifest, progress).await;
        match &verified {
            // A prune removes the manifest first, and then the files that were being read.
            Err(_) if self.is_removed(manifest).await => {}
            // A changed bit in a header or table looks like a feature that backups do not use.
            Err(BackupError::Converted { file, .. }) if has_checksums => {
                let _ = self.write_small(&damage_marker(file), Bytes::new()).await;
            }
            Err(error) => self.record_damage(error).await,
            Ok(()) if files.failed_verification(manifest) => {
                for file in manifest.files() {
                    let _ = self.remove(&damage_marker(file)).await;
                }
            }
            Ok(()) => {}
        }
        verified.map(|()| match (has_checksums, &manifest.checksum) {
            (true, Some(_)) => "all lengths and checksums match",
            (true, None) => "all lengths and checksums match; the VM's definition has no checksum",
            (false, _) => "all files are readable and complete; this older backup has no checksums",
        })
    }

    /// Verifies all backups of a VM, and returns their number. Each intact file is read once, unless its chain has
    /// damage. Backups may be written and removed meanwhile. `progress` receives the disk bytes covered and expected.
    ///
    /// # Errors
    /// The damage of the newest damaged backup, after all have been read.
    pub async fn verify_all(&self, vm: &str, progress: impl Fn(u64, u64)) -> Result<usize> {
        let listing = self.list(Some(vm)).await?;
        let disks = listing.backups.iter().flat_map(|backup| &backup.disks);
        let bases: BTreeSet<&str> = disks.filter_map(|it| it.based_on.as_deref()).collect();
        let is_base = |backup: &Manifest| backup.files().all(|file| bases.contains(file));
        let heads = listing.backups.iter().filter(|backup| !is_base(backup));
        let mut total_bytes = heads.map(disk_bytes).fold(0, u64::saturating_add);

        let (mut intact, mut damaged) = (BTreeSet::<&str>::new(), BTreeSet::<String>::new());
        let (mut done_bytes, mut damage) = (0u64, None);
        for backup in listing.backups.iter().rev() {
            if backup.files().all(|file| intact.contains(file))
                || backup.files().any(|file| damaged.contains(file))
            {
                continue;
            }
            let end_bytes = done_bytes.saturating_add(disk_bytes(backup));
            total_bytes = total_bytes.max(end_bytes);
            let report = |bytes: u64| progress(done_bytes.saturating_add(bytes), total_bytes);
            match self.verify(backup, report).await {
                Ok(_) => intact.extend(backup.files()),
                Err(_) if self.is_removed(backup).await => {}
                Err(error @ BackupError::Io { .. }) => return Err(error),
                Err(error) => {
                    if let BackupError::Damaged { file, .. } = &error {
                        damaged.insert(file.clone());
                    }
                    damage.get_or_insert(error);
                }
            }
            done_bytes = end_bytes;
        }
        let count = listing.backups.len();
        let mut unreadable = listing.unreadable.into_iter().map(|(_, error)| error);
        damage.or(unreadable.next()).map_or(Ok(count), Err)
    }

    /// Reads the stored data, which needs no key.
    async fn read_all(&self, manifest: &Manifest, progress: impl Fn(u64)) -> Result<()> {
        let mut done_bytes = 0;
        for disk in &manifest.disks {
            let mut chain = Chain::open(&*self.directory, disk).await?;
            while chain.next().await?.is_some() {
                progress(done_bytes + chain.position());
            }
            done_bytes += disk.size_bytes;
        }
        Ok(())
    }

    async fn is_removed(&self, backup: &Manifest) -> bool {
        let manifest = self.manifest(&backup.name).await;
        matches!(manifest, Err(BackupError::NotFound { .. }))
    }
}
