//! Backups of the cluster state: VM ownership, disk locations and trust.
//!
//! A backup is one file with its own checksum. Every node periodically writes one from its applied state, so any
//! surviving host has a copy. Backups contain no plaintext secrets: tokens are hashed, and the root key is encrypted
//! with the recovery key.

pub mod on_volume;
mod storage_layout;

use std::io::{self, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use cluster_model::{ClusterState, Settings};
use host_util::atomic_file;
use host_util::lock::MutexExt;

use self::storage_layout::StorageLayout;
use crate::base::clock::Clock;
use crate::base::log::Log;
use crate::raft::{self, DecodeError};

const SUFFIX: &str = "backup";
/// The size limit of a Raft snapshot.
const BYTES_MAX: u64 = 1 << 30;
const POLL_INTERVAL: Duration = Duration::from_secs(60);
/// The size of one part of a download.
pub const CHUNK_BYTES: usize = 1 << 20;

#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    #[error("cannot use {}: {source}", path.display())]
    File { path: PathBuf, source: io::Error },
    #[error("{} is not a valid backup: {why}", path.display())]
    Damaged { path: PathBuf, why: DecodeError },
    #[error("there is no backup `{0}` on this node; see: clusterctl cluster backup list")]
    NoSuch(String),
}

/// An entry in the list of backups.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listed {
    pub name: String,
    /// The creation time, since the Unix epoch.
    pub at_ms: u64,
    pub bytes: u64,
}

/// The backups of one node.
#[derive(Clone, Debug)]
pub struct Backups {
    folder: PathBuf,
}

fn failed(path: &Path) -> impl FnOnce(io::Error) -> BackupError + '_ {
    |source| BackupError::File {
        path: path.to_owned(),
        source,
    }
}

/// Parses the creation time from a backup's name, which survives copying, unlike the file's timestamps.
fn written_at(name: &str) -> Option<u64> {
    name.rsplit('-').nth(1)?.parse().ok()
}

fn modified_at(file: &std::fs::Metadata) -> u64 {
    let written = file.modified().unwrap_or(SystemTime::UNIX_EPOCH);
    let age = written.duration_since(SystemTime::UNIX_EPOCH);
    u64::try_from(age.unwrap_or_default().as_millis()).unwrap_or(0)
}

impl Backups {
    pub fn of(data_dir: &Path) -> Backups {
        Backups {
            folder: data_dir.join("backups"),
        }
    }

    /// Writes a backup, and removes the oldest beyond `kept`.
    pub fn write(
        &self,
        state: &ClusterState,
        now_ms: u64,
        kept: usize,
    ) -> Result<Listed, BackupError> {
        // A request and the schedule would otherwise sweep each other's unfinished file away.
        static WRITING: Mutex<()> = Mutex::new(());
        let _alone = WRITING.locked();
        std::fs::create_dir_all(&self.folder).map_err(failed(&self.folder))?;
        let cluster = state.cluster.as_ref();
        let cluster = cluster.map_or("cluster", |cluster| cluster.name.as_str());
        // The padding makes names sort by time.
        let name = format!("{cluster}-{now_ms:015}-{}.{SUFFIX}", state.applied.0);
        let path = self.folder.join(&name);
        self.sweep()?;
        let content = raft::write_state(state).map_err(|why| BackupError::Damaged {
            path: path.clone(),
            why,
        })?;
        atomic_file::write(&path, &content, atomic_file::PRIVATE).map_err(failed(&path))?;
        for old in spare(self.list()?, now_ms, kept) {
            let path = self.folder.join(&old.name);
            std::fs::remove_file(&path).map_err(failed(&path))?;
        }
        Ok(Listed {
            name,
            at_ms: now_ms,
            bytes: content.len() as u64,
        })
    }

    /// Removes incomplete files.
    fn sweep(&self) -> Result<(), BackupError> {
        for entry in std::fs::read_dir(&self.folder).map_err(failed(&self.folder))? {
            let path = entry.map_err(failed(&self.folder))?.path();
            if path.extension().is_some_and(|end| end == "new") {
                std::fs::remove_file(&path).map_err(failed(&path))?;
            }
        }
        Ok(())
    }

