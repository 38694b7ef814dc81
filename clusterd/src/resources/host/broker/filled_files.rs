//! Tracks the files that this node fills for stopped VMs.
//!
//! Such a file can pass to another VM in the middle of a step. A directory does not check tokens, so the new VM's claim
//! must wait until the fill has ended. The broker waits for the steps that it has received; this also covers a step
//! that is about to be sent.

use std::sync::Arc;

use cluster_model::{Disk, VolumeId};
use tokio::sync::watch;

type File = (VolumeId, String);

/// The files with a fill in progress. Clones share the state.
#[derive(Clone, Debug)]
pub(crate) struct FilledFiles(Arc<watch::Sender<Vec<File>>>);

/// Marks a file as being filled until it is dropped.
pub(crate) struct FillGuard<'f> {
    files: &'f FilledFiles,
    file: File,
}

impl FilledFiles {
    pub(super) fn new() -> FilledFiles {
        FilledFiles(Arc::new(watch::Sender::new(Vec::new())))
    }

    /// Marks a disk's file. The caller must then check that its VM still has the disk.
    pub(crate) fn begin(&self, disk: &Disk) -> FillGuard<'_> {
        let file = (disk.volume, disk.path.clone());
        self.0.send_modify(|all| all.push(file.clone()));
        FillGuard { files: self, file }
    }

    /// Waits until no file of these disks is being filled.
    pub(crate) async fn wait_for(&self, disks: &[Disk]) {
        let is_used = |(volume, path): &File| {
            (disks.iter()).any(|disk| disk.volume == *volume && disk.path == *path)
        };
        let mut files = self.0.subscribe();
        let _ = files.wait_for(|all| !all.iter().any(is_used)).await;
    }
}

impl Drop for FillGuard<'_> {
    fn drop(&mut self) {
        self.files.0.send_modify(|all| {
            if let Some(at) = all.iter().position(|it| *it == self.file) {
                all.swap_remove(at);
            }
        });
    }
}
