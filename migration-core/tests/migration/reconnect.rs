//! Tests link failures during the memory copy: the source reconnects, or gives up in bounded time.

use crate::admission::{Relay, SILENCE};
use crate::clock;
use crate::fake::Fake;
use crate::rig::{
    Attempt, Cut, NEVER, credentials, network, network_cut, receive_options, send_in_vain,
    send_options,
};
use async_trait::async_trait;
use migration_core::{
    BandwidthCap, BoxStream, Capabilities, Connector, SendError, TcpAcceptor, TcpConnector, receive,
};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::{Notify, watch};

/// Two thirds of the 4,299 pages have contents: 11 MiB.
const CONTENTS: u64 = 4_299 * 2 / 3 * 4_096;
const MIB: u64 = 1 << 20;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reconnect_resends_only_unacknowledged_pages() {
    // Each case sets the bytes before a cut, the number of cuts, and the most that may be resent. The single cuts come
    // after about 7 MiB.
    for (channels, cut_channel, life, cuts, again_max) in [
        (2, 0, 7 * MIB / 2, 1, 4 * MIB),
        // No other channel can carry *Away*.
        (1, 0, 7 * MIB, 1, 4 * MIB),
        (3, 0, 5 * MIB / 2, 1, 4 * MIB),
        (3, 2, 5 * MIB / 2, 1, 4 * MIB),
        (2, 1, 2 * MIB, 3, 12 * MIB),
    ] {
        let (source, sink) = (Fake::filled(31), Fake::new());
        // The guest writes everywhere, which exposes lost or reordered pages.
        source.start_guest(u64::MAX, 5);
        let (caller, port, _) = network_cut(cut_channel, Cut::Settled(life), cuts);
        let mut attempt = Attempt::new(caller, port, channels);
        attempt.send_options.portion_pages = 256;
        // With compression, the copy would end before the cut.
        attempt.send_options.capabilities = Capabilities::REJOIN;
        // Keep the queues short.
        attempt.send_options.cap = BandwidthCap::new(16 * MIB);
        let outcome = attempt.run(&source, &sink).await;
        let name = format!("{channels} channels, {cut_channel} cut");
        assert!(outcome.source.is_ok(), "{name}: {:?}", outcome.source.err());
        assert!(outcome.destination.is_ok(), "{name}");
        assert_eq!(source.difference(&sink), None, "{name}");
        let status = outcome.source_status;
        assert_eq!(status.links_lost, cuts, "{name}");
        let first = status.rounds[0].bytes;
        let again = first.saturating_sub(CONTENTS);
        assert!(again < again_max, "{name}: {again}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn migration_survives_a_silent_link() {
    let (source, sink) = (Fake::filled(32), Fake::new());
    source.start_guest(500, 20);
    let (caller, port, _) = network(0, Cut::Never);
    let stall = Arc::new(Notify::new());
    let relay = Relay {
        to: caller,
        stall: Arc::clone(&stall),
    };
    let mut attempt = Attempt::new(Arc::new(relay), port, 1);
    attempt.send_options.dead_after = SILENCE;
    attempt.receive_options.dead_after = SILENCE;
    source.after_reading(100, move || stall.notify_waiters());
    let outcome = attempt.run(&source, &sink).await;
    assert!(outcome.source.is_ok(), "{:?}", outcome.source.err());
    assert!(outcome.source_status.links_lost >= 1);
    assert_eq!(source.difference(&sink), None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dead_destination_is_not_awaited() {
    let source = Fake::filled(33);
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addresses = vec![listener.local_addr().unwrap()];
    let receiving = clock::RUNTIME.spawn(receive(
        Arc::new(TcpAcceptor { listener }),
        credentials(),
        Fake::new(),
        receive_options(),
        watch::Sender::default(),
        Default::default(),
    ));
    source.after_reading(100, move || receiving.abort());
    // The source would try to reconnect forever, so only the refused connection can end the attempt.
    let caller = Arc::new(TcpConnector::new(addresses));
    let failed = send_in_vain(caller, credentials(), &source, send_options(1)).await;
    assert!(matches!(failed, SendError::Connection { .. }), "{failed}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reconnecting_migration_can_be_cancelled() {
    let (source, sink) = (Fake::filled(34), Fake::new());
    let (caller, port, _) = network(1, Cut::Sent(3 * MIB));
    let mut attempt = Attempt::new(caller, port, 2);
    // Every connection breaks before the only portion is complete.
    attempt.send_options.capabilities = Capabilities::REJOIN;
    attempt.receive_options.rejoin_timeout = Duration::from_millis(300);
    let cancel = attempt.cancel.clone();
    let mut status = attempt.source_status.subscribe();
    tokio::spawn(async move {
        let came_back = |status: &migration_core::SendStatus| status.links_lost > 1;
        status.wait_for(came_back).await.unwrap();
        cancel.cancel();
    });
    let outcome = attempt.run(&source, &sink).await;
    let failed = outcome.source.unwrap_err();
    assert!(matches!(failed.cause, SendError::Cancelled), "{failed}");
    assert!(source.is_running() && !failed.said_quiet);
    assert!(outcome.destination.is_err());
}

/// Breaks every connection after the handshake, until packets are small.
struct Narrow {
    broken: Arc<dyn Connector>,
    intact: Arc<dyn Connector>,
    helps: bool,
    small: AtomicBool,
}

#[async_trait]
impl Connector for Narrow {
    async fn connect(&self, channel: u16) -> io::Result<BoxStream> {
        if self.small.load(SeqCst) && self.helps {
            self.intact.connect(channel).await
        } else {
            self.broken.connect(channel).await
        }
    }

    fn send_small_packets(&self) {
        self.small.store(true, SeqCst);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mtu_black_hole_is_bypassed_or_reported() {
    for helps in [true, false] {
        let (source, sink) = (Fake::filled(35), Fake::new());
        // Enough for *Hello* and *Setup*, without heartbeats.
        let (broken, port, _) = network(0, Cut::Sent(512));
        let narrow = Narrow {
            intact: broken.intact(),
            broken,
            helps,
            small: AtomicBool::new(false),
        };
        let mut attempt = Attempt::new(Arc::new(narrow), port, 2);
        attempt.send_options.heartbeat = NEVER;
        attempt.receive_options.rejoin_timeout = Duration::from_secs(1);
        let outcome = attempt.run(&source, &sink).await;
        let status = outcome.source_status;
        if helps {
            assert!(outcome.source.is_ok(), "{:?}", outcome.source.err());
            assert_eq!(source.difference(&sink), None);
            assert!(status.why_stopped_copying.contains("MTU"), "{status:?}");
        } else {
            let failed = outcome.source.unwrap_err();
            assert!(
                matches!(failed.cause, SendError::NothingArrives),
                "{failed}"
            );
            assert!(source.is_running());
        }
    }
}
