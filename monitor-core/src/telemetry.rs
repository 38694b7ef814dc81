//! Sets up the monitor's log on stderr, and traces if a collector is configured.

use std::collections::HashMap;
use std::hash::Hash;
use std::io::IsTerminal;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use host_util::lock::MutexExt;
use opentelemetry::propagation::TextMapPropagator;
use opentelemetry::trace::TracerProvider;
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::propagation::TraceContextPropagator;
use opentelemetry_sdk::trace::SdkTracerProvider;
use proto::machine_file::MachineFile;
use tracing::Metadata;
use tracing::callsite::Identifier;
use tracing_opentelemetry::OpenTelemetrySpanExt;
use tracing_subscriber::filter::{DynFilterFn, FilterExt, dynamic_filter_fn};
use tracing_subscriber::layer::{Context, SubscriberExt};
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, Layer};

/// OpenTelemetry's variable for the collector address. Setting it enables tracing.
const ENDPOINT: &str = "OTEL_EXPORTER_OTLP_ENDPOINT";

/// The value `json` selects one JSON object per line.
const LOG_FORMAT: &str = "BATON_LOG_FORMAT";

/// The timeout for peers at exit. A dead collector would otherwise delay it by seconds.
pub const GOODBYE_MAX: Duration = Duration::from_millis(300);

/// The log level if neither the machine file nor the environment sets one.
const LOG_DEFAULT: &str = "info";

/// The limit per call site. A guest can trigger some messages at will, and the log shares a disk with the Raft log.
const LINES_A_MINUTE: u32 = 30;

/// The lines that each call site has logged in its current minute.
#[derive(Debug, Default)]
struct LineCounts<P>(HashMap<P, (Instant, u32)>);

impl<P: Eq + Hash> LineCounts<P> {
    fn may_write(&mut self, site: P, now: Instant) -> bool {
        let (since, lines) = self.0.entry(site).or_insert((now, 0));
        if now.saturating_duration_since(*since) >= Duration::from_secs(60) {
            (*since, *lines) = (now, 0);
        }
        *lines += 1;
        *lines <= LINES_A_MINUTE
    }
}

/// Limits each call site to [`LINES_A_MINUTE`].
fn rate_limit_filter<S>() -> DynFilterFn<S, impl Fn(&Metadata<'_>, &Context<'_, S>) -> bool> {
    let written = Mutex::new(LineCounts::<Identifier>(HashMap::new()));
    dynamic_filter_fn(move |site: &Metadata<'_>, _: &Context<'_, S>| {
        let mut written = written.locked();
        site.is_span() || written.may_write(site.callsite(), Instant::now())
    })
}

/// Keeps traces going until stopped.
#[derive(Debug)]
pub struct Telemetry {
    traces: Option<SdkTracerProvider>,
}

/// Whether traces go to a collector.
pub fn exports() -> bool {
    std::env::var_os(ENDPOINT).is_some()
}

/// Starts logging, and tracing as the service `program` if a collector is configured. Call it once.
pub fn start(program: &'static str, file: &MachineFile) -> Telemetry {
    let level = file.log.as_deref().unwrap_or(LOG_DEFAULT);
    let filter = EnvFilter::try_from_default_env().or_else(|_| EnvFilter::try_new(level));
    let filter = filter.unwrap_or_else(|_| EnvFilter::new(LOG_DEFAULT));
    let log = tracing_subscriber::fmt::layer()
        .with_ansi(std::io::stderr().is_terminal())
        // Reporting a failed write would panic on a full disk.
        .log_internal_errors(false)
        .with_writer(std::io::stderr)
        .with_target(false);
    let log = if std::env::var(LOG_FORMAT).is_ok_and(|format| format == "json") {
        log.json().boxed()
    } else {
        log.fmt_fields(user_text::escape::LogFields).boxed()
    };
    let traces = std::env::var_os(ENDPOINT).and_then(|_| exporter(program, file));
    let spans = traces.as_ref().map(|provider| {
        tracing_opentelemetry::layer()
            .with_tracer(provider.tracer(program))
            .with_filter(EnvFilter::new(LOG_DEFAULT))
    });
    tracing_subscriber::registry()
        .with(log.with_filter(filter.and(rate_limit_filter())))
        .with(spans)
        .init();
    Telemetry { traces }
}

/// Puts a span under the one that a W3C `traceparent` names (W3C Trace Context, section 3.2). One that is
/// empty or malformed changes nothing.
pub fn lies_under(span: &tracing::Span, traceparent: &str) {
    if traceparent.is_empty() {
        return;
    }
    let carrier = HashMap::from([("traceparent".to_owned(), traceparent.to_owned())]);
    let parent = TraceContextPropagator::new().extract(&carrier);
    if let Err(error) = span.set_parent(parent) {
        tracing::debug!(%error, "starting a new trace");
    }
}

fn exporter(program: &'static str, file: &MachineFile) -> Option<SdkTracerProvider> {
    let exporter = match opentelemetry_otlp::SpanExporter::builder()
        .with_tonic()
        .build()
    {
        Ok(exporter) => exporter,
        Err(error) => {
            // Logging is not set up yet.
            eprintln!("{program}: tracing is disabled: {error}");
            return None;
        }
    };
    let resource = Resource::builder()
        .with_service_name(program)
        .with_attribute(opentelemetry::KeyValue::new(
            "vm.name",
            file.vm_name.clone(),
        ))
        .with_attribute(opentelemetry::KeyValue::new(
            "node.id",
            file.node_id.0.to_string(),
        ))
        .build();
    Some(
        SdkTracerProvider::builder()
            .with_batch_exporter(exporter)
            .with_resource(resource)
            .build(),
    )
}

impl Telemetry {
    /// Flushes pending traces, for at most [`GOODBYE_MAX`].
    pub fn stop(self) {
        let Some(traces) = self.traces else {
            return;
        };
        if let Err(error) = traces.shutdown_with_timeout(GOODBYE_MAX) {
            tracing::debug!(%error, "cannot flush the last traces");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_lines_are_limited_per_call_site() {
        let mut written = LineCounts(HashMap::new());
        let began = Instant::now();
        let mut lines = |site: &'static str, after_s: u64| {
            let now = began + Duration::from_secs(after_s);
            (0..10_000).filter(|_| written.may_write(site, now)).count()
        };
        assert_eq!(lines("bad chain", 0), 30);
        assert_eq!(lines("bad chain", 59), 0);
        assert_eq!(lines("another place", 59), 30);
        assert_eq!(lines("bad chain", 60), 30);
    }
}
