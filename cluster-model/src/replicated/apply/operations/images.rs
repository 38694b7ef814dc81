//! Starts the operations that create an image from a VM's disk or from a URL.

use super::refuse;
use crate::ids::{Name, VolumeId};
use crate::replicated::apply::Entry;
use crate::replicated::limits::DISK_BYTES;
use crate::replicated::rejection::Rejection;
use crate::replicated::state::operations::{ImageSource, Operation, Task};
use crate::replicated::state::{Bus, ClusterState, ImageKind, SnapshotKind};
use crate::text::text;

/// Signed URLs of object stores have about 1,500 bytes.
const URL_BYTES_MAX: usize = 4_096;

/// The digits of a SHA-512.
const CHECKSUM_BYTES_MAX: usize = 128;

impl ClusterState {
    /// Checks a new image and its source, and takes the snapshot to read if none is named.
    pub(super) fn start_image(
        &mut self,
        entry: &mut Entry<'_>,
        operation: &mut Operation,
        (name, kind, volume): (&Name, ImageKind, VolumeId),
        source: &ImageSource,
    ) -> Result<(), Rejection> {
        let (id, snapshot, index) = match source {
            ImageSource::Disk { vm, snapshot, disk } => (*vm, *snapshot, *disk as usize),
            ImageSource::Moved => {
                operation.total_bytes = self.check_image_move(name, volume)?;
                return Ok(());
            }
            ImageSource::Url { url, checksum } => {
                let checksum_bytes = checksum.as_ref().map_or(0, String::len);
                if url.len() > URL_BYTES_MAX || checksum_bytes > CHECKSUM_BYTES_MAX {
                    return refuse(text!(UrlTooLong));
                }
                return self.check_import((name, kind), volume, *DISK_BYTES.start());
            }
        };
        let vm = self.vm(id)?;
        let found = match snapshot {
            None => vm.disks.get(index).map(|disk| (disk, disk.size_bytes)),
            Some(snapshot) => {
                self.check_record(vm)?;
                let snapshot = self.wanted_snapshot(id, snapshot)?;
                if snapshot.keeps == SnapshotKind::Changes {
                    return refuse(text!(ImageFromTracker, name = snapshot.name));
                }
                let disk = vm.disk_of(snapshot, index);
                disk.zip(snapshot.disk_bytes.get(index).copied())
            }
        };
        let Some((disk, size_bytes)) = found else {
            return refuse(text!(NoSuchDisk, name = vm.name, number = index));
        };
        if disk.bus == Bus::Nvram {
            return refuse(text!(ImageFromNvram));
        }
        self.check_import((name, kind), volume, size_bytes)?;
        if snapshot.is_none() {
            operation.snapshot = Some(self.take_operation_snapshot(entry, id, operation.id)?);
        }
        operation.total_bytes = size_bytes;
        Ok(())
    }

    /// Gives a download its target file. A repeated report changes nothing.
    pub(super) fn allocate_image(
        &mut self,
        entry: &Entry<'_>,
        operation: &Operation,
        size_bytes: u64,
    ) -> Result<(), Rejection> {
        let Task::CreateImage {
            name, kind, volume, ..
        } = &operation.task
        else {
            return refuse(text!(UnexpectedReport, id = operation.id));
        };
        if operation
            .files
            .iter()
            .any(|file| file.size_bytes == size_bytes)
        {
            return Ok(());
        }
        if !operation.files.is_empty() {
            return refuse(text!(UnexpectedReport, id = operation.id));
        }
        self.check_import((name, *kind), *volume, size_bytes)?;
        let sized = Operation {
            total_bytes: size_bytes,
            ..operation.clone()
        };
        let files = self.new_targets(entry, &sized)?;
        self.update_operation(operation.id, |it| {
            (it.files, it.done_bytes, it.total_bytes) = (files, 0, size_bytes);
        });
        Ok(())
    }
}
