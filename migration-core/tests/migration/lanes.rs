//! Streams with several lanes, carried as chunks: order, reconnection, post-copy, old peers and stalled ones.

use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use host_util::testing::PATIENCE;
use migration_core::stream::{
    Outflow, StreamEvent, StreamFeatures, StreamLayout, StreamProgress, StreamSink, StreamSource,
    Switchover,
};
use migration_core::{
    BandwidthCap, BoxStream, Capabilities, HostError, PostCopy, Region, RoundStats, SendError,
    SendStatus, receive_stream, send_stream,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::sync::{mpsc, watch};

use crate::fake::{Fake, regions};
use crate::rig::{Attempt, Cut, Outcome, credentials, network, network_cut, network_cut_later};
use crate::tls::Scene;

const MIB: usize = 1 << 20;
/// Each lane's bytes before and after the pause.
const BEFORE: usize = 3 * MIB;
const AFTER: usize = 2 * MIB;
const HEADER: &[u8] = b"header";
const REQUEST: &[u8] = b"page 7, please";
const ALL: StreamFeatures = StreamFeatures {
    parallel: true,
    post_copy: true,
};

/// Compressible, and different at every position of every lane.
fn contents(lane: usize) -> Vec<u8> {
    let words = (0..(BEFORE + AFTER) / 32).map(|at| [at as u64, lane as u64, 0, 0]);
    words.flatten().flat_map(u64::to_le_bytes).collect()
}

/// The hypervisors of both sides.
#[derive(Default)]
pub struct Pair {
    switchover: watch::Sender<Option<Switchover>>,
    may_finish: watch::Sender<bool>,
    layout: Mutex<Option<StreamLayout>>,
    /// The lanes that have arrived intact.
    intact: watch::Sender<u16>,
    written_bytes: AtomicU64,
    /// The destination opens its lanes and never reads them.
    is_stuck: bool,
    /// The source pauses only after that many reconnections.
    pauses_after: Option<(watch::Receiver<SendStatus>, u32)>,
}

struct Side(Arc<Pair>);

impl Pair {
    async fn write(
        &self,
        lane: usize,
        mut to: DuplexStream,
        copied: mpsc::Sender<()>,
    ) -> Option<()> {
        let contents = contents(lane);
        for part in contents[..BEFORE].chunks(64 << 10) {
            to.write_all(part).await.ok()?;
            self.written_bytes.fetch_add(part.len() as u64, SeqCst);
        }
        drop(copied);
        self.may_finish
            .subscribe()
            .wait_for(|may| *may)
            .await
            .ok()?;
        if *self.switchover.borrow() == Some(Switchover::PostCopy) {
            let mut request = [0; REQUEST.len()];
            to.read_exact(&mut request).await.ok()?;
            assert_eq!(request, REQUEST);
        }
        to.write_all(&contents[BEFORE..]).await.ok()
    }

    async fn report(
        &self,
        events: mpsc::Sender<Result<StreamEvent, HostError>>,
        mut copied: mpsc::Receiver<()>,
        mut lanes: tokio::task::JoinSet<Option<()>>,
    ) -> Option<()> {
        let progress = StreamEvent::Progress(StreamProgress::default());
        while tokio::time::timeout(Duration::from_millis(20), copied.recv())
            .await
            .is_err()
        {
            events.send(Ok(progress)).await.ok()?;
        }
        if let Some((mut status, cuts)) = self.pauses_after.clone() {
            let is_back = |it: &SendStatus| it.links_lost == cuts && !it.link_away;
            status.wait_for(is_back).await.ok()?;
        }
        // With post-copy the guest never converges; otherwise it has at once.
        let post_copy = self.layout.lock().unwrap().is_some_and(|it| it.post_copy);
        let round = RoundStats {
            pages: 1 << 20,
            duration_us: 1_000_000,
            dirty_pages_after: if post_copy { 1 << 20 } else { 0 },
            ..RoundStats::default()
        };
        for _ in 0..2 {
            events.send(Ok(StreamEvent::Round(round))).await.ok()?;
        }
        self.switchover
            .subscribe()
            .wait_for(Option::is_some)
            .await
            .ok()?;
        events.send(Ok(StreamEvent::Paused)).await.ok()?;
        while lanes.join_next().await.is_some() {}
        events.send(Ok(StreamEvent::Finished)).await.ok()
    }

    async fn read(&self, lane: usize, mut from: DuplexStream) -> Option<()> {
        if self.is_stuck {
            std::future::pending::<()>().await;
        }
        from.write_all(REQUEST).await.ok()?;
        let mut received = vec![0; BEFORE + AFTER];
        from.read_exact(&mut received).await.ok()?;
        assert!(received == contents(lane), "lane {lane} differs");
        self.intact.send_modify(|count| *count += 1);
        Some(())
    }

    pub async fn all_intact(&self) -> u16 {
        let lanes = self.layout.lock().unwrap().unwrap().lanes;
        let mut intact = self.intact.subscribe();
        let all = intact.wait_for(|count| *count == lanes);
        *tokio::time::timeout(PATIENCE, all).await.unwrap().unwrap()
    }
}

#[async_trait]
impl StreamSource for Side {
    fn regions(&self) -> Vec<Region> {
        regions()
    }

    fn features(&self) -> StreamFeatures {
        ALL
    }

    async fn begin(&self, layout: StreamLayout, _: u8) -> Result<Outflow, HostError> {
        *self.0.layout.lock().unwrap() = Some(layout);
        let ((report, events), (copying, copied)) = (mpsc::channel(1), mpsc::channel(1));
        let (mut writers, mut lanes) = (tokio::task::JoinSet::new(), Vec::<BoxStream>::new());
        for lane in 0..layout.lanes.into() {
            let (near, far) = tokio::io::duplex(64 << 10);
            let (pair, copying) = (self.0.clone(), copying.clone());
            writers.spawn(async move { pair.write(lane, far, copying).await });
            lanes.push(Box::new(near));
        }
        let pair = self.0.clone();
        tokio::spawn(async move { pair.report(report, copied, writers).await });
        Ok(Outflow {
            header: HEADER.into(),
            lanes,
            events,
        })
    }

    async fn request_switchover(&self, when: Switchover) -> Result<(), HostError> {
        self.0.switchover.send_replace(Some(when));
        Ok(())
    }

    fn send_rest(&self) {
        self.0.may_finish.send_replace(true);
    }
}

#[async_trait]
impl StreamSink for Side {
    fn regions(&self) -> Vec<Region> {
        regions()
    }

    fn features(&self) -> StreamFeatures {
        ALL
    }

    async fn open(&self, header: &[u8], layout: StreamLayout) -> Result<Vec<BoxStream>, HostError> {
        assert_eq!(
            (header, Some(layout)),
            (HEADER, *self.0.layout.lock().unwrap())
        );
        let lane = |lane| {
            let ((near, far), pair) = (tokio::io::duplex(64 << 10), self.0.clone());
            tokio::spawn(async move { pair.read(lane, far).await });
            Box::new(near) as BoxStream
        };
        Ok((0..layout.lanes.into()).map(lane).collect())
    }

    async fn finished(&self) -> Result<(), HostError> {
        self.0.all_intact().await;
        Ok(())
    }
}

pub async fn migrate(attempt: Attempt, pair: &Arc<Pair>) -> Outcome {
    let sending = send_stream(
        attempt.caller,
        credentials(),
        (Fake::new(), Arc::new(Side(pair.clone()))),
        attempt.send_options,
        attempt.source_status.clone(),
        attempt.cancel,
    );
    let receiving = receive_stream(
        attempt.port,
        credentials(),
        (Fake::new(), Arc::new(Side(pair.clone()))),
        attempt.receive_options,
        attempt.destination_status.clone(),
        attempt.cancel_receive,
    );
    let runtime = attempt.runtime;
    let both = futures::future::join(runtime.spawn(sending), runtime.spawn(receiving));
    let (source, destination) = tokio::time::timeout(PATIENCE, both).await.unwrap();
    Outcome {
        source: source.unwrap(),
        destination: destination.unwrap(),
        source_status: attempt.source_status.borrow().clone(),
        destination_status: attempt.destination_status.borrow().clone(),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lanes_stay_ordered_across_reconnects() {
    for (channels, cut_channel, cuts) in [(1, 0, 0), (4, 0, 0), (1, 0, 2), (3, 2, 1), (3, 0, 1)] {
        let (caller, port, _) = network_cut(cut_channel, Cut::Sent(600_000), cuts);
        let mut attempt = Attempt::new(caller, port, channels);
        attempt.send_options.capabilities = Capabilities::OURS.except(Capabilities::PACKED);
        let pair = Arc::new(Pair {
            pauses_after: Some((attempt.source_status.subscribe(), cuts)),
            ..Pair::default()
        });
        let outcome = migrate(attempt, &pair).await;
        let status = outcome.source.unwrap().status;
        outcome.destination.unwrap();
        let lanes = if channels == 1 { 1 } else { channels + 1 };
        assert_eq!(pair.all_intact().await, lanes);
        assert_eq!(
            (status.links_lost, status.transport.channels),
            (cuts, channels)
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lanes_cross_tls_without_checksums_if_both_sides_can() {
    const BARE_CHUNKS: Capabilities = Capabilities(1 << 7);
    let released = Capabilities::OURS.except(BARE_CHUNKS);
    for (source, destination) in [
        (Capabilities::OURS, Capabilities::OURS),
        (released, Capabilities::OURS),
        (Capabilities::OURS, released),
    ] {
        let (mut attempt, pair) = (Scene::arranged().await.attempt(2), Arc::<Pair>::default());
        attempt.send_options.capabilities = source;
        attempt.receive_options.capabilities = destination;
        let status = migrate(attempt, &pair).await.source.unwrap().status;
        assert_eq!(pair.all_intact().await, 3);
        let is_bare = status.agreed.capabilities.has(BARE_CHUNKS);
        assert_eq!(is_bare, source == destination);
    }
    let (caller, port, _) = network(0, Cut::Never);
    let outcome = migrate(Attempt::new(caller, port, 2), &Arc::default()).await;
    let agreed = outcome.source.unwrap().status.agreed;
    assert!(!agreed.capabilities.has(BARE_CHUNKS), "without TLS");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_link_gets_compressed_chunks() {
    let (caller, port, _) = network(0, Cut::Never);
    let (mut attempt, pair) = (Attempt::new(caller, port, 2), Arc::<Pair>::default());
    attempt.send_options.cap = BandwidthCap::new(2 * MIB as u64);
    let status = migrate(attempt, &pair).await.source.unwrap().status;
    let total = u64::from(pair.all_intact().await) * (BEFORE + AFTER) as u64;
    assert!(status.transport.compression);
    assert!(
        status.sent_bytes < total / 2,
        "{} of {total}",
        status.sent_bytes
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_peer_gets_one_plain_stream() {
    let released = Capabilities(0b1_1111).except(Capabilities::POST_COPY);
    for is_source in [false, true] {
        let (caller, port, _) = network(0, Cut::Never);
        let (mut attempt, pair) = (Attempt::new(caller, port, 4), Arc::<Pair>::default());
        attempt.send_options.policy.post_copy = PostCopy::Allowed;
        if is_source {
            attempt.send_options.capabilities = Capabilities::STREAM
        } else {
            attempt.receive_options.capabilities = released
        }
        let used = migrate(attempt, &pair)
            .await
            .source
            .unwrap()
            .status
            .transport;
        assert_eq!(pair.all_intact().await, 1);
        assert_eq!((used.channels, used.compression), (1, false));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn post_copy_requests_survive_reconnects() {
    for cuts in [0, 3] {
        let (caller, port) = network_cut_later(0, Cut::Sent(600_000), 1, cuts);
        let (mut attempt, pair) = (Attempt::new(caller, port, 2), Arc::<Pair>::default());
        attempt.send_options.policy.post_copy = PostCopy::Allowed;
        attempt.send_options.capabilities = Capabilities::OURS.except(Capabilities::PACKED);
        let outcome = migrate(attempt, &pair).await;
        let mut serving = outcome.source.unwrap().serving.unwrap();
        let mut fetching = outcome.destination.unwrap().fetching.unwrap();
        fetching.whole().await.unwrap();
        serving.over().await;
        assert_eq!(pair.all_intact().await, 1);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stuck_destination_fails_before_the_pause() {
    let (caller, port, _) = network(0, Cut::Never);
    let mut attempt = Attempt::new(caller, port, 2);
    attempt.send_options.final_timeout = Duration::from_millis(500);
    let pair = Arc::new(Pair {
        is_stuck: true,
        ..Pair::default()
    });
    let outcome = migrate(attempt, &pair).await;
    let failed = outcome.source.unwrap_err();
    assert!(
        matches!(failed.cause, SendError::TimedOut { .. }),
        "{failed}"
    );
    assert!(!failed.machine_stopped && outcome.destination.is_err());
    assert!(pair.written_bytes.load(SeqCst) < 2 * BEFORE as u64);
}
