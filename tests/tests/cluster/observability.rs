//! Prometheus metrics, OpenTelemetry traces and JSON logs.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context, ensure};
use clusterctl::client::change;
use host_util::lock::MutexExt;
use host_util::testing::wait_until;
use opentelemetry_proto::tonic::collector::trace::v1::trace_service_server::{
    TraceService, TraceServiceServer,
};
use opentelemetry_proto::tonic::collector::trace::v1::{
    ExportTraceServiceRequest, ExportTraceServiceResponse,
};
use opentelemetry_proto::tonic::common::v1::KeyValue;
use opentelemetry_proto::tonic::common::v1::any_value::Value;
use opentelemetry_proto::tonic::trace::v1::Span;
use opentelemetry_proto::tonic::trace::v1::status::StatusCode;
use proto::admin::{
    MigrationCancelRequest, MigrationState, MigrationView, NodeDrainRequest, VmMigrateRequest,
};
use tests::cluster::{Leases, Setup, TestCluster, TestVm};
use tests::scrape::{Figures, at, figures};
use tokio::net::TcpListener;
use tonic::{Request, Response, Status};

/// OpenTelemetry's default endpoint.
const DEFAULT_COLLECTOR: &str = "127.0.0.1:4317";
const ENDPOINT: &str = "OTEL_EXPORTER_OTLP_ENDPOINT";

async fn of_all(cluster: &TestCluster) -> anyhow::Result<BTreeMap<String, Figures>> {
    let mut all = BTreeMap::new();
    for node in &cluster.local.nodes {
        all.insert(node.name.clone(), figures(cluster, &node.name).await?);
    }
    Ok(all)
}

fn sum(all: &BTreeMap<String, Figures>, series: &str) -> f64 {
    all.values().map(|figures| at(figures, series)).sum()
}

fn other(cluster: &TestCluster, node: &str) -> String {
    cluster
        .local
        .nodes
        .iter()
        .map(|member| member.name.clone())
        .find(|name| name != node)
        .unwrap_or_default()
}

