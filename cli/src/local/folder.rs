//! Creates and removes a local cluster's directory.
//!
//! The user names the directory, and may add files to it at any time. So a cluster starts only in an empty one, and
//! removes only the entries that `cluster.json` records.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use super::{LocalCluster, Plan};
use crate::client::CliError;

pub(super) const RECORD: &str = "cluster.json";

impl Plan {
    /// Creates the directory, or checks that it is empty and belongs to this user.
    pub(crate) fn claim_folder(&mut self) -> Result<(), CliError> {
        let shown = self.folder.display();
        let refuse = |cause: String| {
            Err(CliError::Local(format!(
                "cannot start a cluster in {shown}: {cause}"
            )))
        };
        if self.folder.join(RECORD).exists() {
            return refuse(format!(
                "there is a local cluster already; remove it first: clusterctl dev down{}",
                self.folder_option()
            ));
        }
        self.owns_folder |= !self.folder.exists();
        if let Err(error) = fs::create_dir_all(&self.folder) {
            return refuse(format!("{error}; choose another directory with --dir"));
        }
        // The default parent is world-writable. A user who created the directory first could change what runs in it.
        if fs::metadata(&self.folder)?.uid() != nix::unistd::geteuid().as_raw() {
            return refuse("it belongs to another user; choose another one with --dir".into());
        }
        if fs::read_dir(&self.folder)?.next().is_some() {
            return refuse("it is not empty; choose a new or empty directory with --dir".into());
        }
        Ok(())
    }

    /// The directory of a cluster for which the user names none.
    pub(crate) fn default_folder() -> PathBuf {
        std::env::temp_dir().join(format!("baton-dev-{}", nix::unistd::getuid()))
    }

    /// The option that selects this cluster in `dev` commands.
    pub(crate) fn folder_option(&self) -> String {
        if self.folder == Plan::default_folder() {
            return String::new();
        }
        let folder = self.folder.display().to_string();
        format!(" --dir '{}'", folder.replace('\'', r"'\''"))
    }
}

impl LocalCluster {
    /// Returns a new path in the cluster's directory, and records it for removal with the cluster.
    pub(crate) fn add_entry(&mut self, name: &str) -> Result<PathBuf, CliError> {
        let path = self.plan.folder.join(name);
        self.plan.entries.push(path.clone());
        self.save()?;
        Ok(path)
    }

    /// Refuses a `cluster.json` that was copied or moved to `folder`, because its paths lead to the original.
    pub(crate) fn require_folder(&self, folder: &Path) -> Result<(), CliError> {
        if self.plan.folder.canonicalize().ok() == Some(folder.canonicalize()?) {
            return Ok(());
        }
        Err(CliError::Local(format!(
            "cannot remove the cluster in {}: it was copied or moved from {}; run the command on the original, and delete a copy yourself",
            folder.display(),
            self.plan.folder.display()
        )))
    }

    /// Removes the cluster's files, and the directory if it was created for them and holds nothing else.
    pub(super) fn remove_files(&self) -> Result<(), CliError> {
        let members = self.nodes.iter().chain([&self.nfs]);
        // The record goes last, so that an interrupted removal can be repeated.
        let last = [self.plan.nat_folder(), self.plan.folder.join(RECORD)];
        let paths = members.map(|member| &member.folder);
        // `clusterd` keeps a marker beside its directory, and may have been killed while it replaced that.
        let markers = self
            .nodes
            .iter()
            .flat_map(|node| ["age", "new"].map(|ending| node.folder.with_extension(ending)));
        let markers: Vec<PathBuf> = markers.collect();
        for path in paths.chain(&markers).chain(&self.plan.entries).chain(&last) {
            remove(path).map_err(|error| {
                CliError::Local(format!("cannot remove {}: {error}", path.display()))
            })?;
        }
        if self.plan.owns_folder {
            // This fails if the user has added files.
            let _ = fs::remove_dir(&self.plan.folder);
        }
        Ok(())
    }
}

fn remove(path: &Path) -> io::Result<()> {
    match path.symlink_metadata() {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        Ok(entry) if entry.is_dir() => fs::remove_dir_all(path),
        _ => fs::remove_file(path),
    }
}
