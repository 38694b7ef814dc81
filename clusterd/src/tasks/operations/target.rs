//! One file that an operation fills: its creation, progress and checkpoints.

use std::io;

use cluster_model::operations::{Report, TargetFile};
use host_util::failpoint;
use vm_backup::{BackupError, Extent};

use super::attempt::{files_of, uid_of};
use super::{Attempt, Fault};
use crate::resources::host::volume_files::VolumeFiles;

pub(super) struct Target<'a> {
    pub(super) attempt: &'a Attempt,
    pub(super) index: usize,
    /// The record as it was when this copy began.
    pub(super) file: TargetFile,
    pub(super) volume: VolumeFiles,
    /// The uid under which the file is written.
    pub(super) uid: u32,
    /// The size of the operation's earlier files.
    before_bytes: u64,
}

impl<'a> Target<'a> {
    /// Creates the file with that index, unless it has a checkpoint.
    pub(super) async fn open(attempt: &'a Attempt, index: usize) -> Result<Target<'a>, Fault> {
        let operation = attempt.current()?;
        let file = operation.files.get(index).ok_or_else(Fault::superseded)?;
        let volume = files_of(&attempt.member, file.volume)?;
        if file.checkpoint == 0 {
            let created = volume.create_disk(&file.path, file.size_bytes, file.token);
            created.await?;
        }
        let earlier = operation.files[..index].iter();
        Ok(Target {
            attempt,
            index,
            file: file.clone(),
            volume,
            uid: uid_of(&attempt.member),
            before_bytes: earlier.map(|it| it.size_bytes).sum(),
        })
    }

    /// Checks that an extent lies between `position` and the end of the file, and returns the extent's end.
    pub(super) fn check(&self, extent: &Extent, position: u64) -> Result<u64, Fault> {
        let (offset, length) = (extent.offset, extent.length);
        let end = offset.saturating_add(length);
        let has_its_length = extent.data.is_empty() || extent.data.len() as u64 == length;
        if has_its_length && offset >= position && end <= self.file.size_bytes {
            Ok(end)
        } else {
            Err(BackupError::Range { offset, length }.into())
        }
    }

    pub(super) fn set_progress(&self, offset: u64) {
        self.attempt.set_progress(self.before_bytes + offset);
    }

    /// Records that everything before `offset` is on stable storage.
    pub(super) async fn checkpoint(&self, offset: u64, complete: bool) -> Result<(), Fault> {
        let checkpoint = Report::Checkpoint {
            file: self.index as u32,
            offset,
            complete,
        };
        self.attempt.report(checkpoint).await?;
        if complete {
            failpoint::reach("operation.after_disk").await?;
        }
        Ok(())
    }

    /// A full volume is worth another attempt as long as files on it are being deleted.
    pub(super) fn write_fault(&self, error: io::Error) -> Fault {
        let state = self.attempt.member.state();
        let leftovers = state.leftovers.values();
        let mut unused = leftovers.filter(|file| file.volume == self.file.volume);
        let frees_space = unused.any(|file| !file.keep);
        match error.kind() {
            io::ErrorKind::StorageFull if frees_space => Fault::Transient(error.to_string()),
            io::ErrorKind::InvalidData => Fault::permanent("E-DAMAGED", error.to_string()),
            _ => error.into(),
        }
    }
}