    /// Lists the backups, oldest first.
    pub fn list(&self) -> Result<Vec<Listed>, BackupError> {
        let entries = match std::fs::read_dir(&self.folder) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries.map_err(failed(&self.folder))?,
        };
        let mut all = Vec::new();
        for entry in entries {
            let entry = entry.map_err(failed(&self.folder))?;
            let name = entry.file_name().to_string_lossy().into_owned();
            if !name.ends_with(&format!(".{SUFFIX}")) {
                continue;
            }
            let metadata = match entry.metadata() {
                // Pruned since the directory was read.
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                metadata => metadata.map_err(failed(&self.folder))?,
            };
            all.push(Listed {
                at_ms: written_at(&name).unwrap_or_else(|| modified_at(&metadata)),
                name,
                bytes: metadata.len(),
            });
        }
        all.sort_by(|one, other| (one.at_ms, &one.name).cmp(&(other.at_ms, &other.name)));
        Ok(all)
    }

    /// Resolves a listed name or an absolute path.
    pub fn find(&self, name: &str) -> Result<PathBuf, BackupError> {
        if name.starts_with('/') {
            return Ok(name.into());
        }
        let listed = self.list()?;
        let known = listed.into_iter().find(|listed| listed.name == name);
        let known = known.ok_or_else(|| BackupError::NoSuch(name.to_owned()))?;
        Ok(self.folder.join(known.name))
    }

    /// Reads one chunk of a listed backup. Paths are refused.
    pub fn part(&self, name: &str, offset: u64) -> Result<Vec<u8>, BackupError> {
        if name.starts_with('/') {
            return Err(BackupError::NoSuch(name.to_owned()));
        }
        let path = self.find(name)?;
        let read = || {
            let mut file = std::fs::File::open(&path)?;
            file.seek(SeekFrom::Start(offset))?;
            let mut part = Vec::new();
            file.take(CHUNK_BYTES as u64).read_to_end(&mut part)?;
            Ok(part)
        };
        read().map_err(failed(&path))
    }
}

/// Selects the backups to remove: first those dated in the future, then the oldest.
fn spare(mut all: Vec<Listed>, now_ms: u64, kept: usize) -> Vec<Listed> {
    all.sort_by_key(|one| (one.at_ms <= now_ms, one.at_ms));
    all.truncate(all.len().saturating_sub(kept.max(1)));
    all
}

/// The time of the newest backup. Backups dated in the future come from a wrong clock and do not count.
pub(crate) fn newest_at_ms(all: &[Listed], now_ms: u64) -> Option<u64> {
    let times = all.iter().map(|one| one.at_ms);
    times.filter(|at_ms| *at_ms <= now_ms).max()
}

fn due(all: &[Listed], now_ms: u64, settings: &Settings) -> bool {
    let every_ms = u64::from(settings.backup_every_h) * 3_600_000;
    every_ms > 0 && newest_at_ms(all, now_ms).is_none_or(|last| now_ms - last >= every_ms)
}

/// Reads a backup and checks it.
pub fn read(path: &Path) -> Result<ClusterState, BackupError> {
    let metadata = path.metadata().map_err(failed(path))?;
    if !metadata.is_file() || metadata.len() > BYTES_MAX {
        let cause = format!(
            "a backup is a regular file of at most {} GiB",
            BYTES_MAX >> 30
        );
        return Err(failed(path)(io::Error::other(cause)));
    }
    let mut content = Vec::new();
    std::fs::File::open(path)
        .and_then(|file| file.take(BYTES_MAX).read_to_end(&mut content))
        .map_err(failed(path))?;
    raft::read_state(Bytes::from(content)).map_err(|why| BackupError::Damaged {
        path: path.to_owned(),
        why,
    })
}

/// Writes the backups that need no request.
struct Schedule {
    backups: Backups,
    /// The name and the layout of the newest backup, so that it is read only once.
    newest: Option<(String, StorageLayout)>,
}

impl Schedule {
    /// Writes a backup if the interval has passed, or if the storage has changed since the newest one.
    fn run(&mut self, state: &ClusterState, now_ms: u64) -> Result<Option<Listed>, BackupError> {
        let (all, settings) = (self.backups.list()?, &state.settings);
        let newest = all.iter().rfind(|one| one.at_ms <= now_ms);
        let is_due = due(&all, now_ms, settings)
            || settings.backup_every_h > 0 && newest.is_some_and(|it| self.is_outdated(it, state));
        let kept = settings.backups_kept as usize;
        is_due
            .then(|| self.backups.write(state, now_ms, kept))
            .transpose()
    }

