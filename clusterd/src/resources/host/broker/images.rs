//! Writes image files and computes their checksums.

use cluster_model::{ClusterState, Image, NodeId, Sha256};
use proto::broker as wire;
use tokio::sync::mpsc;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;

use super::error::{BrokerError, refused};
use super::requests::volume;
use super::{Broker, CREATE_TIMEOUT, SILENCE_MAX};

impl Broker {
    /// Describes an image's file for access by the node `by`.
    pub(super) fn opened(
        &self,
        state: &ClusterState,
        image: &Image,
        by: Option<NodeId>,
    ) -> Option<wire::OpenedDisk> {
        let known = state.volumes.get(&image.volume)?;
        let uid = by.and_then(|node| state.nodes.get(&node)).map(|it| it.uid);
        Some(wire::OpenedDisk {
            file: Some(wire::File {
                volume: Some(volume(state, known, &self.relays)),
                path: image.path.clone(),
            }),
            uid: uid.unwrap_or_default(),
            token: image.token.0,
        })
    }

    /// Creates an image's file as the importing node, writes `parts` to it and returns its checksum.
    pub async fn fill_image(
        &self,
        state: &ClusterState,
        image: &Image,
        parts: mpsc::Receiver<wire::WriteDiskPart>,
    ) -> Result<Sha256, BrokerError> {
        let disk = self.opened(state, image, Some(image.through));
        let file = disk.as_ref().and_then(|disk| disk.file.clone());
        let request = wire::CreateDiskRequest {
            volume: file.and_then(|file| file.volume),
            path: image.path.clone(),
            size_bytes: image.size_bytes,
            token: image.token.0,
            ..wire::CreateDiskRequest::default()
        };
        self.ensure().await?;
        self.call("create a disk", CREATE_TIMEOUT, |mut client| async move {
            client.create_disk(request).await
        })
        .await?;
        let first = wire::WriteDiskPart {
            disk,
            ..wire::WriteDiskPart::default()
        };
        let parts = tokio_stream::once(first).chain(ReceiverStream::new(parts));
        // An upload may take any time. The broker ends one that stalls.
        let written = self.client.clone().write_disk(parts).await;
        let what = "write an image";
        let content = written.map_err(refused(what))?.into_inner();
        sum(what, &content)
    }

    /// Computes an image's checksum, and reports the bytes read so far to `said`.
    pub async fn sum_image(
        &self,
        state: &ClusterState,
        (image, by): (&Image, NodeId),
        said: impl Fn(u64),
    ) -> Result<Sha256, BrokerError> {
        let request = wire::SumDiskRequest {
            disk: self.opened(state, image, Some(by)),
        };
        self.ensure().await?;
        let what = "read an image";
        let mut client = self.client.clone();
        let answers = client.sum_disk(request).await.map_err(refused(what))?;
        let mut answers = answers.into_inner();
        loop {
            let silent = |_| BrokerError::TimedOut {
                what,
                within: SILENCE_MAX,
            };
            let content = tokio::time::timeout(SILENCE_MAX, answers.message()).await;
            let content = content.map_err(silent)?.map_err(refused(what))?;
            // The last report is the file's size.
            content.iter().for_each(|content| said(content.bytes));
            match content {
                Some(content) if content.sha256.is_empty() => {}
                content => return sum(what, &content.unwrap_or_default()),
            }
        }
    }
}

fn sum(what: &'static str, content: &wire::DiskContent) -> Result<Sha256, BrokerError> {
    let sum = content.sha256[..].try_into().map(Sha256);
    sum.map_err(|_| refused(what)(tonic::Status::internal("the reply has no checksum")))
}
