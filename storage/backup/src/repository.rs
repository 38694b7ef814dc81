//! Writes, lists, checks and removes the backups in a directory.

mod disk_reader;
mod removal;
mod trash;
mod verification;

use std::collections::BTreeMap;
use std::io;

use bytes::Bytes;
use tokio::sync::mpsc;

pub use self::disk_reader::DiskReader;
pub use self::removal::DeleteError;
pub use self::trash::TrashEntry;
use crate::qcow2::LayerWriter;
use crate::{
    BackupError, BackupKey, CHAIN_MAX, Chain, Directory, DiskBackup, Extent, Layer, Manifest,
    Retention, Verdict, split_name,
};

/// Several times the manifest of a VM with 32 disks, full chains and the largest cloud-init data.
const MANIFEST_BYTES_MAX: u32 = 4 << 20;

/// Writes that wait for slow storage.
const QUEUED_WRITES_MAX: usize = 8;

type Result<T> = std::result::Result<T, BackupError>;

/// The backups in one directory. At most one backup, prune or deletion for a VM may run in it at a time.
pub struct Repository {
    directory: Box<dyn Directory>,
    key: Option<BackupKey>,
    compresses: bool,
    /// The current time in milliseconds and the trash's period in seconds, if removed backups go to the trash.
    trashes: Option<(u64, u32)>,
    /// Selects the backups that a prune deletes without the trash.
    routine: Option<trash::Routine>,
}

/// The contents of a repository.
#[derive(Debug, Default)]
pub struct Listing {
    /// By VM, then in the order in which they were made.
    pub backups: Vec<Manifest>,
    /// The manifests that cannot be parsed, by backup name.
    pub unreadable: Vec<(String, BackupError)>,
    sizes: BTreeMap<String, u64>,
}

/// A backup that is about to be written.
#[derive(Clone, Debug)]
pub struct Plan {
    pub disks: Vec<DiskPlan>,
    /// The change tracker that selects the blocks to copy; `None` for a full backup.
    pub since: Option<String>,
    /// The tracker of the previous backup, which is useless once this one is complete.
    pub replaces: Option<String>,
}

/// One disk that is about to be backed up.
#[derive(Clone, Debug)]
pub struct DiskPlan {
    /// The name of the backup file.
    pub file: String,
    /// The disk's size.
    pub size_bytes: u64,
    /// The disk's location, as `VOLUME:FILE`.
    pub from: String,
    /// The previous backup of the disk, unless this one is full.
    pub base: Option<DiskBackup>,
}

impl DiskPlan {
    /// The name of a disk's file. Each attempt has its own, so that a stalled writer cannot damage its successor's.
    pub(crate) fn file_name(backup: &str, disk: usize, attempt: u32) -> String {
        match attempt {
            0 | 1 => format!("{backup}-disk{disk}.qcow2"),
            _ => format!("{backup}-disk{disk}-{attempt}.qcow2"),
        }
    }

    /// The manifest's entry for this disk, once its file is written.
    pub fn written(&self, layer: Layer, copied_bytes: u64) -> DiskBackup {
        let base = self.base.as_ref();
        DiskBackup {
            layer,
            size_bytes: self.size_bytes,
            from: self.from.clone(),
            copied_bytes,
            based_on: base.map(|base| base.layer.file.clone()),
            bases: base
                .into_iter()
                .flat_map(DiskBackup::layers)
                .cloned()
                .collect(),
        }
    }
}

fn incomplete_marker(backup: &str) -> String {
    format!(".{backup}.incomplete")
}

fn damage_marker(file: &str) -> String {
    format!(".{file}.damaged")
}

impl Listing {
    /// Checks that the files of a backup exist with their recorded lengths, without reading them.
    ///
    /// # Errors
    /// [`BackupError::Damaged`].
    pub fn check_files(&self, manifest: &Manifest) -> Result<()> {
        let mut layers = manifest.disks.iter().flat_map(DiskBackup::layers);
        layers.try_for_each(
            |layer| match (self.sizes.get(&layer.file), layer.file_bytes) {
                (None, _) => Err(BackupError::damaged(&layer.file, "it is missing")),
                (Some(found), Some(expected)) if *found != expected => Err(BackupError::damaged(
                    &layer.file,
                    format!("it has {found} bytes instead of {expected}"),
                )),
                _ => Ok(()),
            },
        )
    }

