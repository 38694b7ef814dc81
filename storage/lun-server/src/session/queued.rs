//! Reads and overwrites the mapped sectors of held files through the device's queue. Other requests take a thread.

use std::io;
use std::ops::ControlFlow;

use lun_layout::Buffer;
use storage_disk::aio::Direction;
use storage_disk::lun::wire::{DATA_BYTES_MAX, Target};
use tokio::sync::oneshot;

use super::locks::Writing;
use super::{Session, Slot};
use crate::content::HeldFile;
use crate::error::{Result, ServerError};

impl Session {
    /// Reads for a guest, into `buffer` if it fits. Returns `None` if the request needs a thread.
    pub(super) async fn read_queued(
        &self,
        slot: &Slot,
        target: Target,
        (offset, length): (u64, usize),
        buffer: Option<Buffer>,
    ) -> Option<Result<Buffer>> {
        let queue = self
            .gate
            .array
            .queue()
            .filter(|_| length <= DATA_BYTES_MAX)?;
        let file = self.if_held(slot, target).await?;
        let device_offset = match &*file {
            HeldFile::Thin(writer) => writer.locate(offset, length as u64)?,
            HeldFile::Whole(_) => offset,
        };
        let buffer = buffer
            .filter(|it| it.len() == length)
            .unwrap_or_else(|| Buffer::zeroed(length));
        // The file's lock keeps its segments from passing to another file.
        let read = queue
            .transfer(Direction::Read, buffer, device_offset, file)
            .await;
        Some(read.map_err(ServerError::Io))
    }

    /// Writes, or returns the arguments if the request needs a thread.
    pub(super) async fn write_queued(
        &self,
        file: Writing,
        offset: u64,
        data: Buffer,
    ) -> ControlFlow<Result<()>, (Writing, Buffer)> {
        let length = data.len() as u64;
        let Some(queue) = self.gate.array.queue().filter(|_| length > 0) else {
            return ControlFlow::Continue((file, data));
        };
        // This is the last point at which the request can be dropped. The wait must not count as a slow write.
        let reservation = queue.reserve(length as usize).await;
        let located = match &*file {
            HeldFile::Thin(writer) => writer.begin_overwrite(offset, length),
            HeldFile::Whole(_) => Some(offset),
        };
        let Some(device_offset) = located else {
            return ControlFlow::Continue((file, data));
        };
        let gate = self.gate.clone();
        let (sender, result) = oneshot::channel::<io::Result<()>>();
        // The task keeps the file locked until the write has settled, even if the client disconnects.
        self.runtime.spawn(Box::pin(async move {
            let written = gate
                .write_queued(&queue, reservation, data, device_offset)
                .await;
            if let HeldFile::Thin(writer) = &*file {
                writer.end_overwrite(offset, length);
            }
            drop((file, queue));
            let _ = sender.send(written);
        }));
        let written = result
            .await
            .unwrap_or_else(|lost| Err(io::Error::other(lost)));
        ControlFlow::Break(written.map_err(ServerError::Io))
    }
}
