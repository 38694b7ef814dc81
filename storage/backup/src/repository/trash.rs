//! The trash: removed backups that keep their files, and can be restored.
//!
//! Renaming its manifest moves a backup into the trash or out of it. Its age is counted in a separate file from a
//! monotonic clock, so that no step of a wall clock expires it. If that file is lost, all ages start again.
//! Only on a full volume, where it cannot be written, does the wall clock decide. The manifest's name holds the period,
//! because the cluster that expires a backup may not be the one that deleted it.

use std::collections::BTreeMap;
use std::io;

use super::removal::is_file_of;
use super::{Listing, Repository, Result};
use crate::{BackupError, Manifest, Retention};

const AGES: &str = ".trash-ages";
const RETENTION: &str = ".retention";
/// The longest read, which holds the ages of more than 60,000 backups.
const AGES_BYTES_MAX: u32 = 8 << 20;
/// More than six numbers need.
const RETENTION_BYTES_MAX: u32 = 256;

/// A backup in the trash.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TrashEntry {
    pub name: String,
    /// Milliseconds since the Unix epoch.
    pub deleted_at_ms: u64,
    /// The time that it has spent in the trash, as far as that was counted.
    pub age_s: u32,
    /// The age at which it expires.
    pub period_s: u32,
    /// The renamed manifest.
    file: String,
}

fn entry_of(file: &str) -> Option<TrashEntry> {
    let stem = file.strip_prefix('.')?.strip_suffix(".trashed")?;
    let (stem, period_s) = stem.rsplit_once('.')?;
    let (name, at_ms) = stem.rsplit_once('.')?;
    Some(TrashEntry {
        name: name.to_owned(),
        deleted_at_ms: at_ms.parse().ok()?,
        age_s: 0,
        period_s: period_s.parse().ok()?,
        file: file.to_owned(),
    })
}

impl Listing {
    /// The backups in the trash, without their ages.
    pub(super) fn trashed(&self) -> Vec<TrashEntry> {
        self.sizes
            .keys()
            .map(String::as_str)
            .filter_map(entry_of)
            .collect()
    }

    pub(super) fn is_trashed(&self, name: &str) -> bool {
        self.trashed().iter().any(|entry| entry.name == name)
    }
}

/// The backups that a schedule made under its current interval and retention.
#[derive(Clone, Copy, Debug)]
pub(super) struct Routine {
    /// The position of the first one.
    first: u64,
    /// The least time for which the schedule keeps one.
    promised_ms: u64,
}

impl Routine {
    /// Whether a backup has lasted as long as its schedule promised. Extra runs expire backups earlier than that.
    pub(super) fn has_served(self, backup: &Manifest, now_ms: u64) -> bool {
        backup.position() >= self.first
            && now_ms.saturating_sub(backup.taken_at_ms()) >= self.promised_ms
    }
}

impl Repository {
    /// Lets a schedule's prune bypass the trash for the backups that are as old as the schedule promised.
    ///
    /// A file records the retention, the interval and their first backup. Earlier ones always go to the trash, because a
    /// chain can delay the effect of a change for many runs. `listing` must end with the schedule's new backup.
    pub async fn note_retention(
        &mut self,
        schedule: &str,
        retention: Retention,
        every_s: u32,
        listing: &Listing,
    ) -> Result<()> {
        let file = format!(".{schedule}{RETENTION}");
        let rules = [
            retention.last,
            retention.daily,
            retention.weekly,
            retention.monthly,
            every_s,
        ];
        self.routine = None;
        if listing.sizes.contains_key(&file) {
            let text = self
                .directory
                .read(&file, 0, RETENTION_BYTES_MAX)
                .await
                .unwrap_or_default();
            if let Ok((recorded, first)) = serde_json::from_slice::<([u32; 5], u64)>(&text)
                && recorded == rules
            {
                // Half an interval allows for a run that started late.
                let half_intervals = 2 * u64::from(retention.last.max(1)) - 1;
                let promised_ms = half_intervals.saturating_mul(u64::from(every_s) * 500);
                self.routine = Some(Routine { first, promised_ms });
                return Ok(());
            }
            self.remove(&file).await?;
        }
        let first = listing.backups.last().map(Manifest::position);
        if self.trashes.is_some() {
            let text = serde_json::json!([rules, first]).to_string();
            self.write_unless_full(&file, text).await?;
        }
        Ok(())
    }

    pub(super) async fn move_to_trash(
        &self,
        name: &str,
        (now_ms, period_s): (u64, u32),
    ) -> Result<()> {
        self.rename(
            &format!("{name}.json"),
            &format!(".{name}.{now_ms}.{period_s}.trashed"),
        )
        .await
    }

    /// Lists the backups in the trash by name, without reading their manifests.
    pub async fn trash(&self) -> Result<Vec<TrashEntry>> {
        let mut entries = self.files().await?.trashed();
        let ages = self.ages().await?;
        for entry in &mut entries {
            entry.age_s = ages.get(&entry.file).copied().unwrap_or(0);
        }
        Ok(entries)
    }