    /// Returns the reason why a backup cannot be restored, as far as that is known without reading its data.
    pub fn problem(&self, manifest: &Manifest) -> Option<String> {
        let missing = manifest
            .files()
            .find(|file| !self.sizes.contains_key(*file));
        match (self.check_files(manifest), missing) {
            (Err(BackupError::Damaged { file, problem }), _) => Some(format!("{file}: {problem}")),
            (_, Some(file)) => Some(format!("{file}: it is missing")),
            _ if self.failed_verification(manifest) => Some("it failed verification".into()),
            _ => None,
        }
    }

    /// Applies a retention to the backups, which must be those of one VM name. Those that `may_expire` rejects stay.
    pub fn judge(
        &self,
        retention: Retention,
        may_expire: impl Fn(&Manifest) -> bool,
    ) -> Vec<Verdict> {
        self.judge_at(u64::MAX, retention, may_expire)
    }

    /// Judges like [`Listing::judge`], and lets no backup that is dated after `now_ms` displace another.
    pub fn judge_at(
        &self,
        now_ms: u64,
        retention: Retention,
        may_expire: impl Fn(&Manifest) -> bool,
    ) -> Vec<Verdict> {
        let is_intact = |backup: &Manifest| self.problem(backup).is_none();
        retention.judge(&self.backups, now_ms, is_intact, may_expire)
    }

    fn failed_verification(&self, manifest: &Manifest) -> bool {
        let mut files = manifest.files();
        files.any(|file| self.sizes.contains_key(&damage_marker(file)))
    }
}

impl Repository {
    pub fn new(directory: impl Directory + 'static) -> Repository {
        Repository {
            directory: Box::new(directory),
            key: None,
            compresses: false,
            trashes: None,
            routine: None,
        }
    }

    /// Sets the key of the backups that are written and opened. Listing, verifying and removing backups need none.
    #[must_use]
    pub fn with_key(self, key: Option<BackupKey>) -> Repository {
        Repository { key, ..self }
    }

    /// Compresses the disks that are written, unless they are encrypted: qcow2 cannot combine the two.
    #[must_use]
    pub fn with_compression(self, compresses: bool) -> Repository {
        Repository { compresses, ..self }
    }

    /// With the current time in milliseconds and a period in seconds, makes deleting and pruning move backups to the trash.
    #[must_use]
    pub fn with_trash(self, trashes: Option<(u64, u32)>) -> Repository {
        Repository { trashes, ..self }
    }

    /// Lists the files without reading any manifest.
    pub async fn files(&self) -> Result<Listing> {
        let files = self.directory.list().await;
        let files = files.map_err(BackupError::io("list", "the backups"))?;
        Ok(Listing {
            sizes: files.into_iter().collect(),
            ..Listing::default()
        })
    }

    /// Lists the backups of one VM, or of all.
    pub async fn list(&self, vm: Option<&str>) -> Result<Listing> {
        let mut listing = self.files().await?;
        for name in listing
            .sizes
            .keys()
            .filter_map(|it| it.strip_suffix(".json"))
        {
            if split_name(name).is_none_or(|(of, _)| vm.is_some_and(|vm| vm != of)) {
                continue;
            }
            match self.manifest(name).await {
                Ok(manifest) => listing.backups.push(manifest),
                Err(BackupError::NotFound { .. }) => {}
                Err(error @ BackupError::Io { .. }) => return Err(error),
                Err(error) => listing.unreadable.push((name.to_owned(), error)),
            }
        }
        let order = |it: &Manifest| (it.vm.clone(), it.position(), it.name.clone());
        listing.backups.sort_by_cached_key(order);
        Ok(listing)
    }

