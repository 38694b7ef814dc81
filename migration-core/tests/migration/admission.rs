//! Tests admission with wrong tickets, garbage and idle clients.

use crate::clock;
use crate::fake::Fake;
use crate::rig::{Attempt, Cut, credentials, network, receive_options, send_in_vain, send_options};
use async_trait::async_trait;
use migration_core::{BandwidthCap, BoxStream, Connector, Credentials, SendError, Ticket};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::{Notify, watch};

/// The silence timeout of the tests that stall a link. It is in real time.
pub const SILENCE: Duration = Duration::from_secs(3);

/// Relays both directions until `stall`, then keeps the connections open without forwarding.
pub struct Relay {
    pub to: Arc<dyn Connector>,
    pub stall: Arc<Notify>,
}

#[async_trait]
impl Connector for Relay {
    async fn connect(&self, channel: u16) -> io::Result<BoxStream> {
        let mut far = self.to.connect(channel).await?;
        let (near, mut middle) = tokio::io::duplex(64 << 10);
        let stall = Arc::clone(&self.stall);
        tokio::spawn(async move {
            tokio::select! {
                biased;
                () = stall.notified() => std::future::pending().await,
                _ = tokio::io::copy_bidirectional(&mut middle, &mut far) => {}
            }
        });
        Ok(Box::new(near))
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejected_clients_do_not_disturb_the_source() {
    let (source, sink) = (Fake::filled(21), Fake::new());
    source.start_guest(100, 20);
    let (caller, port, _) = network(0, Cut::Never);
    let mut attempt = Attempt::new(Arc::clone(&caller) as Arc<dyn Connector>, port, 2);
    attempt.send_options.cap = BandwidthCap::new(16 << 20);
    let mut status = attempt.source_status.subscribe();
    // The destination stops answering when the migration ends, so that must wait for the last stranger.
    let unfinished = Arc::clone(&source.pause_gate).lock_owned().await;

    let strangers = tokio::spawn(async move {
        let _unfinished = unfinished;
        // Before, at the beginning, and in the middle of the copy.
        for pages in [0, 1, 1000] {
            status
                .wait_for(|status| status.pages >= pages)
                .await
                .unwrap();
            let wrong = Credentials {
                ticket: Ticket([1; 32]),
                ..credentials()
            };
            let failed = stranger(&caller, wrong).await;
            assert!(
                matches!(&failed, SendError::Destination(why) if why.contains("ticket")),
                "a wrong ticket: {failed}"
            );
            if pages > 0 {
                let failed = stranger(&caller, credentials()).await;
                assert!(
                    matches!(&failed, SendError::Destination(why) if why.contains("used")),
                    "the ticket again: {failed}"
                );
            }
            let mut garbage = caller.connect(0).await.unwrap();
            garbage.write_all(&[0x47; 4096]).await.unwrap();
            let mut answer = Vec::new();
            garbage.read_to_end(&mut answer).await.unwrap();
            assert_eq!(&answer[..4], b"BTNM", "a reason, and then the end");
        }
        // An idle client delays nothing.
        caller.connect(0).await.unwrap()
    });
    let outcome = attempt.run(&source, &sink).await;
    strangers.await.unwrap();
    assert!(outcome.source.is_ok(), "{:?}", outcome.source.err());
    assert!(outcome.destination.is_ok());
    assert_eq!(source.difference(&sink), None);
}

/// Runs an unauthorized attempt, which must fail without pausing its VM.
async fn stranger(caller: &Arc<crate::rig::Caller>, credentials: Credentials) -> SendError {
    send_in_vain(caller.clone(), credentials, &Fake::new(), send_options(2)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn destination_times_out_without_a_source() {
    let (_caller, port, _) = network(0, Cut::Never);
    let (status, _) = watch::channel(Default::default());
    let options = migration_core::ReceiveOptions {
        source_timeout: Duration::from_millis(50),
        ..receive_options()
    };
    let result = clock::run(migration_core::receive(
        port,
        credentials(),
        Fake::new(),
        options,
        status,
        Default::default(),
    ))
    .await;
    let error = result.unwrap_err();
    assert!(
        matches!(
            error,
            migration_core::ReceiveError::NoSource {
                migration_id: 77,
                ..
            }
        ),
        "{error}"
    );
}
