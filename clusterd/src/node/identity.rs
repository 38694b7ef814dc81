//! Stores this node's identity next to its Raft log, and identifies the host's current boot.

use std::fs::Permissions;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use cluster_model::{Incarnation, Name, NodeId};
use host_util::atomic_file;
use serde::{Deserialize, Serialize};

use crate::member::NodeError;
use crate::resources::host::confine::Confiner;
use crate::resources::host::monitors::Monitors;

/// The contents of `node.json`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct StoredIdentity {
    pub(super) node: NodeId,
    pub(super) name: Name,
    /// Once set, the log is never recreated under this node ID.
    pub(super) has_log: bool,
}

/// Derives the incarnation from the kernel's boot ID.
pub(super) fn incarnation() -> Incarnation {
    let boot_id = crate::base::shortage::boot_id().as_bytes();
    // 0 means "never registered".
    Incarnation(xxhash_rust::xxh3::xxh3_64(boot_id.trim_ascii()).max(1))
}

/// Reads the node ID from a data directory; `None` if it is not a member's.
pub fn kept_identity(data_dir: &Path) -> Result<Option<NodeId>, NodeError> {
    Ok(read_identity(data_dir)?.map(|stored| stored.node))
}

/// Startup waits for the lock, because a killed daemon's child shares its files and sockets until it calls exec.
const LOCK_TIMEOUT: Duration = Duration::from_secs(3);
const LOCK_RETRY: Duration = Duration::from_millis(20);

/// The directories whose contents the daemon removes as its own leftovers. They must be empty at its first start.
const CLEANED: [&str; 3] = ["downloads", "vms", "web/uploads"];

/// Locks a data directory against other `clusterd` processes, until the returned file is dropped.
pub fn claim_folder(data_dir: &Path) -> Result<std::fs::File, NodeError> {
    claim_folder_with(data_dir, || std::thread::sleep(LOCK_RETRY))
}

fn claim_folder_with(data_dir: &Path, mut pause: impl FnMut()) -> Result<std::fs::File, NodeError> {
    let in_dir = |source| NodeError::DataDir {
        path: data_dir.to_owned(),
        source,
    };
    std::fs::create_dir_all(data_dir).map_err(in_dir)?;
    let lock = data_dir.join("lock");
    if !lock.exists() && !identity_path(data_dir).exists() {
        let has_files = |path: &PathBuf| path.read_dir().is_ok_and(|mut it| it.next().is_some());
        let mut cleaned = CLEANED.iter().map(|name| data_dir.join(name));
        if let Some(path) = cleaned.find(has_files) {
            return Err(NodeError::ForeignFiles { path });
        }
    }
    let mut options = std::fs::File::options();
    let lock = options.append(true).create(true).open(lock);
    let lock = lock.map_err(in_dir)?;
    let deadline = Instant::now() + LOCK_TIMEOUT;
    while lock.try_lock().is_err() {
        if Instant::now() >= deadline {
            return Err(NodeError::Locked {
                path: data_dir.to_owned(),
            });
        }
        pause();
    }
    protect_state(data_dir).map_err(in_dir)?;
    Ok(lock)
}

/// Closes the copies of the cluster state to other users, because they hold guests' cloud-init data.
fn protect_state(data_dir: &Path) -> io::Result<()> {
    for entry in data_dir.read_dir()? {
        let entry = entry?;
        let name = entry.file_name();
        if name == "raft" || name == "backups" || name.as_encoded_bytes().starts_with(b"former-") {
            std::fs::set_permissions(entry.path(), Permissions::from_mode(0o700))?;
        }
    }
    Ok(())
}

fn identity_path(data_dir: &Path) -> PathBuf {
    data_dir.join("node.json")
}

pub(super) fn read_identity(data_dir: &Path) -> Result<Option<StoredIdentity>, NodeError> {
    let path = identity_path(data_dir);
    let text = match std::fs::read(&path) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(source) => return Err(NodeError::DataDir { path, source }),
    };
    serde_json::from_slice(&text)
        .map(Some)
        .map_err(|error| NodeError::Identity {
            path,
            why: error.to_string(),
        })
}

pub(super) fn write_identity(data_dir: &Path, stored: &StoredIdentity) -> io::Result<()> {
    atomic_file::write(
        &identity_path(data_dir),
        &serde_json::to_vec_pretty(stored)?,
        atomic_file::DEFAULT,
    )
}

