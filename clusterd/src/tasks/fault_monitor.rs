//! Checks `web-certificate`, the fence agents, the trace export, free descriptors and the node's own certificate regularly, so that their
//! faults appear before they are needed and end without a restart.

use std::time::Duration;

use crate::base::faults::{OptionalPart, Validity};
use crate::base::{fencing, telemetry};
use crate::member::NodeHandle;
use crate::resources::certificates::authority::NODE_LIFE;

const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Updates the node's faults until it is dropped.
pub(crate) async fn run(node: NodeHandle) {
    let (faults, shared) = (node.faults(), &node.shared);
    loop {
        // A read from a stalled file system outlasts this task, and must not keep the node alive.
        let config = shared.config.clone();
        let files = host_util::spawn_blocking(move || {
            let own = (config.web.certificate.as_ref()).filter(|_| config.web.enabled);
            let loaded = own.map(|own| own.load().map(|_| own.validity()));
            (loaded.unwrap_or(Ok(None)), fencing::check(&config.fence))
        });
        if let Ok((web, tables)) = files.await {
            let cause = web.as_ref().err().map(ToString::to_string);
            faults.set(OptionalPart::WebCertificate, cause);
            let remedy = "replace its files, which needs no restart";
            faults.watch("web-certificate", web.ok().flatten(), remedy);
            let cause = tables.err().map(|error| error.to_string());
            let cause = cause.or_else(|| shared.fence_probes.failure());
            faults.set(OptionalPart::FenceAgent, cause);
        }
        let cause = std::fs::File::open("/dev/null").err();
        faults.set(
            OptionalPart::Daemon,
            cause.map(|error| format!("it cannot open files: {error}")),
        );
        faults.set(OptionalPart::Tracing, telemetry::fault().map(String::from));
        let own = shared.cert_store.papers().map(|certificates| Validity {
            starts_at_ms: certificates
                .ends_at_ms
                .saturating_sub(NODE_LIFE.as_secs() * 1_000),
            ends_at_ms: certificates.ends_at_ms,
        });
        let remedy = "its renewal fails, so check the node's clock, its log and its connection to the voters";
        faults.watch("the node certificate", own, remedy);
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}
