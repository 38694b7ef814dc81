//! Cuts a connection at every frame boundary, in both directions, and checks each side's guarantees.

use crate::admission::{Relay, SILENCE};
use crate::fake::Fake;
use crate::rig::{
    Attempt, COMPLETE, Cut, FINAL, NEVER, Outcome, QUIET, ROUND_END, Record, credentials,
    frame_ends, network, send_in_vain, send_options,
};
use futures::{Stream, StreamExt};
use migration_core::{Capabilities, ReceiveStage, SendError, SendStage};
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// A failed attempt mostly waits for its peer's reason, so several run at a time.
const PARALLEL_RUNS: usize = 6;

struct Run {
    outcome: Outcome,
    source: Arc<Fake>,
    sink: Arc<Fake>,
    record: Arc<Mutex<Record>>,
}

impl Run {
    fn count_sent(&self, kind: u8) -> usize {
        self.record.lock().unwrap().count_sent(kind)
    }
}

/// Migrates once for each position of the cut.
fn runs(
    (channels, cut_channel): (u16, u16),
    cut: fn(u64) -> Cut,
    positions: Vec<u64>,
) -> impl Stream<Item = (u64, Run)> + Unpin {
    let one = move |at| async move { (at, run(channels, cut_channel, cut(at)).await) };
    futures::stream::iter(positions)
        .map(one)
        .buffer_unordered(PARALLEL_RUNS)
}

/// Migrates an idle guest, so that every run has the same frames.
async fn run(channels: u16, cut_channel: u16, cut: Cut) -> Run {
    let (source, sink) = (Fake::filled(11), Fake::new());
    let (caller, port, record) = network(cut_channel, cut);
    let mut attempt = Attempt::new(caller, port, channels);
    // Heartbeats would make the frames depend on time.
    attempt.send_options.heartbeat = NEVER;
    attempt.receive_options.heartbeat = NEVER;
    // Compression also depends on timing.
    attempt.send_options.capabilities = Capabilities::NONE;
    // A cut may come before the source could show its ticket.
    attempt.receive_options.source_timeout = Duration::from_millis(500);
    attempt.receive_options.setup_timeout = Duration::from_millis(500);
    attempt.send_options.setup_timeout = Duration::from_millis(500);
    let outcome = attempt.run(&source, &sink).await;
    Run {
        outcome,
        source,
        sink,
        record,
    }
}