/// The files that make a data directory a member's.
const MEMBER_FILES: [&str; 5] = ["node.json", "age.json", "networks.json", "raft", "trust"];

/// Ends the membership of a node whose daemon is stopped, as [`super::Node::forget`] does for one that runs.
pub async fn begin_anew(config: &crate::base::config::Config) -> Result<(), NodeError> {
    let data_dir = &config.data_dir;
    let _alone = claim_folder(data_dir)?;
    let failed = |source| NodeError::DataDir {
        path: data_dir.clone(),
        source,
    };
    let confiner = Confiner::of_host(config.monitor_uids, data_dir);
    let monitors = Monitors::recover(config.vmm.clone(), data_dir, confiner);
    monitors
        .await
        .map_err(failed)?
        .end_all("its node is being reset")
        .await;
    put_aside(data_dir).map_err(failed)
}

/// Moves a former member's files to `former-1`, `former-2`, …, where they remain only for inspection.
pub(super) fn put_aside(data_dir: &Path) -> io::Result<()> {
    move_aside(data_dir, &MEMBER_FILES)
}

/// Sets aside a log that no member has used, if there is one.
pub(super) fn put_log_aside(data_dir: &Path) -> io::Result<()> {
    if data_dir.join("raft").exists() {
        move_aside(data_dir, &["raft", "age.json"])
    } else {
        Ok(())
    }
}

fn move_aside(data_dir: &Path, parts: &[&str]) -> io::Result<()> {
    let free = (1..).map(|number: u32| data_dir.join(format!("former-{number}")));
    let Some(aside) = free.into_iter().find(|aside| !aside.exists()) else {
        return Ok(());
    };
    std::fs::create_dir(&aside)?;
    // The identity goes first, because without it the remaining files belong to no member.
    for part in parts {
        match std::fs::rename(data_dir.join(part), aside.join(part)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            moved => moved?,
        }
        std::fs::File::open(data_dir)?.sync_all()?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn startup_waits_for_an_inherited_lock() {
        let folder = tempfile::tempdir().unwrap();
        let mut inherited = Some(claim_folder(folder.path()).unwrap());
        let _lock = claim_folder_with(folder.path(), || inherited = None).unwrap();
        let second = claim_folder(folder.path());
        assert!(matches!(second, Err(NodeError::Locked { .. })));
    }

    #[test]
    fn first_start_refuses_files_that_it_would_remove() {
        let folder = tempfile::tempdir().unwrap();
        let downloads = folder.path().join("downloads");
        std::fs::create_dir(&downloads).unwrap();
        std::fs::write(downloads.join("thesis.pdf"), "mine").unwrap();
        let first = claim_folder(folder.path());
        assert!(matches!(first, Err(NodeError::ForeignFiles { .. })));

        std::fs::remove_file(downloads.join("thesis.pdf")).unwrap();
        drop(claim_folder(folder.path()).unwrap());
        std::fs::write(downloads.join("partial"), "the daemon's").unwrap();
        claim_folder(folder.path()).unwrap();
    }

    #[test]
    fn the_state_of_an_upgraded_node_is_closed_to_other_users() {
        let folder = tempfile::tempdir().unwrap();
        let copies = ["raft", "backups", "former-1"].map(|it| folder.path().join(it));
        std::fs::write(folder.path().join("lock"), "").unwrap();
        for copy in &copies {
            std::fs::create_dir(copy).unwrap();
            std::fs::set_permissions(copy, Permissions::from_mode(0o755)).unwrap();
        }
        claim_folder(folder.path()).unwrap();
        for copy in copies {
            assert_eq!(copy.metadata().unwrap().permissions().mode() & 0o777, 0o700);
        }
    }

    #[test]
    fn each_reset_sets_the_files_aside() {
        let folder = tempfile::tempdir().unwrap();
        let stored = StoredIdentity {
            node: NodeId(3),
            name: Name::new("n3").unwrap(),
            has_log: true,
        };
        for number in 1..=2 {
            write_identity(folder.path(), &stored).unwrap();
            std::fs::create_dir(folder.path().join("raft")).unwrap();
            std::fs::write(folder.path().join("networks.json"), "{}").unwrap();
            put_aside(folder.path()).unwrap();
            assert!(!folder.path().join("networks.json").exists());
            assert!(read_identity(folder.path()).unwrap().is_none());
            let aside = folder.path().join(format!("former-{number}"));
            assert!(aside.join("node.json").exists() && aside.join("raft").exists());
        }
    }
}