    /// A damaged backup counts as outdated.
    fn is_outdated(&mut self, newest: &Listed, state: &ClusterState) -> bool {
        let known = self.newest.take().filter(|(name, _)| *name == newest.name);
        self.newest = known.or_else(|| {
            let saved = read(&self.backups.folder.join(&newest.name)).ok()?;
            Some((newest.name.clone(), StorageLayout::of(&saved)))
        });
        let saved = self.newest.as_ref();
        saved.is_none_or(|(_, saved)| StorageLayout::of(state).outdates(saved))
    }
}

/// Writes a backup whenever one is due.
pub async fn keep(backups: Backups, log: Log, clock: Clock) {
    let newest = None;
    let schedule = Arc::new(Mutex::new(Schedule { backups, newest }));
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let (state, now_ms) = (log.state(), clock.wall_ms());
        if state.cluster.is_none() {
            continue;
        }
        let schedule = schedule.clone();
        let written = host_util::spawn_blocking(move || schedule.locked().run(&state, now_ms));
        match written.await {
            Ok(Ok(Some(written))) => tracing::info!(name = written.name, "wrote a cluster backup"),
            Ok(Err(error)) => tracing::warn!(%error, "cannot write a cluster backup"),
            Ok(Ok(None)) | Err(_) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use cluster_model::LogIndex;

    use super::*;

    #[test]
    fn backup_is_due_without_a_recent_one() {
        let settings = Settings::default();
        let hour = 3_600_000;
        let at = |at_ms| Listed {
            name: String::new(),
            at_ms,
            bytes: 0,
        };
        assert!(due(&[], 30 * hour, &settings));
        assert!(due(&[at(6 * hour), at(31 * hour)], 30 * hour, &settings));
        assert!(!due(&[at(7 * hour)], 30 * hour, &settings));
        let never = Settings {
            backup_every_h: 0,
            ..settings
        };
        assert!(!due(&[], 30 * hour, &never));
    }

    #[test]
    fn a_shared_volume_is_backed_up_before_the_interval_has_passed() {
        use cluster_model::remote::Share;

        let folder = tempfile::tempdir().unwrap();
        let (backups, newest) = (Backups::of(folder.path()), None);
        let mut schedule = Schedule { backups, newest };
        let mut state = ClusterState::default();
        assert!(schedule.run(&state, 1).unwrap().is_some());
        assert!(schedule.run(&state, 2).unwrap().is_none());
        let share = Share::Lent(["west".into()].into());
        state
            .remotes
            .shares
            .insert(cluster_model::VolumeId(1), share);
        assert!(schedule.run(&state, 3).unwrap().is_some());
        assert!(schedule.run(&state, 4).unwrap().is_none());
    }

    #[test]
    fn simultaneous_backups_both_succeed() {
        let folder = tempfile::tempdir().unwrap();
        let backups = Backups::of(folder.path());
        std::thread::scope(|scope| {
            for times in [0..20, 20..40] {
                scope.spawn(|| {
                    for now_ms in times {
                        backups.write(&ClusterState::default(), now_ms, 40).unwrap();
                    }
                });
            }
        });
        assert_eq!(backups.list().unwrap().len(), 40);
    }

    #[test]
    fn future_backups_neither_displace_nor_hide_a_new_one() {
        let folder = tempfile::tempdir().unwrap();
        let backups = Backups::of(folder.path());
        for now_ms in [90, 91, 10] {
            backups.write(&ClusterState::default(), now_ms, 2).unwrap();
        }
        assert_eq!(newest_at_ms(&backups.list().unwrap(), 11), Some(10));
    }

    #[test]
    fn newest_backups_are_kept_and_readable() {
        let folder = tempfile::tempdir().unwrap();
        let backups = Backups::of(folder.path());
        assert!(backups.list().unwrap().is_empty());
        let state = |index| ClusterState {
            applied: LogIndex(index),
            ..ClusterState::default()
        };
        for index in 1..=4 {
            backups.write(&state(index), index, 2).unwrap();
        }
        let listed = backups.list().unwrap();
        assert_eq!(listed.len(), 2);
        let newest = backups.find(&listed[1].name).unwrap();
        assert_eq!(read(&newest).unwrap(), state(4));
        let part = backups.part(&listed[1].name, 0).unwrap();
        assert_eq!(part.len() as u64, listed[1].bytes);
        assert!(backups.find("other.backup").is_err());
        assert!(backups.part("/etc/passwd", 0).is_err());
        let mut content = std::fs::read(&newest).unwrap();
        content[20] ^= 1;
        std::fs::write(&newest, content).unwrap();
        assert!(matches!(read(&newest), Err(BackupError::Damaged { .. })));
    }
}