    /// Reads the manifest of the backup with that name.
    pub async fn manifest(&self, name: &str) -> Result<Manifest> {
        self.manifest_in(&format!("{name}.json")).await
    }

    /// Reads the manifest in that file, which may have been renamed.
    pub async fn manifest_in(&self, file: &str) -> Result<Manifest> {
        match self.directory.read(file, 0, MANIFEST_BYTES_MAX).await {
            Ok(text) if text.len() == MANIFEST_BYTES_MAX as usize => Err(BackupError::Manifest {
                file: file.to_owned(),
                problem: format!("it is larger than {} MiB", MANIFEST_BYTES_MAX >> 20),
            }),
            Ok(text) => Manifest::parse(file, &text),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Err(BackupError::NotFound {
                name: file.strip_suffix(".json").unwrap_or(file).to_owned(),
            }),
            Err(error) => Err(BackupError::io("read", file)(error)),
        }
    }

    /// Returns [`Chain::next`], and records any damage that it finds.
    pub async fn read_next(&self, chain: &mut Chain<'_>) -> Result<Option<Vec<Extent>>> {
        let extents = chain.next().await;
        if let Err(error) = &extents {
            self.record_damage(error).await;
        }
        extents
    }

    /// Opens one disk of a backup for reading.
    pub async fn open(&self, disk: &DiskBackup) -> Result<Chain<'_>> {
        let mut chain = Chain::open(&*self.directory, disk).await?;
        chain.unlock(self.key.as_ref())?;
        Ok(chain)
    }

    /// Starts or resumes a backup of these disks (location and size), and decides whether it is incremental.
    ///
    /// `trackers` are the names of the VM's change trackers, oldest first.
    pub async fn plan(
        &self,
        (name, attempt): (&str, u32),
        disks: &[(String, u64)],
        trackers: &[String],
        full: bool,
    ) -> Result<Plan> {
        let vm = split_name(name).map_or(name, |(vm, _)| vm);
        self.remove_incomplete(vm, Some(name)).await?;
        self.write_small(&incomplete_marker(name), Bytes::new())
            .await?;
        let previous = self.previous(vm, trackers).await?;
        let base = match &previous {
            Some(previous) if !full && self.can_extend(previous, disks).await? => Some(previous),
            _ => None,
        };
        let plan = |(number, (from, size_bytes)): (usize, &(String, u64))| DiskPlan {
            file: DiskPlan::file_name(name, number, attempt),
            size_bytes: *size_bytes,
            from: from.clone(),
            base: base.and_then(|base| base.disks.get(number)).cloned(),
        };
        Ok(Plan {
            disks: disks.iter().enumerate().map(plan).collect(),
            since: base.map(|base| base.changes.clone()),
            replaces: previous.map(|previous| previous.changes),
        })
    }

    /// Finds the previous backup: the one whose change tracker is the newest among `trackers`, which are given oldest first.
    async fn previous(&self, vm: &str, trackers: &[String]) -> Result<Option<Manifest>> {
        for tracker in trackers.iter().rev() {
            let Some((_, stamp)) = split_name(tracker) else {
                continue;
            };
            match self.manifest(&format!("{vm}-{stamp}")).await {
                Ok(manifest) if manifest.changes == *tracker => return Ok(Some(manifest)),
                Err(error @ BackupError::Io { .. }) => return Err(error),
                Ok(_) | Err(_) => {}
            }
        }
        Ok(None)
    }

    /// Whether an incremental backup of these disks (location and size) can be based on `previous`.
    pub(crate) async fn can_extend(
        &self,
        previous: &Manifest,
        disks: &[(String, u64)],
    ) -> Result<bool> {
        let before = previous.disks.iter().map(|it| (&it.from, it.size_bytes));
        let is_same = before.eq(disks.iter().map(|(from, bytes)| (from, *bytes)));
        let has_room =
            |disk: &DiskBackup| disk.layer.checksum.is_some() && disk.layers().count() < CHAIN_MAX;
        let files = self.files().await?;
        Ok(is_same
            && previous.key_id() == self.key.as_ref().map(BackupKey::id).as_deref()
            && previous.disks.iter().all(has_room)
            && files.check_files(previous).is_ok()
            && !files.failed_verification(previous))
    }

    /// Writes one disk's file from its extents, in ascending order. The caller must know that the extents were complete.
    pub async fn write_disk(
        &self,
        plan: &DiskPlan,
        mut extents: mpsc::Receiver<Extent>,
    ) -> Result<DiskBackup> {
        let (send, writes) = mpsc::channel(QUEUED_WRITES_MAX);
        let backing = plan.base.as_ref().map(|base| base.layer.file.clone());
        let encode = async move {
            let mut writer = LayerWriter::new(plan.size_bytes, backing);
            if let Some(key) = &self.key {
                let encrypted = writer.encrypt(key);
                encrypted.map_err(BackupError::io("write", &plan.file))?;
            } else if self.compresses {
                writer
                    .compress()
                    .map_err(BackupError::io("write", &plan.file))?;
            }
            // A failed send means that the storage has failed, and reports its own error.
            while let Some(extent) = extents.recv().await {
                for write in writer.add(&extent)? {
                    let _ = send.send(write).await;
                }
            }
            let mut written = writer.finish();
            for write in written.writes.drain(..) {
                let _ = send.send(write).await;
            }
            Ok(written)
        };
        let store = async {
            let stored = self.directory.write(&plan.file, writes).await;
            stored.map_err(BackupError::io("write", &plan.file))
        };
        let (written, ()) = tokio::try_join!(encode, store)?;
        let layer = Layer {
            file: plan.file.clone(),
            file_bytes: Some(written.file_bytes),
            checksum: Some(written.checksum),
        };
        Ok(plan.written(layer, written.copied_bytes))
    }

    /// Gives a manifest its sequence number and checksum, and publishes it as the newest backup of its VM.
    pub async fn append(&self, mut manifest: Manifest) -> Result<Manifest> {
        let listing = self.list(Some(&manifest.vm)).await?;
        let earlier = listing.backups.iter().filter(|it| it.name != manifest.name);
        let after = earlier.map(|it| it.position().saturating_add(1));
        manifest.sequence = Some(after.fold(manifest.taken_at_ms(), u64::max));
        if let Some(key) = &self.key {
            let encrypted = manifest.encrypt(key);
            encrypted.map_err(BackupError::io("write", &manifest.name))?;
        }
        manifest.checksum = Some(manifest.computed_checksum());
        self.publish(&manifest).await?;
        Ok(manifest)
    }

    /// Completes a backup by writing its manifest, unless one of its files has disappeared meanwhile.
    pub async fn publish(&self, manifest: &Manifest) -> Result<()> {
        self.files().await?.check_files(manifest)?;
        let file = format!("{}.json", manifest.name);
        let text = serde_json::to_vec_pretty(manifest).map_err(io::Error::other);
        let text = text.map_err(BackupError::io("write", &file))?;
        let temporary = format!(".{file}.new");
        self.write_small(&temporary, text.into()).await?;
        let renamed = self.directory.rename(&temporary, &file).await;
        renamed.map_err(BackupError::io("write", &file))?;
        self.clean_up(&manifest.name).await
    }

    /// Marks the file that an error calls damaged, so that no backup is based on it and a prune keeps older ones.
    async fn record_damage(&self, error: &BackupError) {
        if let BackupError::Damaged { file, .. } = error {
            // The storage may be read-only, and the error matters more than its record.
            let _ = self.write_small(&damage_marker(file), Bytes::new()).await;
        }
    }

    async fn write_small(&self, file: &str, data: Bytes) -> Result<()> {
        let (send, chunks) = mpsc::channel(1);
        let _ = send.try_send((0, data));
        drop(send);
        let written = self.directory.write(file, chunks).await;
        written.map_err(BackupError::io("write", file))
    }

    async fn remove(&self, file: &str) -> Result<()> {
        let removed = self.directory.remove(file).await;
        removed.map_err(BackupError::io("remove", file))
    }
}
