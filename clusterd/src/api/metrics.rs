//! Serves Prometheus metrics and health checks over plain HTTP, on a separate address.
//!
//! Counters and histograms of events go through the `metrics` crate's global recorder, which never forgets a series.
//! Everything that follows from the state is therefore computed for each scrape instead.

mod catalogue;
mod cluster;

mod local;
mod page;
mod recorder;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use cluster_model::Observed;
use metrics_exporter_prometheus::PrometheusHandle;
use tokio::net::TcpListener;
use tokio::sync::Mutex;
use tokio::time::Instant;

use self::page::Page;
use crate::api::admin::soft_state::SoftState;
use crate::api::admin::{NodeBackend, observed_health, readiness};
use crate::member::{self, NodeHandle};

const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";
/// The recorder keeps every histogram value until its next upkeep, even without scrapes.
const UPKEEP_INTERVAL: Duration = Duration::from_secs(5);
/// Scrapes are unauthenticated, so they share the leader's answers for this long.
const CONFIRMATION_AGE_MAX: Duration = Duration::from_millis(500);

struct Exporter {
    node: NodeHandle,
    backend: NodeBackend,
    recorder: PrometheusHandle,
    /// Locked during a scrape, so that only one is computed at a time.
    latest: Arc<Mutex<Option<Confirmation>>>,
}

/// The result of asking the cluster.
struct Confirmation {
    at: Instant,
    /// `None` without a quorum.
    soft: Option<SoftState>,
    observed: Option<Observed>,
}

/// Listens on `address`, and returns a future that serves until it is dropped.
pub async fn serve(
    address: SocketAddr,
    node: NodeHandle,
) -> Result<impl Future<Output = ()> + Send + 'static, member::MetricsError> {
    let recorder = recorder::recorder()?;
    let listener = TcpListener::bind(address).await;
    let listener = listener.map_err(|source| member::MetricsError::Listen { address, source })?;
    let exporter = Exporter {
        backend: NodeBackend::new(node.clone()),
        node,
        recorder: recorder.clone(),
        latest: Arc::default(),
    };
    let app = Router::new()
        .route("/metrics", get(scrape))
        .route("/livez", get("ok\n"))
        .route("/healthz", get("ok\n"))
        .route("/readyz", get(ready))
        .with_state(Arc::new(exporter));
    let upkeep = async move {
        loop {
            tokio::time::sleep(UPKEEP_INTERVAL).await;
            recorder.run_upkeep();
        }
    };
    Ok(async move {
        tokio::select! {
            Err(error) = axum::serve(listener, app).into_future() => {
                tracing::error!(%error, "the metrics server has stopped");
            }
            () = upkeep => {}
        }
    })
}

async fn ready(State(exporter): State<Arc<Exporter>>) -> (StatusCode, String) {
    match readiness(&exporter.node).await {
        Ok(()) => (StatusCode::OK, "ok\n".into()),
        Err(cause) => (StatusCode::SERVICE_UNAVAILABLE, format!("{cause}\n")),
    }
}

async fn scrape(State(exporter): State<Arc<Exporter>>) -> Response {
    let mut latest = exporter.latest.clone().lock_owned().await;
    let is_usable = |it: &Confirmation| it.at.elapsed() < CONFIRMATION_AGE_MAX;
    if !latest.as_ref().is_some_and(is_usable) {
        let soft = exporter.backend.confirmed_soft_state().await;
        let observed = match &soft {
            Some(soft) if soft.unknown.is_none() => observed_health(&exporter.node).await,
            _ => None,
        };
        let at = Instant::now();
        *latest = Some(Confirmation { at, soft, observed });
    }
    let rendering = host_util::spawn_blocking(move || {
        let soft = latest.as_ref().and_then(|it| it.soft.as_ref());
        let health = latest.as_ref().and_then(|it| it.observed.as_ref());
        let page = measure(&exporter.node, soft, health);
        page.to_string() + &exporter.recorder.render()
    });
    match rendering.await {
        Ok(text) => ([(header::CONTENT_TYPE, CONTENT_TYPE)], text).into_response(),
        Err(_) => StatusCode::INTERNAL_SERVER_ERROR.into_response(),
    }
}

/// `soft` is `None` without a quorum.
fn measure(node: &NodeHandle, soft: Option<&SoftState>, health: Option<&Observed>) -> Page {
    let mut page = Page::default();
    let (member, quorum) = (node.member(), soft.is_some());
    page.set(catalogue::BUILD_INFO, &[env!("CARGO_PKG_VERSION")], 1.0);
    page.flag(catalogue::MEMBER, &[], member.is_some());
    page.flag(catalogue::QUORUM, &[], quorum);
    let is_up = quorum && member.as_ref().is_some_and(|it| it.lease_is_valid());
    page.flag(catalogue::NODE_UP, &[node.name().as_str()], is_up);
    let Some(member) = member else {
        cluster::no_alerts(&mut page);
        return page;
    };
    let state = member.state();
    local::measure(&mut page, &member, &state, quorum);
    match soft {
        Some(soft) => cluster::confirmed(&mut page, &state, soft, health, node.clock().wall_ms()),
        None => cluster::unconfirmed(&mut page),
    }
    page
}
