//! Adapts the stream methods of [`MemorySource`](crate::MemorySource) and [`MemorySink`] to the stream interface.
//!
//! Those methods are the older interface for hypervisors that serialize memory themselves. `send` and `receive` wrap
//! such a driver here, as a single byte stream (*lane*) without post-copy.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use async_trait::async_trait;
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use super::{Outflow, StreamEvent, StreamLayout, StreamSink, StreamSource, Switchover};
use crate::error::HostError;
use crate::frame::CHUNK_BYTES_MAX;
use crate::machine::{MemorySink, OwnStream, Streamed};
use crate::net::BoxStream;
use crate::pages::Region;

pub struct OwnStreamSource {
    pub regions: Vec<Region>,
    pub stream: Arc<dyn OwnStream>,
}

#[async_trait]
impl StreamSource for OwnStreamSource {
    fn regions(&self) -> Vec<Region> {
        self.regions.clone()
    }

    async fn begin(&self, _: StreamLayout, throttle_max_percent: u8) -> Result<Outflow, HostError> {
        let mut output = self.stream.begin(throttle_max_percent).await?;
        let (mut writer, lane) = tokio::io::duplex(CHUNK_BYTES_MAX);
        let (report, events) = mpsc::channel(1);
        let closed = report.clone();
        let forward = async move {
            while let Some(next) = output.recv().await {
                let event = match next {
                    Ok(Streamed::Bytes(bytes)) => {
                        writer.write_all(&bytes).await.ok()?;
                        continue;
                    }
                    Ok(Streamed::Round(round)) => Ok(StreamEvent::Round(round)),
                    Ok(Streamed::Stopped) => Ok(StreamEvent::Paused),
                    Ok(Streamed::Whole) => {
                        return report.send(Ok(StreamEvent::Finished)).await.ok();
                    }
                    Err(error) => Err(error),
                };
                report.send(event).await.ok()?;
            }
            None
        };
        host_util::spawn(async move {
            tokio::select! {
                _ = forward => {}
                () = closed.closed() => {}
            }
        });
        Ok(Outflow {
            header: Vec::new(),
            lanes: vec![Box::new(lane)],
            events,
        })
    }

    async fn request_switchover(&self, _: Switchover) -> Result<(), HostError> {
        self.stream.stop_now().await
    }

    /// Releases the final state, which the paused hypervisor holds back until its disks are flushed.
    fn send_rest(&self) {
        self.stream.let_rest_go();
    }
}

pub struct MemoryStreamSink<S: ?Sized>(pub Arc<S>);

#[async_trait]
impl<S: MemorySink + ?Sized> StreamSink for MemoryStreamSink<S> {
    fn regions(&self) -> Vec<Region> {
        self.0.regions()
    }

    async fn open(&self, header: &[u8], _: StreamLayout) -> Result<Vec<BoxStream>, HostError> {
        let mut writer = SinkWriter {
            sink: self.0.clone(),
            writing: None,
        };
        writer.write_all(header).await?;
        writer.flush().await?;
        Ok(vec![Box::new(tokio::io::join(tokio::io::empty(), writer))])
    }
}

/// Calls [`MemorySink::take_stream`] on a blocking thread.
struct SinkWriter<S: ?Sized> {
    sink: Arc<S>,
    writing: Option<JoinHandle<Result<(), HostError>>>,
}

impl<S: MemorySink + ?Sized> AsyncWrite for SinkWriter<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(self.as_mut().poll_flush(context))?;
        let (sink, copy) = (self.sink.clone(), bytes.to_vec());
        self.writing = Some(tokio::task::spawn_blocking(move || sink.take_stream(&copy)));
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Some(writing) = &mut self.writing else {
            return Poll::Ready(Ok(()));
        };
        let written = ready!(Pin::new(writing).poll(context));
        self.writing = None;
        Poll::Ready(written?.map_err(io::Error::other))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_flush(context)
    }
}
