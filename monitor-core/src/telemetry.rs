//! Sets up the monitor's log on stderr, and traces if a collector is configured.

use std::collections::HashMap;
use std::hash::Hash;
use std::io::IsTerminal;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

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

/// Set to a collector's address, it turns traces on (OpenTelemetry's own variable).
const ENDPOINT: &str = "OTEL_EXPORTER_OTLP_ENDPOINT";

/// `json` makes the log one JSON object a line.
const LOG_FORMAT: &str = "BATON_LOG_FORMAT";

/// How long the end of the process waits for others: a dead collector would hold it for seconds.
pub const GOODBYE_MAX: Duration = Duration::from_millis(300);

/// What is logged where neither the machine file nor the environment says.
const LOG_DEFAULT: &str = "info";

/// Lines that one place in the program writes in a minute at most: a guest can bring some about as often as it likes, and
/// they lie on the disk that its node needs for the cluster's log.
const LINES_A_MINUTE: u32 = 30;

/// Lines that places in the program have written lately.
#[derive(Debug, Default)]
struct Written<P>(HashMap<P, (Instant, u32)>);

impl<P: Eq + Hash> Written<P> {
    /// Whether that place may write another line.
    fn may_write(&mut self, place: P, now: Instant) -> bool {
        let (since, lines) = self.0.entry(place).or_insert((now, 0));
        if now.saturating_duration_since(*since) >= Duration::from_secs(60) {
            (*since, *lines) = (now, 0);
        }
        *lines += 1;
        *lines <= LINES_A_MINUTE
    }
}

/// Lets so much through of each place in the program, and no more.
fn sparing<S>() -> DynFilterFn<S, impl Fn(&Metadata<'_>, &Context<'_, S>) -> bool> {
    let written = Mutex::new(Written::<Identifier>(HashMap::new()));
    dynamic_filter_fn(move |place: &Metadata<'_>, _: &Context<'_, S>| {
        let mut written = written.lock().unwrap_or_else(PoisonError::into_inner);
        place.is_span() || written.may_write(place.callsite(), Instant::now())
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

/// Starts to log, and to trace, in the name of the driver `program`, if a collector is configured. Called once.
pub fn start(program: &'static str, file: &MachineFile) -> Telemetry {
    let level = file.log.as_deref().unwrap_or(LOG_DEFAULT);
    let filter = EnvFilter::try_from_default_env().or_else(|_| EnvFilter::try_new(level));
    let filter = filter.unwrap_or_else(|_| EnvFilter::new(LOG_DEFAULT));
    let log = tracing_subscriber::fmt::layer()
        .with_ansi(std::io::stderr().is_terminal())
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
        .with(log.with_filter(filter.and(sparing())))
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
            // Logging has not begun, and stderr is where it goes.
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
    /// Sends what is left, for a moment at most.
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
    fn what_a_guest_brings_about_ten_thousand_times_is_written_thirty_times_a_minute() {
        let mut written = Written(HashMap::new());
        let began = Instant::now();
        let mut lines = |place: &'static str, after_s: u64| {
            let now = began + Duration::from_secs(after_s);
            (0..10_000)
                .filter(|_| written.may_write(place, now))
                .count()
        };
        assert_eq!(lines("bad chain", 0), 30);
        assert_eq!(lines("bad chain", 59), 0);
        assert_eq!(lines("another place", 59), 30);
        assert_eq!(lines("bad chain", 60), 30);
    }
}