    /// Reads the manifests in the trash.
    pub async fn list_trash(&self) -> Result<Listing> {
        let mut listing = self.files().await?;
        for entry in listing.trashed() {
            match self.manifest_in(&entry.file).await {
                Ok(mut manifest) => {
                    manifest.name = entry.name;
                    listing.backups.push(manifest);
                }
                Err(BackupError::NotFound { .. }) => {}
                Err(error @ BackupError::Io { .. }) => return Err(error),
                Err(error) => listing.unreadable.push((entry.name, error)),
            }
        }
        Ok(listing)
    }

    /// Adds the time since the previous call to the backups that were in the trash by then, and returns the highest
    /// age. Backups may be written and removed meanwhile.
    pub async fn age_trash(&self, elapsed_s: u32) -> Result<Option<u32>> {
        let files = self.files().await?;
        let entries = files.trashed();
        if entries.is_empty() {
            if files.sizes.contains_key(AGES) {
                self.remove(AGES).await?;
            }
            return Ok(None);
        }
        let (before, mut ages) = (self.ages().await?, BTreeMap::new());
        for entry in entries {
            let age_s = before
                .get(&entry.file)
                .map_or(0, |it| it.saturating_add(elapsed_s));
            ages.insert(entry.file, age_s);
        }
        let (text, temporary) = (serde_json::json!(ages).to_string(), format!("{AGES}.new"));
        if self.write_unless_full(&temporary, text).await? {
            self.rename(&temporary, AGES).await?;
        }
        Ok(ages.into_values().max())
    }

    /// Lists the backups that have spent their period in the trash.
    pub async fn expired_trash(&self, now_ms: u64) -> Result<Vec<TrashEntry>> {
        let mut entries = self.trash().await?;
        let is_past = |it: &TrashEntry| {
            now_ms.saturating_sub(it.deleted_at_ms) / 1_000 >= u64::from(it.period_s)
        };
        let mut is_full = false;
        if entries.iter().any(is_past) {
            // The probe needs at least as much room as the ages.
            let (probe, text) = (format!("{AGES}.probe"), format!("{entries:?}"));
            is_full = !self.write_unless_full(&probe, text).await?;
            self.remove(&probe).await?;
        }
        entries.retain(|it| it.age_s >= it.period_s || (is_full && is_past(it)));
        Ok(entries)
    }

    /// Takes a backup out of the trash, unless that has happened already.
    pub async fn undelete(&self, name: &str) -> Result<()> {
        let listing = self.list_trash().await?;
        if listing.contains(name) {
            return Ok(());
        }
        let (mut entries, mut chain) = (listing.trashed(), Vec::new());
        let mut next = entries.iter().position(|entry| entry.name == name);
        // A manifest of release 3007003 does not list its chain, so only its base's manifest protects the older files.
        while let Some(index) = next {
            let entry = entries.swap_remove(index);
            let own = listing.backups.iter().filter(|it| it.name == entry.name);
            let mut unlisted = own
                .flat_map(|it| &it.disks)
                .filter(|it| it.bases.is_empty());
            let base = unlisted.find_map(|disk| disk.based_on.clone());
            next = base.and_then(|file| entries.iter().position(|it| is_file_of(&it.name, &file)));
            chain.push(entry.clone());
        }
        if chain.is_empty() {
            let name = name.to_owned();
            return Err(BackupError::NotFound { name });
        }
        while let Some(entry) = chain.pop() {
            self.rename(&entry.file, &format!("{}.json", entry.name))
                .await?;
        }
        Ok(())
    }

    /// Permanently deletes backups of a VM from the trash. Files that other backups are based on stay with those.
    pub async fn purge(&self, vm: &str, entries: &[TrashEntry]) -> Result<()> {
        for entry in entries {
            self.remove_manifest(&entry.name, &entry.file).await?;
        }
        self.remove_deleted(vm).await?;
        // The records of retentions end with the last backup.
        let files = self.files().await?.sizes;
        let (records, others): (Vec<_>, Vec<_>) =
            files.keys().partition(|it| it.ends_with(RETENTION));
        if others.iter().all(|it| *it == AGES) {
            for file in records {
                self.remove(file).await?;
            }
        }
        Ok(())
    }

    /// The age of each renamed manifest, in seconds.
    async fn ages(&self) -> Result<BTreeMap<String, u32>> {
        match self.directory.read(AGES, 0, AGES_BYTES_MAX).await {
            Ok(text) => Ok(serde_json::from_slice(&text).unwrap_or_default()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(BTreeMap::new()),
            Err(error) => Err(BackupError::io("read", AGES)(error)),
        }
    }

    /// Returns whether the file was written.
    async fn write_unless_full(&self, file: &str, text: String) -> Result<bool> {
        match self.write_small(file, text.into()).await {
            Err(BackupError::Io { source, .. }) if source.kind() == io::ErrorKind::StorageFull => {
                Ok(false)
            }
            written => written.map(|()| true),
        }
    }

    pub(super) async fn rename(&self, from: &str, to: &str) -> Result<()> {
        let renamed = self.directory.rename(from, to).await;
        renamed.map_err(BackupError::io("rename", from))
    }
}
