//! Tests capability negotiation in complete migrations.

use crate::fake::Fake;
use crate::rig::{Attempt, Cut, Outcome, network};
use migration_core::{Agreed, Capabilities, SendError};

/// Migrates from a source with `offered` and `required` to a destination with `theirs`.
async fn migrate(offered: u32, required: u32, theirs: u32) -> (Outcome, bool) {
    let (source, sink) = (Fake::filled(3), Fake::new());
    let (caller, port, _) = network(0, Cut::Never);
    let mut attempt = Attempt::new(caller, port, 3);
    attempt.send_options.capabilities = Capabilities(offered);
    attempt.send_options.required = Capabilities(required);
    attempt.receive_options.capabilities = Capabilities(theirs);
    if required & !theirs != 0 {
        // No other source will connect.
        let cancel = attempt.cancel_receive.clone();
        let mut status = attempt.source_status.subscribe();
        tokio::spawn(async move {
            let failed = |status: &migration_core::SendStatus| !status.failure.is_empty();
            let _ = status.wait_for(failed).await;
            cancel.cancel();
        });
    }
    let outcome = attempt.run(&source, &sink).await;
    let whole = source.difference(&sink).is_none();
    (outcome, whole)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn both_sides_use_the_common_capabilities() {
    for (offered, required, theirs) in [
        (0b0110, 0b0010, 0b0011),
        (u32::MAX, 0, 0b0011),
        (0b0011, 0, u32::MAX),
        (0b0011, 0, 0),
        (0, 0, 0b0011),
    ] {
        let (outcome, whole) = migrate(offered, required, theirs).await;
        let agreed = Agreed {
            version: 1,
            capabilities: Capabilities(offered & theirs),
        };
        assert!(outcome.source.is_ok(), "{:?}", outcome.source.err());
        assert!(whole);
        assert_eq!(outcome.source_status.agreed, agreed);
        assert_eq!(outcome.destination_status.agreed, agreed);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn missing_required_capability_fails_early() {
    let (outcome, _) = migrate(0b0111, 0b0101, 0b0011).await;
    let failed = outcome.source.unwrap_err();
    assert!(!failed.machine_stopped && !failed.said_quiet);
    assert!(
        matches!(&failed.cause, SendError::Destination(why)
            if why.contains("requires capabilities 0,2") && why.contains("lacks 2")),
        "{}",
        failed.cause
    );
    assert!(outcome.destination.is_err());
}
