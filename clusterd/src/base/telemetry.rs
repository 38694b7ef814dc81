//! Sets up logging, and exports traces of migrations, drains and failovers if a collector is configured.
//!
//! A migration's trace IDs derive from the cluster ID and the migration number, so both nodes and both monitors add spans
//! to the same trace without coordination. The destination adds the root span if the migration completes, and the leader
//! if it is aborted.

mod exporter;
mod log_queue;
mod workflows;

use std::cell::Cell;
use std::io::IsTerminal;
use std::sync::OnceLock;
use std::time::{Duration, SystemTime};

use cluster_model::{ClusterState, Migration, MigrationId, MigrationSummary};
use opentelemetry::trace::{
    Link, Span, SpanBuilder, SpanContext, SpanId, Status, TraceContextExt, TraceFlags, TraceId,
    TraceState, Tracer, TracerProvider,
};
use opentelemetry::{Context, KeyValue};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::trace::{IdGenerator, RandomIdGenerator, SdkTracerProvider};
use xxhash_rust::xxh3::{xxh3_64, xxh3_128};

use self::exporter::Exporter;
pub(crate) use self::exporter::fault;
use self::log_queue::LogQueue;
use self::workflows::{Record, Workflows, migration_attributes};
use crate::base::clock::Clock;
use crate::base::log::Log;

/// OpenTelemetry's variable for the collector's address. Setting it enables traces.
const ENDPOINT: &str = "OTEL_EXPORTER_OTLP_ENDPOINT";
/// The value `json` selects one JSON object per line.
const LOG_FORMAT: &str = "BATON_LOG_FORMAT";
/// Short, because the collector may be down.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_millis(500);

static TRACES: OnceLock<SdkTracerProvider> = OnceLock::new();

thread_local! {
    /// The IDs for the next span of this thread, if it is a migration's root. The SDK takes IDs only from its generator.
    static PLANNED: Cell<Option<(TraceId, SpanId)>> = const { Cell::new(None) };
}

/// Sets up logging to stderr, filtered by `RUST_LOG`, and traces if a collector is configured. Needs a tokio runtime.
pub fn init() {
    use tracing_subscriber::EnvFilter;
    use tracing_subscriber::fmt::writer::BoxMakeWriter;
    // openraft logs every retry, and returns the important failures as errors anyway.
    let filter =
        EnvFilter::try_from_default_env().unwrap_or_else(|_| EnvFilter::new("info,openraft=error"));
    let writer = match LogQueue::start(std::io::stderr()) {
        Ok(queue) => BoxMakeWriter::new(queue),
        Err(_) => BoxMakeWriter::new(std::io::stderr),
    };
    let builder = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_ansi(std::io::stderr().is_terminal())
        // A failed write would be reported with `eprintln!`, which panics on a full disk.
        .log_internal_errors(false)
        .with_writer(writer);
    let json = std::env::var(LOG_FORMAT).is_ok_and(|format| format == "json");
    // A second subscriber of one process (tests) is refused; the first one stays.
    let _ = if json {
        builder.json().try_init()
    } else {
        builder.fmt_fields(user_text::escape::LogFields).try_init()
    };
    if std::env::var_os(ENDPOINT).is_none() {
        return;
    }
    if let Some(exporter) = Exporter::from_environment() {
        let resource = Resource::builder().with_service_name("clusterd").build();
        let provider = SdkTracerProvider::builder()
            .with_id_generator(Ids::default())
            .with_batch_exporter(exporter)
            .with_resource(resource)
            .build();
        let _ = TRACES.set(provider);
    }
}

/// Flushes the remaining spans, with a short timeout.
pub fn stop() {
    if let Some(traces) = TRACES.get()
        && let Err(error) = traces.shutdown_with_timeout(SHUTDOWN_TIMEOUT)
    {
        tracing::debug!(%error, "cannot export the last traces");
    }
}