async fn migrated(cluster: &TestCluster, vm: &str, to: &str) -> anyhow::Result<MigrationView> {
    let end = cluster.migrate(vm, to).await?;
    ensure!(end.state() == MigrationState::CutOver, "{}", end.reason);
    cluster.wait_progress(vm).await?;
    Ok(end)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn metrics_reflect_a_migration() -> anyhow::Result<()> {
    let cluster = TestCluster::start(Setup::nodes(3)).await?;
    let vm = cluster.create(&TestVm::small("vm-a")).await?;
    let to = other(&cluster, &vm.node);
    // Slack is the time left on a lease at its renewal, so the first grant has none.
    let before = wait_until("every node to have renewed its lease", async || {
        let all = of_all(&cluster).await?;
        let renewed = |figures: &Figures| figures.contains_key("clusterd_lease_slack_seconds");
        Ok(all.values().all(renewed).then_some(all))
    })
    .await?;
    for (node, figures) in &before {
        for series in [
            "clusterd_raft_term",
            "clusterd_raft_is_leader",
            "clusterd_raft_leader_changes_total",
            "clusterd_raft_last_log_index",
            "clusterd_raft_commit_index",
            "clusterd_raft_applied_index",
            "clusterd_raft_snapshot_index",
            "clusterd_lease_held",
            "clusterd_lease_epoch",
            "clusterd_lease_left_seconds",
            "clusterd_lease_renew_duration_seconds_count",
            "clusterd_migrations{phase=\"queued\"}",
            "clusterd_migrations{phase=\"active\"}",
            &format!("clusterd_node_up{{node=\"{node}\"}}"),
        ] {
            ensure!(figures.contains_key(series), "{node} serves no {series}");
        }
        ensure!(at(figures, "clusterd_raft_commit_index") > 0.0);
        let left = at(figures, "clusterd_lease_left_seconds");
        ensure!(
            left > 0.0 && left <= 60.0,
            "{node}: {left} s of a lease of 60 s"
        );
        ensure!(
            figures
                .keys()
                .any(|series| series.starts_with("clusterd_build_info{version="))
        );
    }
    ensure!(sum(&before, "clusterd_raft_is_leader").to_bits() == 1f64.to_bits());
    let leader = cluster.leader().await?;
    ensure!(
        at(
            &before[&leader],
            "clusterd_raft_commit_duration_seconds_count"
        ) > 0.0
    );
    let lags = before[&leader]
        .keys()
        .filter(|series| series.starts_with("clusterd_raft_follower_lag_entries{peer="))
        .count();
    ensure!(lags >= 2, "the leader tells the lag of {lags} followers");
    ensure!(at(&before[&vm.node], "clusterd_lease_held") > 0.5);
    ensure!(at(&before[&to], "clusterd_lease_held") < 0.5);

    let end = migrated(&cluster, "vm-a", &to).await?;
    let after = of_all(&cluster).await?;
    let moved = |node: &str, series: &str| at(&after[node], series) - at(&before[node], series);
    ensure!(sum(&after, "clusterd_migration_started_total") > 0.5);
    ensure!(moved(&to, "clusterd_migration_completed_total") > 0.5);
    let sent = moved(&to, "clusterd_migration_bytes_total");
    ensure!(
        (sent - end.sent_bytes as f64).abs() < 1.0,
        "{sent} bytes counted, {} sent",
        end.sent_bytes
    );
    ensure!(moved(&to, "clusterd_migration_passes_count") > 0.5);
    ensure!(moved(&to, "clusterd_migration_duration_seconds_sum") > 0.0);
    let blackout = |part: &str| {
        moved(
            &to,
            &format!("clusterd_migration_blackout_seconds_sum{{part=\"{part}\"}}"),
        )
    };
    let reported = end.blackout_us as f64 / 1e6;
    ensure!(
        (blackout("all") - reported).abs() < 1e-6,
        "{} s measured, {reported} s reported",
        blackout("all")
    );
    let parts: f64 = end.parts.iter().map(|part| blackout(&part.name)).sum();
    ensure!(
        (parts - reported).abs() < 1e-5,
        "the parts add up to {parts} s of {reported} s"
    );
    for node in [&vm.node, &to] {
        ensure!(moved(node, "clusterd_lease_epoch") > 0.5);
        ensure!(moved(node, "clusterd_raft_commit_index") > 0.5);
        ensure!(moved(node, "clusterd_raft_applied_index") > 0.5);
    }
    ensure!(moved(&to, "clusterd_lease_held") > 0.5);
    ensure!(moved(&vm.node, "clusterd_lease_held") < -0.5);
    // Only a VM's owner exports its series, with exactly one phase.
    wait_until("the machine's series to follow it", async || {
        let all = of_all(&cluster).await?;
        let gauge = |node: &str| -> f64 {
            all[node]
                .iter()
                .filter(|(series, _)| series.starts_with("clusterd_vm_info{"))
                .map(|(_, value)| value)
                .sum()
        };
        let gone = gauge(&vm.node) < 0.5;
        Ok((gone && (gauge(&to) - 1.0).abs() < 0.5).then_some(()))
    })
    .await
}

/// Receives spans over OTLP.
#[derive(Clone, Default)]
struct Collector {
    spans: Arc<Mutex<Vec<(String, Span)>>>,
}

#[tonic::async_trait]
impl TraceService for Collector {
    async fn export(
        &self,
        request: Request<ExportTraceServiceRequest>,
    ) -> Result<Response<ExportTraceServiceResponse>, Status> {
        let mut spans = self.spans.locked();
        for resource in request.into_inner().resource_spans {
            let service = resource
                .resource
                .as_ref()
                .and_then(|resource| text(&resource.attributes, "service.name"))
                .unwrap_or_default();
            for scope in resource.scope_spans {
                spans.extend(scope.spans.into_iter().map(|span| (service.clone(), span)));
            }
        }
        Ok(Response::new(ExportTraceServiceResponse::default()))
    }
}

impl Collector {
    async fn listen() -> anyhow::Result<(Collector, SocketAddr)> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let address = listener.local_addr()?;
        let collector = Collector::default();
        let server = tonic::transport::Server::builder()
            .add_service(TraceServiceServer::new(collector.clone()))
            .serve_with_incoming(tonic::transport::server::TcpIncoming::from(listener));
        tokio::spawn(server);
        Ok((collector, address))
    }

    fn spans(&self, of: &str) -> Vec<Span> {
        let spans = self.spans.locked();
        spans
            .iter()
            .filter(|(service, _)| service == of)
            .map(|(_, span)| span.clone())
            .collect()
    }

    /// The root span with this name, and its first child that has no error.
    fn workflow(&self, name: &str) -> Option<(Span, Span)> {
        let spans = self.spans("clusterd");
        let root = spans.iter().find(|span| span.name == name)?;
        let mut children = spans.iter().filter(|it| it.parent_span_id == root.span_id);
        let child = children.find(|span| error(span).is_none())?;
        Some((root.clone(), child.clone()))
    }

    /// Returns a migration's root span and other spans, once the root has arrived.
    fn trace_of(&self, migration: &str) -> Option<(Span, Vec<Span>)> {
        let spans = self.spans("clusterd");
        let root = spans.iter().find(|span| {
            span.name == "migration"
                && text(&span.attributes, "migration").as_deref() == Some(migration)
        })?;
        let rest = spans
            .iter()
            .filter(|span| span.trace_id == root.trace_id && span.span_id != root.span_id)
            .cloned()
            .collect();
        Some((root.clone(), rest))
    }
}

