//! Migrations that succeed, are cancelled, are given up, or are refused by one side.

use crate::fake::Fake;
use crate::rig::{Attempt, CHANGES, Cut, Outcome, PACKED, network};
use migration_core::{
    BandwidthCap, Capabilities, Policy, ReceiveError, ReceiveStage, Region, RoundStats, SendError,
    SendStage, TcpAcceptor, TcpConnector,
};
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant};
use tokio::net::TcpListener;

/// An attempt over TCP on this host.
async fn over_tcp(channels: u16) -> Attempt {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addresses = vec![listener.local_addr().unwrap()];
    Attempt::new(
        Arc::new(TcpConnector::new(addresses)),
        Arc::new(TcpAcceptor { listener }),
        channels,
    )
}

fn in_process(channels: u16) -> Attempt {
    let (caller, port, _) = network(0, Cut::Never);
    Attempt::new(caller, port, channels)
}

fn assert_moved(outcome: &Outcome, source: &Fake, sink: &Fake) {
    let sent = outcome.source.as_ref().expect("sent");
    let received = outcome.destination.as_ref().expect("received");
    assert_eq!(source.difference(sink), None);
    assert!(!source.is_running(), "the engine resumes nothing");
    assert!(source.quiet.load(SeqCst) && sent.status.said_quiet);
    assert!(!source.logging.load(SeqCst));
    let expected = (0..300_000).map(|n| n as u8).collect::<Vec<_>>();
    assert_eq!(sink.loaded.lock().unwrap().as_ref(), Some(&expected));
    assert_eq!(sent.status.stage, SendStage::Complete);
    assert_eq!(received.status.stage, ReceiveStage::Complete);
    assert_eq!(
        sent.status.pages,
        received.status.pages + received.status.zero_pages
    );
    assert_eq!(sent.status.zero_pages, received.status.zero_pages);
    assert_eq!(sent.status.remaining_bytes, 0);
    assert!(!sent.status.why_stopped_copying.is_empty());
    let rounds = &sent.status.rounds;
    assert_eq!(rounds[0].pages, 1300 + 2999);
    assert_eq!(
        rounds.iter().map(|r| r.pages).sum::<u64>(),
        sent.status.pages
    );
    let t = sent.status.timings;
    assert!(0 < t.started_ns && t.started_ns < t.vcpus_stopped_ns);
    assert!(t.vcpus_stopped_ns <= t.quiet_ns && t.quiet_ns <= t.final_sent_ns);
    assert!(t.final_sent_ns <= t.complete_ns);
    let r = &received.status;
    assert!(t.quiet_ns <= r.quiet_received_ns && r.quiet_received_ns <= r.complete_ns);
    assert_eq!(r.source_timings.vcpus_stopped_ns, t.vcpus_stopped_ns);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writing_guest_migrates_intact() {
    for channels in [1, 2, 3, 4] {
        let (source, sink) = (Fake::filled(u64::from(channels)), Fake::new());
        source.start_guest(1000, 25);
        let mut attempt = over_tcp(channels).await;
        // Together, these limits take several rounds on any host.
        attempt.send_options.cap = BandwidthCap::new(64 << 20);
        attempt.send_options.policy.downtime_max_ms = 20;
        let outcome = attempt.run(&source, &sink).await;
        assert_moved(&outcome, &source, &sink);
        let rounds = &outcome.source_status.rounds;
        assert!(rounds.len() > 2 && rounds[1].pages > 100, "{rounds:?}");
    }
}

#[tokio::test]
async fn one_thread_is_enough_for_both_sides() {
    let (source, sink) = (Fake::filled(5), Fake::new());
    source.start_guest(100, 20);
    let outcome = in_process(2).run(&source, &sink).await;
    assert_moved(&outcome, &source, &sink);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn zero_pages_are_named_and_not_sent() {
    let (source, sink) = (Fake::new(), Fake::new());
    source.guest_write(1, 1500, 3, 9);
    let outcome = in_process(1).run(&source, &sink).await;
    assert_moved(&outcome, &source, &sink);
    let bulk = outcome.source_status.rounds[0];
    assert_eq!(bulk.zero_pages, bulk.pages - 1);
    assert!(bulk.bytes < 10_000, "{} bytes for one page", bulk.bytes);
    assert_eq!(
        sink.zeroed_pages.load(SeqCst),
        0,
        "fresh memory was not touched"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cancel_before_quiet_keeps_the_vm_running() {
    let (source, sink) = (Fake::filled(2), Fake::new());
    source.start_guest(4000, 100);
    let attempt = in_process(2);
    let cancel = attempt.cancel.clone();
    source.after_reading(500, move || cancel.cancel());
    let outcome = attempt.run(&source, &sink).await;
    let failed = outcome.source.unwrap_err();
    assert!(matches!(failed.cause, SendError::Cancelled), "{failed}");
    assert!(!failed.said_quiet && !failed.machine_stopped);
    assert!(source.is_running() && !source.logging.load(SeqCst) && !source.quiet.load(SeqCst));
    assert!(
        matches!(&outcome.destination, Err(ReceiveError::Source(why)) if why == "cancelled"),
        "{:?}",
        outcome.destination
    );
    assert!(sink.loaded.lock().unwrap().is_none());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retry_after_cancel_sends_everything() {
    let source = Fake::filled(3);
    source.start_guest(300, 20);
    for pages in [1, 800, 4000] {
        let attempt = in_process(2);
        let cancel = attempt.cancel.clone();
        source.after_reading(pages, move || cancel.cancel());
        let outcome = attempt.run(&source, &Fake::new()).await;
        assert!(!outcome.source.unwrap_err().said_quiet);
    }
    let sink = Fake::new();
    let outcome = in_process(2).run(&source, &sink).await;
    assert_moved(&outcome, &source, &sink);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refused_quiet_promises_nothing() {
    let (source, sink) = (Fake::filled(5), Fake::new());
    source.goes_on.store(true, SeqCst);
    let attempt = in_process(1);
    let status = attempt.source_status.subscribe();
    let outcome = attempt.run(&source, &sink).await;
    let failed = outcome.source.unwrap_err();
    assert!(
        !failed.said_quiet && !status.borrow().said_quiet,
        "{failed}"
    );
    assert!(source.is_running() && !source.logging.load(SeqCst));
    assert_eq!(outcome.destination_status.quiet_received_ns, 0);
    assert!(
        matches!(&outcome.destination, Err(ReceiveError::Source(why)) if why.contains("goes on")),
        "{:?}",
        outcome.destination
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retry_after_quiet_sends_everything() {
    let source = Fake::filled(13);
    let refusing = Fake::new();
    refusing.refuse_to_load.store(true, SeqCst);
    let outcome = in_process(1).run(&source, &refusing).await;
    assert!(outcome.source.unwrap_err().said_quiet);
    // The log aborted the migration, the monitor was re-keyed, and the guest writes again.
    source.resume();
    source.guest_write(0, 1000, 0, 0x5eed);
    source.quiet.store(false, SeqCst);
    let sink = Fake::new();
    let outcome = in_process(1).run(&source, &sink).await;
    assert_moved(&outcome, &source, &sink);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn different_memory_layout_is_rejected() {
    let source = Fake::filled(4);
    let sink = Fake::with(vec![Region {
        guest_address: 0,
        pages: 1300,
    }]);
    let outcome = in_process(2).run(&source, &sink).await;
    assert!(matches!(outcome.destination, Err(ReceiveError::Regions(_))));
    let failed = outcome.source.unwrap_err();
    assert!(
        matches!(&failed.cause, SendError::Destination(why) if why.contains("2 regions on the source")),
        "{failed}"
    );
    assert!(!failed.said_quiet && source.is_running());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_load_is_never_complete() {
    let (source, sink) = (Fake::filled(4), Fake::new());
    sink.refuse_to_load.store(true, SeqCst);
    let outcome = in_process(1).run(&source, &sink).await;
    assert!(matches!(
        outcome.destination,
        Err(ReceiveError::Host { .. })
    ));
    assert_eq!(outcome.destination_status.stage, ReceiveStage::Failed);
    assert_eq!(outcome.destination_status.complete_ns, 0);
    let failed = outcome.source.unwrap_err();
    assert!(failed.said_quiet && !source.is_running());
    assert!(
        failed.to_string().contains("interrupt controller"),
        "{failed}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn non_converging_guest_is_given_up() {
    let (source, sink) = (Fake::filled(6), Fake::new());
    source.start_guest(3000, 400);
    let mut attempt = in_process(1);
    attempt.send_options.cap = BandwidthCap::new(24 << 20);
    attempt.send_options.policy = Policy {
        downtime_max_ms: 30,
        rounds_max: 4,
        ..Policy::default()
    };
    let outcome = attempt.run(&source, &sink).await;
    let failed = outcome.source.unwrap_err();
    let SendError::GaveUp(why) = &failed.cause else {
        panic!("{failed}")
    };
    // A round that happens to leave less than all before it counts as progress.
    assert!(why.rounds >= 4, "{why}");
    assert!(why.predicted_blackout_us > 30_000, "{why}");
    assert!(!failed.said_quiet && !failed.machine_stopped && source.is_running());
    assert!(!source.logging.load(SeqCst));
    assert!(
        matches!(&outcome.destination, Err(ReceiveError::Source(why)) if why.contains("converge"))
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fast_writer_is_throttled() {
    let (source, sink) = (Fake::filled(6), Fake::new());
    source.start_guest(3000, 400);
    let mut attempt = in_process(1);
    attempt.send_options.cap = BandwidthCap::new(24 << 20);
    attempt.send_options.capabilities = Capabilities::NONE;
    attempt.send_options.policy = Policy {
        downtime_max_ms: 100,
        slow_max_percent: 95,
        ..Policy::default()
    };
    let outcome = attempt.run(&source, &sink).await;
    assert_moved(&outcome, &source, &sink);
    let status = &outcome.source_status;
    let slowed = |round: &RoundStats| round.slowed_percent > 0;
    assert!(status.rounds.iter().any(slowed), "{:?}", status.rounds);
    assert!(
        status.why_stopped_copying.contains("throttled"),
        "{}",
        status.why_stopped_copying
    );
    assert_eq!(source.slowed_percent.load(SeqCst), 0, "it is let go again");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fast_writer_migrates_by_stop_and_copy() {
    let (source, sink) = (Fake::filled(6), Fake::new());
    source.start_guest(3000, 400);
    let mut attempt = in_process(1);
    attempt.send_options.cap = BandwidthCap::new(6 << 20);
    // With compression, the migration would converge.
    attempt.send_options.capabilities = Capabilities::NONE;
    // The last pages outlast both sides' `final_timeout`, which applies only to stalls.
    attempt.send_options.final_timeout = Duration::from_secs(1);
    attempt.receive_options.final_timeout = Duration::from_secs(1);
    attempt.send_options.policy = Policy {
        downtime_max_ms: 30,
        rounds_max: 2,
        stop_max_ms: 60_000,
        ..Policy::default()
    };
    let outcome = attempt.run(&source, &sink).await;
    assert_moved(&outcome, &source, &sink);
    assert!(
        outcome
            .source_status
            .why_stopped_copying
            .contains("stop-and-copy")
    );
    assert_eq!(outcome.source_status.rounds.len(), 3);
    let t = outcome.source_status.timings;
    assert!(
        t.final_sent_ns - t.quiet_ns > 1_200_000_000,
        "the last pages took too short a time to tell"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_link_gets_compressed_pages() {
    let (source, sink) = (Fake::filled(7), Fake::new());
    let (caller, port, record) = network(0, Cut::Never);
    let mut attempt = Attempt::new(caller, port, 1);
    attempt.send_options.cap = BandwidthCap::new(2 << 20);
    let outcome = attempt.run(&source, &sink).await;
    assert_moved(&outcome, &source, &sink);
    // The share of compressed batches depends on the available CPU time, as it should. Unit tests cover that decision.
    assert!(record.lock().unwrap().count_sent(PACKED) > 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn small_changes_are_sent_as_deltas() {
    for capabilities in [Capabilities::PACKED, Capabilities::OURS] {
        let (source, sink) = (Fake::filled(36), Fake::new());
        source.start_guest_within(16, 150, 400);
        let (caller, port, record) = network(0, Cut::Never);
        let mut attempt = Attempt::new(caller, port, 2);
        attempt.send_options.cap = BandwidthCap::new(3 << 20);
        attempt.send_options.capabilities = capabilities;
        // Neither case converges before the last round.
        attempt.send_options.policy = Policy {
            downtime_max_ms: 12,
            rounds_max: 6,
            stop_max_ms: 60_000,
            ..Policy::default()
        };
        let outcome = attempt.run(&source, &sink).await;
        assert_moved(&outcome, &source, &sink);
        let has_deltas = record.lock().unwrap().count_sent(CHANGES) > 0;
        assert_eq!(has_deltas, capabilities.has(Capabilities::CHANGES));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_cap_on_bandwidth_is_honoured() {
    let (source, sink) = (Fake::filled(7), Fake::new());
    let mut attempt = in_process(2);
    let cap = 20 << 20;
    attempt.send_options.cap = BandwidthCap::new(cap);
    attempt.send_options.capabilities = Capabilities::NONE;
    let began = Instant::now();
    let outcome = attempt.run(&source, &sink).await;
    let seconds = began.elapsed().as_secs_f64();
    assert_moved(&outcome, &source, &sink);
    let sent = outcome.source_status.sent_bytes as f64;
    assert!(sent > 8e6, "{sent}");
    // 20 ms of burst, and the last frame of each channel is paid for after it is sent.
    let allowed = cap as f64 * (seconds + 0.1) + 1e6;
    assert!(sent <= allowed, "{sent} bytes in {seconds} s");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn write_after_the_pause_fails_the_migration() {
    let (source, sink) = (Fake::filled(8), Fake::new());
    source.never_still.store(true, SeqCst);
    let outcome = in_process(1).run(&source, &sink).await;
    let failed = outcome.source.unwrap_err();
    assert!(
        matches!(failed.cause, SendError::StillChanging { pages: 1 }),
        "{failed}"
    );
    assert!(failed.said_quiet && sink.loaded.lock().unwrap().is_none());
    assert!(outcome.destination.is_err());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn destination_cancel_keeps_the_vm_running() {
    let (source, sink) = (Fake::filled(9), Fake::new());
    let attempt = in_process(1);
    let cancel = attempt.cancel_receive.clone();
    source.after_reading(300, move || cancel.cancel());
    let outcome = attempt.run(&source, &sink).await;
    assert!(matches!(outcome.destination, Err(ReceiveError::Cancelled)));
    let failed = outcome.source.unwrap_err();
    assert!(
        matches!(&failed.cause, SendError::Destination(why) if why == "cancelled"),
        "{failed}"
    );
    assert!(!failed.said_quiet && source.is_running() && !source.logging.load(SeqCst));
}