/// Gives planned ids to a root, and random ones to everything else.
#[derive(Debug, Default)]
struct Ids {
    random: RandomIdGenerator,
}

impl IdGenerator for Ids {
    fn new_trace_id(&self) -> TraceId {
        let planned = PLANNED.get();
        planned.map_or_else(|| self.random.new_trace_id(), |(trace, _)| trace)
    }

    fn new_span_id(&self) -> SpanId {
        let planned = PLANNED.get();
        planned.map_or_else(|| self.random.new_span_id(), |(_, span)| span)
    }
}

/// Derives a migration's trace ID and root span ID.
fn ids(cluster: &str, migration: MigrationId) -> (TraceId, SpanId) {
    let name = format!("baton/{cluster}/{migration}");
    // Zero is not a valid ID.
    let trace = xxh3_128(name.as_bytes()).max(1);
    let span = xxh3_64(name.as_bytes()).max(1);
    (
        TraceId::from_bytes(trace.to_be_bytes()),
        SpanId::from_bytes(span.to_be_bytes()),
    )
}

fn root_context(cluster: &str, migration: MigrationId) -> SpanContext {
    let (trace, span) = ids(cluster, migration);
    SpanContext::new(trace, span, TraceFlags::SAMPLED, true, TraceState::NONE)
}

/// The W3C `traceparent` of a migration, for its monitors; empty while tracing is off.
pub fn traceparent(cluster: &str, migration: MigrationId) -> String {
    if TRACES.get().is_none() {
        return String::new();
    }
    let (trace, span) = ids(cluster, migration);
    format!("00-{trace}-{span}-01")
}

/// Adds a span for one of this node's steps to a migration's trace.
pub fn step(
    cluster: &str,
    migration: MigrationId,
    name: &'static str,
    node: &str,
    begun: SystemTime,
    took: Duration,
) {
    let Some(traces) = TRACES.get() else { return };
    let root = root_context(cluster, migration);
    let tracer = traces.tracer("clusterd");
    let builder = tracer
        .span_builder(name)
        .with_start_time(begun)
        .with_attributes([KeyValue::new("node", node.to_owned())]);
    let mut span =
        tracer.build_with_context(builder, &Context::new().with_remote_span_context(root));
    span.end_with_timestamp(begun + took);
}

/// Records a completed migration's metrics, root span and downtime spans. The destination `node` calls this.
pub fn migration_ended(
    cluster: &str,
    node: &str,
    state: &ClusterState,
    migration: &Migration,
    summary: &MigrationSummary,
    running_at: SystemTime,
) {
    tracing::info!(
        migration = %migration.id,
        total_ms = summary.total_us / 1_000,
        blackout_us = summary.blackout_us,
        parts = ?summary.parts,
        "migrated"
    );
    measure(summary);
    if TRACES.get().is_none() {
        return;
    }
    let mut at = running_at - Duration::from_micros(summary.blackout_us);
    for part in &summary.parts {
        let took = Duration::from_micros(part.us);
        step(cluster, migration.id, part_name(&part.name), node, at, took);
        at += took;
    }
    let names = migration_attributes(state, migration).into_iter();
    let attributes = names.map(|(key, name)| KeyValue::new(key, name)).chain([
        KeyValue::new("sent_bytes", summary.sent_bytes.cast_signed()),
        KeyValue::new("blackout_us", summary.blackout_us.cast_signed()),
    ]);
    let builder = SpanBuilder::from_name("migration")
        .with_start_time(time(migration.started_at_ms).min(running_at))
        .with_attributes(attributes);
    let planned = Some(ids(cluster, migration.id));
    if let Some(mut root) = start(builder, &Context::new(), planned) {
        root.end_with_timestamp(running_at);
    }
}

