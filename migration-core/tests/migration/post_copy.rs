//! Tests post-copy, in which a VM runs before all of its memory has arrived.

use crate::fake::Fake;
use crate::missing_pages::Late;
use crate::rig::{Attempt, COMPLETE, Cut, Outcome, network, network_cut, network_cut_later};
use host_util::testing::PATIENCE;
use migration_core::{BandwidthCap, Capabilities, Policy, PostCopy, PostCopyStatus, SendError};
use std::sync::Arc;

/// Allows no downtime, so that the migration never converges.
fn post_copy() -> Policy {
    Policy {
        downtime_max_ms: 0,
        rounds_max: 1,
        post_copy: PostCopy::Allowed,
        ..Policy::default()
    }
}

/// Touches pages during post-copy, waits for its end, and compares both VMs.
async fn assert_completes(
    outcome: Outcome,
    source: &Arc<Fake>,
    sink: &Arc<Fake>,
    late: &Arc<Late>,
) {
    let mut sent = outcome.source.expect("sent");
    let mut received = outcome.destination.expect("received");
    let why = &sent.status.why_stopped_copying;
    assert!(why.contains("post-copy"), "{why}");
    let touching = Arc::clone(late);
    let guest = tokio::task::spawn_blocking(move || {
        let pages = (0..40).map(|at| (at % 2, at as u64 * 29));
        pages
            .map(|(region, page)| (region, page, touching.read(region, page)))
            .collect::<Vec<_>>()
    });
    let whole = async {
        received
            .fetching
            .as_mut()
            .expect("memory follows")
            .whole()
            .await
            .unwrap();
        sent.serving.as_mut().expect("memory is left").over().await;
    };
    tokio::time::timeout(PATIENCE, whole)
        .await
        .expect("all memory comes");
    for (region, page, found) in guest.await.unwrap() {
        assert_eq!(
            found,
            source.word(region, page),
            "region {region} page {page}"
        );
    }
    assert!(late.is_over());
    assert_eq!(source.difference(sink), None);
    assert!(!source.is_running(), "the engine resumes nothing");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn non_converging_guest_uses_post_copy() {
    for channels in [1, 3] {
        let (source, sink) = (Fake::filled(u64::from(channels)), Fake::new());
        let late = Late::on(&sink);
        let (caller, port, _) = network(0, Cut::Never);
        let mut attempt = Attempt::new(caller, port, channels);
        attempt.send_options.policy = post_copy();
        source.start_guest(1000, 100);
        let outcome = attempt.run(&source, &sink).await;
        assert_completes(outcome, &source, &sink, &late).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn post_copy_survives_reconnects() {
    for cut in [Cut::Sent(50_000), Cut::Heard(400), Cut::Sent(300)] {
        for channel in [0, 1] {
            if channel == 1 && matches!(cut, Cut::Heard(_)) {
                // The destination sends almost nothing on a data channel.
                continue;
            }
            let (source, sink) = (Fake::filled(7), Fake::new());
            let late = Late::on(&sink);
            // The first connection of channel 0 is the migration's own.
            let before = u32::from(channel == 0);
            let (caller, port) = network_cut_later(channel, cut, before, 2);
            let mut attempt = Attempt::new(caller, port, 1);
            attempt.send_options.policy = post_copy();
            let status = attempt.destination_status.subscribe();
            source.start_guest(1000, 100);
            let outcome = attempt.run(&source, &sink).await;
            assert_completes(outcome, &source, &sink, &late).await;
            assert_eq!(status.borrow().rest, PostCopyStatus::Whole);
            assert_eq!(status.borrow().missing_bytes, 0);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cut_off_lasts_until_the_source_returns() {
    let (source, sink) = (Fake::filled(9), Fake::new());
    let late = Late::on(&sink);
    // Nothing gets through, a few times over.
    let (caller, port) = network_cut_later(0, Cut::Sent(0), 1, 6);
    let mut attempt = Attempt::new(caller, port, 1);
    attempt.send_options.policy = post_copy();
    let mut status = attempt.destination_status.subscribe();
    source.start_guest(1000, 100);
    let outcome = attempt.run(&source, &sink).await;
    assert!(late.absent() > 0);
    let cut_off = status.wait_for(|status| status.rest == PostCopyStatus::CutOff);
    let missing = tokio::time::timeout(PATIENCE, cut_off)
        .await
        .unwrap()
        .unwrap()
        .missing_bytes;
    assert!(missing > 0);
    assert_completes(outcome, &source, &sink, &late).await;
    assert_eq!(status.borrow().rest, PostCopyStatus::Whole);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn post_copy_needs_destination_support() {
    let (source, sink) = (Fake::filled(3), Fake::new());
    let (caller, port, _) = network(0, Cut::Never);
    let mut attempt = Attempt::new(caller, port, 1);
    attempt.send_options.policy = post_copy();
    attempt.send_options.cap = BandwidthCap::default();
    let outcome = attempt.run(&source, &sink).await;
    let agreed = outcome.source_status.agreed.capabilities;
    assert!(!agreed.has(Capabilities::POST_COPY));
    let failed = outcome.source.unwrap_err();
    assert!(matches!(failed.cause, SendError::GaveUp(_)), "{failed}");
    assert!(failed.to_string().contains("userfaultfd"), "{failed}");
    assert!(!failed.said_quiet && source.is_running());
}

/// The destination may be able to run although its *Complete* was lost.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn source_serves_without_confirmation() {
    let (source, sink) = (Fake::filled(5), Fake::new());
    let _late = Late::on(&sink);
    let (caller, port, _) = network_cut(0, Cut::HeardIn(COMPLETE), 1);
    let mut attempt = Attempt::new(caller, port, 1);
    attempt.send_options.policy = post_copy();
    let outcome = attempt.run(&source, &sink).await;
    let mut failed = outcome.source.unwrap_err();
    assert!(failed.said_quiet, "{failed}");
    let mut received = outcome.destination.expect("all that it needs to run");
    let whole = async {
        received.fetching.as_mut().unwrap().whole().await.unwrap();
        failed
            .serving
            .as_mut()
            .expect("memory is left")
            .over()
            .await;
    };
    tokio::time::timeout(PATIENCE, whole)
        .await
        .expect("all memory comes");
    assert_eq!(source.difference(&sink), None);
}
