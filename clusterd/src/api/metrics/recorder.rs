//! Installs the process's recorder for counters and histograms, as the catalogue describes them.

use std::sync::OnceLock;

use metrics::Label;
use metrics_exporter_prometheus::{BuildError, Matcher, PrometheusBuilder, PrometheusHandle};

use super::catalogue::{Family, Kind, RECORDED, initial_values};
use crate::member::MetricsError;

/// The recorder, which the first call installs.
pub(super) fn recorder() -> Result<PrometheusHandle, MetricsError> {
    static RECORDER: OnceLock<Result<PrometheusHandle, String>> = OnceLock::new();
    let install = || install().map_err(|error| error.to_string());
    let recorder = RECORDER.get_or_init(install).clone();
    recorder.map_err(|why| MetricsError::Recorder { why })
}

fn install() -> Result<PrometheusHandle, BuildError> {
    let mut builder = PrometheusBuilder::new();
    for family in RECORDED {
        if let Kind::Histogram(buckets) = family.kind {
            builder = builder.set_buckets_for_metric(Matcher::Full(family.name.into()), buckets)?;
        }
    }
    let handle = builder.install_recorder()?;
    for family in RECORDED {
        match family.kind {
            Kind::Gauge => metrics::describe_gauge!(family.name, family.help),
            Kind::Counter => metrics::describe_counter!(family.name, family.help),
            Kind::Histogram(_) => metrics::describe_histogram!(family.name, family.help),
        }
        if family.labels.is_empty() {
            register(family, Vec::new());
        }
        for value in initial_values(family) {
            register(family, vec![Label::new(family.labels[0], *value)]);
        }
    }
    Ok(handle)
}

fn register(family: &Family, labels: Vec<Label>) {
    match family.kind {
        Kind::Gauge => drop(metrics::gauge!(family.name, labels)),
        Kind::Counter => drop(metrics::counter!(family.name, labels)),
        Kind::Histogram(_) => drop(metrics::histogram!(family.name, labels)),
    }
}
