"""Checks a cluster's metrics with promtool and a real Prometheus, and the load history of its VMs."""

import subprocess
import tempfile
from collections.abc import Iterator
from urllib.parse import urlsplit

import pytest

from harness.cluster import PROGRAMS, VOLUME, Cluster
from harness.prometheus import (
    Prometheus,
    alert_rules,
    check_exposition,
    dashboard_queries,
    free_port,
    run_prometheus,
    scrape,
    status_of,
)
from harness.rest import Json, Rest, error_of
from harness.waiting import wait_for


@pytest.fixture(scope="module")
def prometheus(cluster: Cluster, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Prometheus]:
    targets = [urlsplit(node.metrics_url).netloc for node in cluster.nodes]
    with run_prometheus(tmp_path_factory.mktemp("prometheus"), targets) as server:
        yield server


def start_vm(cluster: Cluster, name: str, *options: str) -> None:
    """Starts a test guest that writes to its disk, on n1."""
    guest = ["--memory", "32", "--working-set", "16", "--dirty-rate", "1", "--disk", f"{VOLUME}:16MiB"]
    cluster.ctl("vm", "create", name, "--self-check", "--no-start", *guest, *options)
    cluster.ctl("vm", "start", name, "--on", "n1")


def nodes_reporting(cluster: Cluster, label: str) -> list[str]:
    return [node.name for node in cluster.nodes if any(label in series for series in scrape(node.metrics_url))]


def test_a_node_outside_a_cluster_is_live_but_not_ready() -> None:
    address = f"127.0.0.1:{free_port()}"
    url = f"http://{address}"
    with tempfile.TemporaryDirectory(prefix="baton-api-") as directory:
        options = ["--config=/dev/null", f"--data-dir={directory}", "--name=new", "--listen=127.0.0.1:0"]
        with subprocess.Popen([PROGRAMS / "clusterd", *options, f"--metrics-listen={address}"]) as daemon:
            try:
                wait_for("the metrics port", lambda: status_of(f"{url}/livez") == 200)
                assert (status_of(f"{url}/healthz"), status_of(f"{url}/readyz")) == (200, 503)
                samples = scrape(f"{url}/metrics")
                for series in [
                    "clusterd_member",
                    "clusterd_quorum",
                    'clusterd_node_up{node="new"}',
                    'clusterd_alerts{kind="node-lost"}',
                    "clusterd_nodes_lost_total",
                    'clusterd_migration_failed_total{phase="active"}',
                    "clusterd_migration_passes_count",
                ]:
                    assert samples[series] == 0
                check_exposition(f"{url}/metrics")
            finally:
                daemon.terminate()


def test_every_node_reports_a_healthy_cluster(cluster: Cluster) -> None:
    expected = {
        "clusterd_member": 1,
        "clusterd_quorum": 1,
        "clusterd_voters": 3,
        "clusterd_quorum_margin": 1,
        "clusterd_tolerates_node_loss": 1,
        'clusterd_node_state{node="n2",state="up"}': 1,
        f'clusterd_volume_up{{volume="{VOLUME}"}}': 1,
    }
    wait_for("healthy metrics", lambda: all(expected.items() <= scrape(it.metrics_url).items() for it in cluster.nodes))
    for node in cluster.nodes:
        assert status_of(node.metrics_url.replace("/metrics", "/readyz")) == 200


def test_series_end_with_their_volume(cluster: Cluster) -> None:
    directory = cluster.directory / "local"
    directory.mkdir()
    cluster.ctl("volume", "add", "local", f"dir:{directory}", "--nodes", "n2")
    wait_for("n2 to report the volume", lambda: nodes_reporting(cluster, 'volume="local"') == ["n2"])
    cluster.ctl("volume", "remove", "local", "--yes")
    wait_for("the series to end", lambda: not nodes_reporting(cluster, 'volume="local"'))


