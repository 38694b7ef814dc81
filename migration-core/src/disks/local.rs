//! Copies disks within one process. The two sides run unchanged, over a pipe in memory.
//!
//! A monitor uses this to move a running VM's disks to another volume. No socket is involved, so the migration's
//! credentials are not checked.

use std::io;
use std::sync::Arc;

use async_trait::async_trait;
use tokio::sync::mpsc;

use super::{DiskSink, DiskStream, DiskStreams, take_disks};
use crate::frame::{Disks, Kind};
use crate::net::{BoxStream, Connector};
use crate::options::SendOptions;
use crate::wire::split;

const PIPE_BYTES: usize = 4 << 20;

/// Returns a connector for [`copy_disks`](super::copy_disks) that leads to `sinks`. Dropping it ends the writing.
pub fn local_sinks(sinks: Vec<Arc<dyn DiskSink>>) -> Arc<dyn Connector> {
    let (streams, taken) = mpsc::channel(1);
    host_util::spawn(async move {
        // The sending side receives the same error, and reports it.
        if let Err(error) = take_disks(taken, sinks).await {
            tracing::debug!(%error, "the local disk copy failed");
        }
    });
    Arc::new(LocalSinks(streams))
}

struct LocalSinks(DiskStreams);

#[async_trait]
impl Connector for LocalSinks {
    async fn connect(&self, _channel: u16) -> io::Result<BoxStream> {
        let (near, far) = tokio::io::duplex(PIPE_BYTES);
        let streams = self.0.clone();
        host_util::spawn(async move {
            let (mut reader, writer) = split(Box::new(far), SendOptions::default().setup_timeout);
            let (_, opening) = reader.expect_one_of(&[Kind::Disks]).await.ok()?;
            let stream = DiskStream {
                sizes: Disks::decode(&opening).ok()?.sizes,
                reader,
                writer,
            };
            streams.send(stream).await.ok()
        });
        Ok(Box::new(near))
    }
}
