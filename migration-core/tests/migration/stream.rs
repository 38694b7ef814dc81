//! Tests hypervisors that serialize memory through the older single-stream interface.

use crate::fake::Fake;
use crate::rig::{Attempt, Cut, network};
use async_trait::async_trait;
use migration_core::{
    Capabilities, HostError, OwnStream, RoundStats, SendError, SendStage, Streamed,
};
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use tokio::sync::{mpsc, watch};

/// The pieces sent before and after the pause.
const RUNNING: usize = 40;
const STOPPED: usize = 7;

/// A fake hypervisor that follows the rules of `OwnStream`.
#[derive(Default)]
pub struct Hypervisor {
    /// All bytes that it has written.
    said: Mutex<Vec<u8>>,
    stops: watch::Sender<bool>,
    rest: watch::Sender<bool>,
    /// The engine dropped the stream before allowing the rest.
    gave_up: AtomicBool,
    /// The first pass never ends, so a cut lands before the stop however much is buffered.
    endless: AtomicBool,
}

impl Hypervisor {
    fn piece(&self, number: usize) -> Streamed {
        let piece = vec![number as u8; 1_000 + 9_000 * (number % 3)];
        self.said.lock().unwrap().extend_from_slice(&piece);
        Streamed::Bytes(piece)
    }

    async fn run(&self, says: mpsc::Sender<Result<Streamed, HostError>>) -> Option<()> {
        for number in 0..RUNNING {
            says.send(Ok(self.piece(number))).await.ok()?;
        }
        while self.endless.load(SeqCst) {
            says.send(Ok(self.piece(RUNNING))).await.ok()?;
        }
        // The guest never converges, so rounds continue until it is paused.
        let mut stops = self.stops.subscribe();
        for number in 1.. {
            let round = RoundStats {
                number,
                pages: 100,
                bytes: 409_600,
                duration_us: 1_000,
                dirty_pages_after: 100,
                ..RoundStats::default()
            };
            says.send(Ok(Streamed::Round(round))).await.ok()?;
            if *stops.borrow_and_update() {
                break;
            }
            assert!(number < 100, "it is never stopped");
            tokio::task::yield_now().await;
        }
        says.send(Ok(Streamed::Stopped)).await.ok()?;
        let mut rest = self.rest.subscribe();
        tokio::select! {
            biased;
            let_go = rest.wait_for(|rest| *rest) => drop(let_go),
            () = says.closed() => return None,
        }
        for number in 0..STOPPED {
            says.send(Ok(self.piece(number))).await.ok()?;
        }
        says.send(Ok(Streamed::Whole)).await.ok()
    }
}

/// The engine's handle to the hypervisor.
pub struct Handle(pub Arc<Hypervisor>);

#[async_trait]
impl OwnStream for Handle {
    async fn begin(&self, _: u8) -> Result<mpsc::Receiver<Result<Streamed, HostError>>, HostError> {
        let (says, said) = mpsc::channel(2);
        let hypervisor = self.0.clone();
        tokio::spawn(async move {
            let ended = hypervisor.run(says).await;
            let gave_up = ended.is_none() && !*hypervisor.rest.borrow();
            hypervisor.gave_up.store(gave_up, SeqCst);
        });
        Ok(said)
    }

    async fn stop_now(&self) -> Result<(), HostError> {
        self.0.stops.send_replace(true);
        Ok(())
    }

    fn let_rest_go(&self) {
        self.0.rest.send_replace(true);
    }
}

/// Creates a hypervisor, a source and a sink.
fn machines() -> (Arc<Hypervisor>, Arc<Fake>, Arc<Fake>) {
    let hypervisor = Arc::<Hypervisor>::default();
    let (source, sink) = (Fake::new(), Fake::new());
    let _ = source.stream.set(hypervisor.clone());
    sink.taken.lock().unwrap().get_or_insert_default();
    (hypervisor, source, sink)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stream_finishes_after_quiet() {
    let (hypervisor, source, sink) = machines();
    let (caller, port, _) = network(0, Cut::Never);
    // Request more channels than the stream has lanes.
    let done = Attempt::new(caller, port, 4).run(&source, &sink).await;
    let sent = done.source.unwrap();
    done.destination.unwrap();
    assert!(source.quiet.load(SeqCst) && !source.is_running());
    assert!(*hypervisor.stops.borrow(), "by the same rules as any other");
    assert_eq!(
        *hypervisor.said.lock().unwrap(),
        *sink.taken.lock().unwrap().as_ref().unwrap()
    );
    assert!(sink.loaded.lock().unwrap().is_some());
    assert_eq!(sent.status.stage, SendStage::Complete);
    assert!(sent.status.rounds.len() > 1 && !sent.status.why_stopped_copying.is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rest_is_released_only_with_quiet() {
    // Compression would make the position of a cut unpredictable.
    let uncompressed = |caller, port| {
        let mut attempt = Attempt::new(caller, port, 1);
        attempt.send_options.capabilities = Capabilities::OURS.except(Capabilities::PACKED);
        attempt
    };
    let whole = {
        let (_, source, sink) = machines();
        let (caller, port, record) = network(0, Cut::Never);
        uncompressed(caller, port)
            .run(&source, &sink)
            .await
            .source
            .unwrap();
        record.lock().unwrap().sent.len() as u64
    };
    let mut after = 0;
    for tenth in 1..10 {
        let (hypervisor, source, sink) = machines();
        hypervisor.endless.store(tenth == 1, SeqCst);
        let (caller, port, _) = network(0, Cut::Sent(whole * tenth / 10));
        let failed = uncompressed(caller, port)
            .run(&source, &sink)
            .await
            .source
            .unwrap_err();
        assert!(failed.said_quiet == source.quiet.load(SeqCst));
        assert_eq!(failed.said_quiet, *hypervisor.rest.borrow(), "{failed}");
        after += u32::from(failed.said_quiet);
        assert!(sink.loaded.lock().unwrap().is_none());
    }
    assert!((1..9).contains(&after), "{after} of nine broke after quiet");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unsupported_stream_fails_early() {
    let (hypervisor, source, _) = machines();
    let (caller, port, _) = network(0, Cut::Never);
    let attempt = Attempt::new(caller, port, 1);
    // No other source will connect.
    let cancel = attempt.cancel_receive.clone();
    let mut status = attempt.source_status.subscribe();
    tokio::spawn(async move {
        let _ = status.wait_for(|status| !status.failure.is_empty()).await;
        cancel.cancel();
    });
    let refused = attempt.run(&source, &Fake::new()).await;
    let refused = refused.source.unwrap_err();
    assert!(
        matches!(&refused.cause, SendError::Destination(why) if why.contains("lacks 4")),
        "{refused}"
    );
    assert!(hypervisor.said.lock().unwrap().is_empty() && source.is_running());
}
