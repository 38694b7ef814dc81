//! The client of the storage broker's `Copies` service, which fills a new disk and reports checkpoints.

use std::io;

use bytes::Bytes;
use cluster_model::Sha256;
use cluster_model::operations::TargetFile;
use proto::broker as wire;
use proto::broker::copies_client::CopiesClient;
use proto::broker::fill_image_part::Part;
use tokio::sync::mpsc;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Status, Streaming};
use vm_backup::DiskBackup;

use super::{VolumeFiles, to_error};
use crate::resources::host::broker::Writer;

/// The next part of an uploaded image.
pub(crate) enum ImagePart {
    /// Data at an offset. An empty chunk only advances the position.
    Chunk(u64, Bytes),
    End,
}

/// A report of the broker.
pub(crate) enum CopyEvent {
    /// The offset up to which the source has been read.
    Progress(u64),
    /// Everything before this offset is on stable storage.
    Checkpoint(u64),
    /// The last report, with the checksum of an image.
    Complete(Option<Sha256>),
}

/// A copy in the broker, which ends when this is dropped.
pub(crate) struct BrokerCopy(Streaming<wire::CopyProgress>);

impl BrokerCopy {
    /// Waits for the next report. [`io::ErrorKind::InvalidData`] means that the backup is damaged.
    pub(crate) async fn next(&mut self) -> io::Result<CopyEvent> {
        let report = self.0.message().await.map_err(to_error)?;
        let stopped = || to_error(Status::aborted("the storage broker stopped the copy"));
        let report = report.ok_or_else(stopped)?;
        Ok(match (report.is_complete, report.is_checkpoint) {
            (true, _) => CopyEvent::Complete(report.sha256.try_into().ok().map(Sha256)),
            (false, true) => CopyEvent::Checkpoint(report.offset),
            (false, false) => CopyEvent::Progress(report.offset),
        })
    }
}

impl VolumeFiles {
    /// Starts to write an image from its checkpoint on, as the node with that uid.
    pub(crate) async fn fill_image(
        &self,
        file: &TargetFile,
        uid: u32,
        parts: mpsc::Receiver<ImagePart>,
    ) -> io::Result<BrokerCopy> {
        let parts = ReceiverStream::new(parts).map(|part| match part {
            ImagePart::Chunk(offset, data) => Part::Chunk(wire::FileChunk { offset, data }),
            ImagePart::End => Part::End(true),
        });
        let parts = tokio_stream::once(Part::Target(self.target(file, uid))).chain(parts);
        let requests = parts.map(|part| wire::FillImagePart { part: Some(part) });
        let reports = self.copies_client().await?.fill_image(requests).await;
        Ok(BrokerCopy(reports.map_err(to_error)?.into_inner()))
    }

    /// Starts to restore a disk from a private directory of `source`.
    pub(crate) async fn restore_disk(
        &self,
        file: &TargetFile,
        writer: Writer,
        (source, directory): (&VolumeFiles, &str),
        backup: &DiskBackup,
    ) -> io::Result<BrokerCopy> {
        let request = wire::RestoreDiskRequest {
            target: Some(self.target(file, writer.uid)),
            directory: Some(source.file(directory)),
            backup: serde_json::to_vec(backup).map_err(io::Error::other)?,
            deadline_ns: writer.deadline_ns,
            lease_id: writer.lease_id,
        };
        let reports = self.copies_client().await?.restore_disk(request).await;
        Ok(BrokerCopy(reports.map_err(to_error)?.into_inner()))
    }

    fn target(&self, file: &TargetFile, uid: u32) -> wire::CopyTarget {
        wire::CopyTarget {
            disk: Some(self.opened_disk((&file.path, file.token), uid)),
            checkpoint: file.checkpoint,
        }
    }

    async fn copies_client(&self) -> io::Result<CopiesClient<Channel>> {
        self.ensure_broker().await?;
        Ok(CopiesClient::new(self.channel.clone()))
    }
}