def test_every_dashboard_query_finds_data_and_every_rule_evaluates(
    cluster: Cluster, admin: Rest, prometheus: Prometheus
) -> None:
    start_vm(cluster, "busy")
    cluster.ctl("cluster", "backup", "create")
    cluster.ctl(
        "backup", "schedule", "set", "often", "--vm=busy", f"--to-volume={VOLUME}", "--every=10s", "--keep-last=1"
    )
    wait_for("a scheduled backup", lambda: prometheus.has_had_data("{__name__=~'.*oldest_success.*'} > 0"))
    cluster.ctl("backup", "schedule", "remove", "often", "--yes")
    cluster.ctl("ha", "disarm", "--yes")
    wait_for("an alert", lambda: prometheus.has_had_data("clusterd_alerts{kind='ha-disarmed'} == 1"))
    cluster.ctl("ha", "arm")

    slow = admin.post("/v1/vms/busy/migrate", {"to": "n2", "bandwidth_max_bytes_s": 1 << 16})["migration"]["id"]
    wait_for("its progress", lambda: prometheus.has_had_data("clusterd_migration_remaining_bytes > 0"))
    for node in cluster.nodes:
        check_exposition(node.metrics_url)
    admin.post(f"/v1/migrations/{slow}/cancel")
    cluster.ctl("vm", "migrate", "busy", "--to", "n2")

    # A NIC needs privileges that this test lacks. The QEMU hot-plug test checks the network counters.
    for query in dashboard_queries():
        if "clusterd_vm_network_" in query:
            prometheus.has_had_data(query)
            continue

        def has_data(query: str = query) -> bool:
            admin.get("/v1/cluster")
            return prometheus.has_had_data(query)

        wait_for(f"data for {query}", has_data)
    rules = [rule for group in prometheus.api("rules")["groups"] for rule in group["rules"]]
    assert {rule["name"]: rule["health"] for rule in rules} == {rule["alert"]: "ok" for rule in alert_rules()}
    for node in cluster.nodes:
        check_exposition(node.metrics_url)
    admin.delete_vm("busy")


def test_series_follow_their_vm_and_its_load_history_spans_nodes(cluster: Cluster, admin: Rest) -> None:
    def history(*nodes: str) -> list[Json] | None:
        samples: list[Json] = cluster.rest("n3").get("/v1/vms/web/load")["samples"]
        return samples if {sample["node"] for sample in samples} == set(nodes) else None

    start_vm(cluster, "web", "--tag", "shop")
    wait_for("samples from n1", lambda: history("n1"))
    assert nodes_reporting(cluster, 'vm="web"') == ["n1"]
    assert scrape(cluster.node("n1").metrics_url)['clusterd_vm_disk_written_bytes_total{vm="web"}'] > 0
    cluster.ctl("vm", "migrate", "web", "--to", "n2")
    wait_for("the series to move", lambda: nodes_reporting(cluster, 'vm="web"') == ["n2"])

    samples = wait_for("samples from both nodes", lambda: history("n1", "n2"))
    assert [sample["node"] for sample in samples] == sorted(sample["node"] for sample in samples)
    for sample in (samples[0], samples[-1]):
        assert 0 < sample["cpu_load"] <= 1
        assert sample["memory_bytes"] > 0
        assert sample["disk_written_bytes_s"] > 0
    day = admin.get("/v1/vms/web/load", range_s=86_400)
    assert (day["step_s"], {sample["node"] for sample in day["samples"]}) == (300, {"n1", "n2"})
    assert error_of(admin.request("GET", "/v1/vms/web/load?range_s=86401"))[0] == 400

    shop, other = (cluster.rest("n3", admin.create_token("viewer", tag, tags=[tag])["token"]) for tag in ("shop", "hr"))
    assert {sample["node"] for sample in shop.get("/v1/vms/web/load")["samples"]} == {"n1", "n2"}
    assert error_of(other.request("GET", "/v1/vms/web/load")) == (403, "E-DENIED")

    admin.delete_vm("web")
    wait_for("the series to end", lambda: not nodes_reporting(cluster, 'vm="web"'))
    admin.create_vm("web")
    assert admin.get("/v1/vms/web/load") == {"samples": [], "step_s": 10}