/// Maps a part to a fixed span name, so that data cannot create new names.
fn part_name(name: &str) -> &'static str {
    match name {
        "drain" => "blackout: drain",
        "last copy" => "blackout: last copy",
        "claim" => "blackout: claim",
        "commit" => "blackout: commit",
        "resume" => "blackout: resume",
        _ => "blackout: other",
    }
}

fn time(at_ms: u64) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_millis(at_ms)
}

/// Starts a span, with the `planned` IDs or random ones.
fn start(
    builder: SpanBuilder,
    parent: &Context,
    planned: Option<(TraceId, SpanId)>,
) -> Option<opentelemetry_sdk::trace::Span> {
    let tracer = TRACES.get()?.tracer("clusterd");
    PLANNED.set(planned);
    let span = tracer.build_with_context(builder, parent);
    PLANNED.set(None);
    Some(span)
}

/// Exports the drains, failovers and aborted migrations that end while this node is the leader.
pub async fn trace_workflows(log: Log, clock: Clock) {
    if TRACES.get().is_none() {
        return;
    }
    let mut states = log.raft.state();
    let mut workflows = Workflows::new(clock.wall_ms());
    loop {
        let state = states.borrow_and_update().clone();
        let ended = workflows.ended(&state);
        drop(state);
        for root in ended.into_iter().filter(|_| log.raft.is_leader()) {
            export(log.cluster_id(), root, &Context::new());
        }
        if states.changed().await.is_err() {
            return;
        }
    }
}

fn export(cluster: &str, record: Record, parent: &Context) {
    let attributes = record.attributes.into_iter();
    let mut builder = SpanBuilder::from_name(record.name)
        // The two times may come from the clocks of different nodes.
        .with_start_time(time(record.start_ms.min(record.end_ms)))
        .with_attributes(attributes.map(|(key, value)| KeyValue::new(key, value)));
    let mut planned = None;
    match record.migration {
        Some(id) if parent.has_active_span() => {
            builder = builder.with_links(vec![Link::with_context(root_context(cluster, id))]);
        }
        Some(id) => planned = Some(ids(cluster, id)),
        None => {}
    }
    let Some(mut span) = start(builder, parent, planned) else {
        return;
    };
    if let Some(error) = record.error {
        span.set_status(Status::error(error));
    }
    let context = Context::new().with_remote_span_context(span.span_context().clone());
    span.end_with_timestamp(time(record.end_ms));
    for child in record.children {
        export(cluster, child, &context);
    }
}

fn measure(summary: &MigrationSummary) {
    metrics::counter!("clusterd_migration_completed_total").increment(1);
    metrics::counter!("clusterd_migration_bytes_total").increment(summary.sent_bytes);
    metrics::histogram!("clusterd_migration_passes").record(summary.rounds.len() as f64);
    if summary.blackout_us == 0 {
        return;
    }
    let seconds = |us: u64| us as f64 / 1e6;
    metrics::histogram!("clusterd_migration_duration_seconds").record(seconds(summary.total_us));
    let blackout = |part: String, us: u64| {
        metrics::histogram!("clusterd_migration_blackout_seconds", "part" => part)
            .record(seconds(us));
    };
    blackout("all".to_owned(), summary.blackout_us);
    for part in &summary.parts {
        blackout(part.name.clone(), part.us);
    }
    if summary.predicted_blackout_us > 0 {
        let predicted = summary.predicted_blackout_us as f64;
        let error = (summary.blackout_us as f64 - predicted).abs() / predicted;
        metrics::histogram!("clusterd_migration_prediction_error_ratio").record(error);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trace_ids_are_stable_and_distinct() {
        let (trace, span) = ids("c1", MigrationId(7));
        assert_eq!(ids("c1", MigrationId(7)), (trace, span));
        assert_ne!(ids("c1", MigrationId(8)).0, trace);
        assert_ne!(ids("c2", MigrationId(7)).0, trace);
        assert_ne!(trace, TraceId::INVALID);
        assert_ne!(span, SpanId::INVALID);
    }
}