fn text(attributes: &[KeyValue], key: &str) -> Option<String> {
    let found = attributes.iter().find(|attribute| attribute.key == key)?;
    match found.value.as_ref()?.value.as_ref()? {
        Value::StringValue(text) => Some(text.clone()),
        _ => None,
    }
}

async fn traced_cluster(setup: Setup) -> anyhow::Result<(TestCluster, Collector)> {
    let (collector, address) = Collector::listen().await?;
    let environment = [
        (ENDPOINT, format!("http://{address}")),
        ("OTEL_BSP_SCHEDULE_DELAY", "20".to_owned()),
    ];
    let cluster = TestCluster::start(Setup {
        environment: environment
            .into_iter()
            .map(|(name, value)| (name.to_owned(), value))
            .collect(),
        ..setup
    })
    .await?;
    Ok((cluster, collector))
}

fn attributes<const N: usize>(span: &Span, keys: [&str; N]) -> [String; N] {
    keys.map(|key| text(&span.attributes, key).unwrap_or_default())
}

fn error(span: &Span) -> Option<&str> {
    let status = span.status.as_ref()?;
    (status.code() == StatusCode::Error).then_some(&status.message)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cancel_drain_and_failover_are_traced() -> anyhow::Result<()> {
    let (mut cluster, collector) = traced_cluster(Setup::new(3, Leases::Short)).await?;
    let from = cluster.create(&TestVm::small("vm-a")).await?.node;
    let to = other(&cluster, &from);
    let mut api = cluster.api().await?.api;
    let change = || Some(change(None, "test"));

    // The limit keeps the migration from completing first.
    let slow = VmMigrateRequest {
        change: change(),
        name: "vm-a".into(),
        to: to.clone(),
        bandwidth_max_bytes_s: 1 << 16,
        ..Default::default()
    };
    let reply = api.vm_migrate(slow).await?.into_inner();
    let id = reply.migration.context("no migration")?.id;
    api.migration_cancel(MigrationCancelRequest {
        change: change(),
        migration: id.clone(),
    })
    .await?;
    let (root, _) = wait_until(
        "the migration's trace",
        async || Ok(collector.trace_of(&id)),
    )
    .await?;
    ensure!(attributes(&root, ["vm", "from", "to"]) == ["vm-a", &from, &to]);
    ensure!(error(&root).is_some_and(|it| it.starts_with("cancelled by")));

    api.node_drain(NodeDrainRequest {
        change: change(),
        node: from.clone(),
        ..Default::default()
    })
    .await?;
    let (root, child) = wait_until(
        "the drain's trace",
        async || Ok(collector.workflow("drain")),
    )
    .await?;
    ensure!(attributes(&root, ["node"]) == [from.as_str()] && error(&root).is_none());
    let [id, vm, cause] = attributes(&child, ["migration", "vm", "cause"]);
    ensure!(child.name == "migrate VM" && vm == "vm-a" && cause == "drain");
    let (linked, _) = wait_until("the linked trace", async || Ok(collector.trace_of(&id))).await?;
    ensure!(child.links.len() == 1 && child.links[0].span_id == linked.span_id);

    // The drained node takes no VM, so the third one restarts it.
    let lost = cluster.wait_running("vm-a").await?.node;
    let at = cluster.local.index_of(&lost)?;
    cluster.local.kill_node(at);
    let (root, child) = wait_until("the failover's trace", async || {
        Ok(collector.workflow("failover"))
    })
    .await?;
    ensure!(attributes(&root, ["node", "cause"]) == [&lost, "lost"] && error(&root).is_none());
    let now_on = cluster.wait_running("vm-a").await?.node;
    ensure!(child.name == "restart VM" && attributes(&child, ["vm", "to"]) == ["vm-a", &now_on]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn migration_is_one_trace_across_nodes() -> anyhow::Result<()> {
    let (cluster, collector) = traced_cluster(Setup::nodes(2)).await?;
    let vm = cluster.create(&TestVm::small("vm-a")).await?;
    let to = other(&cluster, &vm.node);
    let mut traces = BTreeMap::new();
    for (from, to) in [(&vm.node, &to), (&to, &vm.node)] {
        let end = migrated(&cluster, "vm-a", to).await?;
        let (root, rest) = wait_until("the whole trace", async || {
            let trace = collector.trace_of(&end.id);
            let whole = |rest: &Vec<Span>| {
                [from, to].iter().all(|node| {
                    rest.iter()
                        .any(|span| text(&span.attributes, "node").as_ref() == Some(*node))
                })
            };
            Ok(trace.filter(|(_, rest)| whole(rest)))
        })
        .await?;
        ensure!(
            root.trace_id.len() == 16 && root.parent_span_id.is_empty(),
            "{root:?}"
        );
        ensure!(attributes(&root, ["vm", "from", "to"]) == ["vm-a", from, to]);
        ensure!(
            traces
                .insert(root.trace_id.clone(), root.span_id.clone())
                .is_none(),
            "two migrations share a trace"
        );
        let mut blackout_ns = 0;
        for span in &rest {
            ensure!(
                span.parent_span_id == root.span_id,
                "{} lies not under the root",
                span.name
            );
            ensure!(
                span.end_time_unix_nano >= span.start_time_unix_nano
                    && span.end_time_unix_nano <= root.end_time_unix_nano + 1_000_000,
                "{} lies not within the migration",
                span.name
            );
            if span.name.starts_with("blackout: ") {
                blackout_ns += span.end_time_unix_nano - span.start_time_unix_nano;
                ensure!(text(&span.attributes, "node").as_ref() == Some(to));
            }
        }
        let names: BTreeSet<&str> = rest.iter().map(|span| span.name.as_str()).collect();
        for name in [
            "setup: the destination is ready",
            "blackout: drain",
            "blackout: last copy",
            "blackout: claim",
            "blackout: commit",
            "blackout: resume",
        ] {
            ensure!(names.contains(name), "no span `{name}` in {names:?}");
        }
        ensure!(
            blackout_ns.abs_diff(end.blackout_us * 1_000) < 10_000,
            "the spans' blackout is {blackout_ns} ns, the migration's {} µs",
            end.blackout_us
        );
    }
    // The source's monitor exits after the cutover and drops spans that it cannot export in time, so one may be lost.
    let find_monitor_span = async || {
        let found = collector.spans("vmm").iter().any(|span| {
            span.name == "send the machine"
                && traces.get(&span.trace_id) == Some(&span.parent_span_id)
        });
        Ok(found.then_some(()))
    };
    wait_until("a source monitor's span", find_monitor_span).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_default_collector_and_logs_are_json() -> anyhow::Result<()> {
    ensure!(
        std::env::var_os(ENDPOINT).is_none(),
        "{ENDPOINT} is set for this test: unset it"
    );
    let usual = TcpListener::bind(DEFAULT_COLLECTOR).await;
    let cluster = TestCluster::start(Setup {
        environment: BTreeMap::from([("BATON_LOG_FORMAT".to_owned(), "json".to_owned())]),
        ..Setup::nodes(2)
    })
    .await?;
    let vm = cluster.create(&TestVm::small("vm-a")).await?;
    let to = other(&cluster, &vm.node);
    let end = migrated(&cluster, "vm-a", &to).await?;
    match usual {
        // Stopping the daemons would flush any pending spans.
        Ok(listener) => {
            for node in &cluster.local.nodes {
                cluster.stop_daemon(&node.name).await?;
            }
            let came = tokio::time::timeout(Duration::from_millis(1), listener.accept()).await;
            ensure!(
                came.is_err(),
                "somebody connected to the usual collector: {came:?}"
            );
        }
        Err(error) => {
            host_util::skip!(
                "observability",
                "{DEFAULT_COLLECTOR} cannot be used here ({error})"
            );
        }
    }
    let mut migrated_lines = 0;
    for node in &cluster.local.nodes {
        for log in logs(&node.folder)? {
            let written = std::fs::read_to_string(&log)?;
            for line in written.lines().filter(|line| !line.is_empty()) {
                let entry: serde_json::Value = serde_json::from_str(line)
                    .with_context(|| format!("{}: {line}", log.display()))?;
                for field in ["timestamp", "level", "fields"] {
                    ensure!(entry.get(field).is_some(), "no {field} in {line}");
                }
                let fields = &entry["fields"];
                if fields["message"] == "migrated" && fields["migration"] == end.id.as_str() {
                    ensure!(fields["blackout_us"] == end.blackout_us, "{line}");
                    migrated_lines += 1;
                }
            }
        }
    }
    ensure!(
        migrated_lines == 1,
        "{migrated_lines} lines tell of the migration"
    );
    Ok(())
}

/// The logs of a node's daemons and monitors.
fn logs(folder: &std::path::Path) -> anyhow::Result<Vec<std::path::PathBuf>> {
    let mut found = Vec::new();
    let mut folders = vec![folder.to_owned()];
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(folder)? {
            let path = entry?.path();
            if path.is_dir() {
                folders.push(path);
            } else if path.extension().is_some_and(|extension| extension == "log")
                || path.file_name().is_some_and(|name| name == "log")
            {
                found.push(path);
            }
        }
    }
    ensure!(!found.is_empty());
    Ok(found)
}
