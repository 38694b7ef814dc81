//! The name and contents of a monitor's directory, `<data>/vms/<name>/`.

use std::fs::{File, OpenOptions};
use std::io::{Read, Seek, SeekFrom};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use cluster_model::{MigrationId, Token, VmId};
use proto::monitor::monitor_client::MonitorClient;
use tonic::transport::Channel;

use super::Monitors;
use crate::resources::host::process;

/// The number of exited monitors whose directories are kept for their logs.
const ENDED_KEPT: usize = 64;
/// The amount of log that an error quotes.
const LOG_TAIL_BYTES: u64 = 2_048;

impl Monitors {
    /// Returns the end of a monitor's log, for an error message.
    pub fn log_tail(&self, name: &str) -> String {
        log_tail(&self.inner.folder.join(name))
    }

    /// Removes the oldest directories of exited monitors.
    pub(super) fn forget_ended(&self) {
        let Ok(entries) = std::fs::read_dir(&self.inner.folder) else {
            return;
        };
        let table = self.inner.table.borrow().clone();
        let alive: Vec<&Path> = table.values().map(|monitor| &*monitor.folder).collect();
        let mut ended: Vec<(std::time::SystemTime, PathBuf)> = entries
            .flatten()
            .filter(|entry| !alive.contains(&entry.path().as_path()))
            .filter_map(|entry| Some((entry.metadata().ok()?.modified().ok()?, entry.path())))
            .collect();
        ended.sort();
        let surplus = ended.len().saturating_sub(ENDED_KEPT);
        for (_, folder) in ended.into_iter().take(surplus) {
            if process::of_folder(&folder).is_empty() {
                let _ = std::fs::remove_dir_all(folder);
            }
        }
    }
}

/// The name of the directory of a monitor that is started under `token`.
pub fn name_of_start(vm: VmId, token: Token) -> String {
    format!("{vm}-{token}")
}

/// The name of the directory of a monitor that receives a migration.
pub fn name_of_incoming(vm: VmId, migration: MigrationId) -> String {
    format!("{vm}-{migration}")
}

pub(super) fn vm_of(folder: &Path) -> Option<VmId> {
    let name = folder.file_name()?.to_str()?;
    let (number, _) = name.strip_prefix("vm-")?.split_once('-')?;
    number.parse().ok().map(VmId)
}

pub(super) fn incoming_of(folder: &Path) -> Option<MigrationId> {
    let (_, number) = folder.file_name()?.to_str()?.rsplit_once("-m-")?;
    number.parse().ok().map(MigrationId)
}

/// Creates a directory if necessary, and restricts it to its owner.
pub(super) fn private_directory(folder: &Path) -> std::io::Result<()> {
    std::fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(folder)?;
    // An earlier release may have created it with another mode.
    std::fs::set_permissions(folder, std::fs::Permissions::from_mode(0o700))
}

/// Opens a file, and creates it with mode 0600 if necessary.
pub(super) fn private_file(
    path: &Path,
    how: impl FnOnce(&mut OpenOptions) -> &mut OpenOptions,
) -> std::io::Result<File> {
    let mut options = OpenOptions::new();
    how(&mut options).create(true).mode(0o600).open(path)
}

pub(super) fn socket(folder: &Path) -> PathBuf {
    folder.join("ctl")
}

pub(super) fn client(folder: &Path) -> MonitorClient<Channel> {
    MonitorClient::new(proto::unix::channel(socket(folder)))
}

pub(super) fn log_tail(folder: &Path) -> String {
    let read = || -> std::io::Result<String> {
        let mut log = std::fs::File::open(folder.join("log"))?;
        let length = log.metadata()?.len();
        log.seek(SeekFrom::Start(length.saturating_sub(LOG_TAIL_BYTES)))?;
        let mut tail = Vec::new();
        log.take(LOG_TAIL_BYTES).read_to_end(&mut tail)?;
        Ok(String::from_utf8_lossy(&tail).trim().to_owned())
    };
    match read() {
        Ok(tail) if !tail.is_empty() => format!("; the end of its log: {tail}"),
        _ => String::new(),
    }
}
