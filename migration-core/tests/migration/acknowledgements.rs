//! Tests a round whose portions arrive faster than the destination can acknowledge them.

use crate::fake::{Fake, regions};
use crate::rig::{Attempt, Port};
use async_trait::async_trait;
use migration_core::{BoxStream, Connector, ReceiveStatus, SendStage, SendStatus};
use std::io;
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::sync::{mpsc, watch};

/// A link that buffers hardly any replies, and holds them back until the whole first round has arrived.
struct LateReplies {
    to: mpsc::Sender<DuplexStream>,
    source: watch::Receiver<SendStatus>,
    destination: watch::Receiver<ReceiveStatus>,
}

#[async_trait]
impl Connector for LateReplies {
    async fn connect(&self, _: u16) -> io::Result<BoxStream> {
        let (far, theirs) = tokio::io::duplex(64);
        self.to.send(theirs).await.unwrap();
        let (mut replies, requests) = tokio::io::split(far);
        let (near, mut delayed) = tokio::io::duplex(64);
        let (source, mut destination) = (self.source.clone(), self.destination.clone());
        tokio::spawn(async move {
            loop {
                let byte = replies.read_u8().await.ok()?;
                if source.borrow().stage == SendStage::MemoryCopy {
                    destination.wait_for(|it| it.round > 1).await.ok()?;
                }
                if delayed.write_u8(byte).await.is_err() {
                    return Some(());
                }
            }
        });
        Ok(Box::new(tokio::io::join(near, requests)))
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn last_acknowledgement_survives_a_backlog() {
    let mut regions = regions();
    // 23 portions of 2 MiB.
    regions[1].pages = 20 * 512;
    let (source, sink) = (Fake::with(regions.clone()), Fake::with(regions));
    let (to, port) = Port::open();
    let (source_status, destination_status) = Default::default();
    let link = LateReplies {
        to,
        source: watch::Sender::subscribe(&source_status),
        destination: watch::Sender::subscribe(&destination_status),
    };
    let mut attempt = Attempt {
        source_status,
        destination_status,
        ..Attempt::new(Arc::new(link), port, 1)
    };
    attempt.send_options.portion_pages = 1;
    let outcome = attempt.run(&source, &sink).await;
    outcome.source.unwrap();
    assert_eq!(source.difference(&sink), None);
}