/// Checks the invariants of every run.
fn check_promises(name: &str, run: &Run) {
    let Run {
        outcome,
        source,
        sink,
        ..
    } = run;
    let said_quiet = match &outcome.source {
        Ok(_) => true,
        Err(failed) => failed.said_quiet,
    };
    assert_eq!(
        source.quiet.load(SeqCst),
        said_quiet,
        "{name}: the monitor's own record"
    );
    assert_eq!(
        outcome.source_status.said_quiet, said_quiet,
        "{name}: the status"
    );
    if said_quiet {
        assert!(!source.is_running(), "{name}: runs after quiet");
    }
    if let Err(failed) = &outcome.source
        && !failed.machine_stopped
    {
        assert!(source.is_running(), "{name}: stopped, and not said");
    }
    assert!(
        !source.logging.load(SeqCst),
        "{name}: the dirty log is still on"
    );
    let quiet_received = outcome.destination_status.quiet_received_ns != 0;
    assert!(
        !quiet_received || said_quiet,
        "{name}: heard what was not said"
    );
    match &outcome.destination {
        Ok(received) => {
            assert!(quiet_received, "{name}");
            assert_eq!(received.status.stage, ReceiveStage::Complete);
            assert!(sink.loaded.lock().unwrap().is_some(), "{name}");
            assert_eq!(
                source.difference(sink),
                None,
                "{name}: complete but different"
            );
        }
        Err(error) => {
            assert!(
                sink.loaded.lock().unwrap().is_none(),
                "{name}: loaded, and failed: {error}"
            );
            assert!(outcome.source.is_err(), "{name}: sent, but {error}");
            assert_eq!(
                outcome.destination_status.stage,
                ReceiveStage::Failed,
                "{name}"
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cut_at_any_source_frame_is_safe() {
    let whole = run(1, 0, Cut::Never).await;
    assert!(whole.outcome.source.is_ok());
    let ends = frame_ends(&whole.record.lock().unwrap().sent);
    let end_of = |kind| ends.iter().find(|(k, _)| *k == kind).unwrap().1;
    let (quiet_end, final_end) = (end_of(QUIET), end_of(FINAL));
    assert!(ends.len() > 20, "{} frames", ends.len());

    let mut cuts = vec![1, 31, quiet_end - 1, quiet_end + 1, final_end - 1];
    for (_, end) in &ends {
        cuts.extend([*end, end + 16]);
    }
    cuts.push(final_end + 1000);
    let mut finals = 0;
    let mut runs = runs((1, 0), Cut::Sent, cuts);
    while let Some((at, done)) = runs.next().await {
        let name =
            format!("cut after {at} bytes (quiet ends at {quiet_end}, final at {final_end})");
        check_promises(&name, &done);
        // The frames vary slightly between runs, so use this run's own record. The promise counts from the attempt,
        // even if not one byte of it left, and that follows the end of the only round before it.
        let said_quiet = done.outcome.source_status.said_quiet;
        assert_eq!(said_quiet, done.count_sent(ROUND_END) > 0, "{name}");
        let heard = done.outcome.destination_status.quiet_received_ns != 0;
        assert_eq!(heard, done.count_sent(QUIET) > 0, "{name}");
        let all = done.count_sent(FINAL) > 0;
        let (source, destination) = (&done.outcome.source, &done.outcome.destination);
        assert_eq!(destination.is_ok(), all, "{name}");
        assert_eq!(source.is_ok(), all, "{name}: {:?}", source.as_ref().err());
        finals += u32::from(all);
    }
    assert!(finals >= 1, "no run got as far as Final");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cut_at_any_reply_is_safe() {
    let whole = run(1, 0, Cut::Never).await;
    let ends = frame_ends(&whole.record.lock().unwrap().heard);
    let complete_end = ends.iter().find(|(kind, _)| *kind == COMPLETE).unwrap().1;
    let cuts = ends.iter().flat_map(|(_, end)| [end - 1, *end]).collect();
    let mut runs = runs((1, 0), Cut::Heard, cuts);
    while let Some((at, done)) = runs.next().await {
        let name = format!("cut after {at} bytes of answers (complete ends at {complete_end})");
        check_promises(&name, &done);
        assert_eq!(done.outcome.source.is_ok(), at >= complete_end, "{name}");
        if let Err(failed) = &done.outcome.source {
            let timed_out = matches!(failed.cause, SendError::TimedOut { .. });
            let broken = matches!(failed.cause, SendError::Connection { .. });
            assert!(timed_out || broken, "{name}: {failed}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cut_of_a_data_channel_is_safe() {
    let whole = run(3, 1, Cut::Never).await;
    assert!(whole.outcome.source.is_ok());
    let ends = frame_ends(&whole.record.lock().unwrap().sent);
    let all = ends.last().unwrap().1;
    let mut runs = runs((3, 1), Cut::Sent, ends.iter().map(|(_, at)| *at).collect());
    while let Some((at, done)) = runs.next().await {
        let name = format!("channel 1 cut after {at} of {all} bytes");
        check_promises(&name, &done);
        // The channel ends one round before the pause, and one after it.
        if done.count_sent(ROUND_END) < 2 {
            assert!(done.outcome.destination.is_err(), "{name}");
        }
    }
}

/// The destination's process is frozen.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn silent_destination_times_out_in_setup() {
    let source = Fake::filled(12);
    let (caller, port, _record) = network(0, Cut::Never);
    let frozen = tokio::spawn(async move {
        use migration_core::Acceptor;
        use tokio::io::AsyncReadExt;
        let mut stream = port.accept().await.unwrap().await.unwrap();
        let mut waste = [0; 32];
        stream.read_exact(&mut waste).await.unwrap();
        // Holds the connection open for as long as the test lasts.
        std::future::pending::<()>().await;
        drop(stream);
    });
    let bound = Duration::from_millis(200);
    let mut options = send_options(1);
    options.setup_timeout = bound;
    let failed = send_in_vain(caller, credentials(), &source, options).await;
    frozen.abort();
    let limit_ms = match failed {
        // The setup timeout applies until the first reply.
        SendError::TimedOut { limit_ms, .. } => limit_ms,
        SendError::PeerSilent { silent_ms, .. } => silent_ms,
        other => panic!("{other}"),
    };
    assert_eq!(u128::from(limit_ms), bound.as_millis());
}

/// A relay that stops passing anything on, both ways, once the copying is under way.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn silent_link_times_out_on_both_sides() {
    let (source, sink) = (Fake::filled(12), Fake::new());
    let (caller, port, _record) = network(0, Cut::Never);
    let stall = Arc::new(tokio::sync::Notify::new());
    let relay = Arc::new(Relay {
        to: caller,
        stall: Arc::clone(&stall),
    });
    let mut attempt = Attempt::new(relay, port, 1);
    // Disable reconnects, which have their own tests.
    attempt.send_options.capabilities = Capabilities::NONE;
    attempt.send_options.dead_after = SILENCE;
    attempt.receive_options.dead_after = SILENCE;
    source.after_reading(100, move || stall.notify_waiters());
    let outcome = attempt.run(&source, &sink).await;
    let failed = outcome.source.unwrap_err();
    assert!(
        matches!(failed.cause, SendError::PeerSilent { .. }),
        "{failed}"
    );
    assert!(!failed.said_quiet && source.is_running());
    assert_eq!(outcome.source_status.stage, SendStage::Failed);
    assert!(outcome.destination.is_err());
}
