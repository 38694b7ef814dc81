//! Sends spans to the OTLP collector, and remembers why that fails.
//!
//! The library's errors can quote the endpoint and the headers, which may be secret, so the causes are fixed texts.

use std::sync::{Mutex, OnceLock};
use std::time::{Duration, Instant};

use host_util::lock::MutexExt;
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::trace::{SpanData, SpanExporter};

/// Traces are rare, so a failure is forgotten even if no later export succeeds.
const FAILURE_MEMORY: Duration = Duration::from_secs(3_600);

/// The reason that there is no exporter.
static UNUSABLE: OnceLock<&'static str> = OnceLock::new();
/// The time of the latest export, if it failed.
static FAILED_AT: Mutex<Option<Instant>> = Mutex::new(None);

/// The reason that traces do not reach the collector.
pub(crate) fn fault() -> Option<&'static str> {
    let has_failed = (*FAILED_AT.locked()).is_some_and(|at| at.elapsed() < FAILURE_MEMORY);
    let failure = has_failed.then_some("the collector is unreachable or rejected the last trace");
    UNUSABLE.get().copied().or(failure)
}

#[derive(Debug)]
pub(super) struct Exporter(opentelemetry_otlp::SpanExporter);

impl Exporter {
    pub(super) fn from_environment() -> Option<Exporter> {
        let builder = opentelemetry_otlp::SpanExporter::builder().with_tonic();
        let built = builder.build().inspect_err(|error| {
            UNUSABLE.get_or_init(|| cause(error));
        });
        built.ok().map(Exporter)
    }
}

fn cause(error: &opentelemetry_otlp::ExporterBuildError) -> &'static str {
    if error.to_string().contains("uses HTTPS") {
        "TLS is not supported, so use an http:// collector on this host or a trusted network"
    } else {
        "an OTEL_EXPORTER_OTLP variable is invalid"
    }
}

impl SpanExporter for Exporter {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        let exported = self.0.export(batch).await;
        *FAILED_AT.locked() = exported.is_err().then(Instant::now);
        exported
    }

    fn shutdown_with_timeout(&self, timeout: Duration) -> OTelSdkResult {
        self.0.shutdown_with_timeout(timeout)
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.0.set_resource(resource);
    }
}

#[cfg(test)]
mod tests {
    use opentelemetry_otlp::WithExportConfig;

    use super::*;

    #[tokio::test]
    async fn an_https_endpoint_is_explained() {
        let builder = opentelemetry_otlp::SpanExporter::builder().with_tonic();
        let built = builder.with_endpoint("https://127.0.0.1:4317").build();
        assert!(cause(&built.unwrap_err()).starts_with("TLS is not supported"));
    }
}
