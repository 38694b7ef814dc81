"""Checks the alert webhook with an HTTPS receiver, through a leader change and a loss of quorum."""

import hmac
import json
import ssl
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

from harness.certificates import self_signed
from harness.cluster import Cluster, dev_cluster
from harness.prometheus import scrape, status_of
from harness.rest import Json
from harness.waiting import wait_for

SECRET = b"a secret for this test"


class Receiver(ThreadingHTTPServer):
    """Records correctly signed notifications."""

    def __init__(self, directory: Path) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.accepted: list[Json] = []
        self.refused: list[Json] = []
        self.is_overloaded = False
        certificate, key = self_signed("127.0.0.1")
        for name, content in {"ca.pem": certificate, "key.pem": key, "secret": SECRET + b"\n"}.items():
            (directory / name).write_bytes(content)
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(directory / "ca.pem", directory / "key.pem")
        self.socket = context.wrap_socket(self.socket, server_side=True)
        self.config = f"""
            [alert-webhook]
            url = "https://127.0.0.1:{self.server_port}/alerts"
            secret-file = "{directory}/secret"
            ca-file = "{directory}/ca.pem"
        """

    def expect(self, key: str, status: str) -> Json:
        """Waits for a notification, and consumes it."""
        matches = (key, status)
        found = wait_for(
            f"{key} to be {status}", lambda: [it for it in self.accepted if (it["key"], it["status"]) == matches]
        )
        self.accepted.remove(found[0])
        return found[0]


class Handler(BaseHTTPRequestHandler):
    server: Receiver

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"]))
        signature = "sha256=" + hmac.new(SECRET, body, "sha256").hexdigest()
        if (self.headers["Baton-Signature"], self.headers["Content-Type"]) != (signature, "application/json"):
            self.send_response(400)
        elif self.server.is_overloaded:
            self.server.refused.append(json.loads(body))
            self.send_response(503)
        else:
            self.server.accepted.append(json.loads(body))
            self.send_response(204)
        self.end_headers()


@pytest.fixture(scope="module")
def receiver(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Receiver]:
    with Receiver(tmp_path_factory.mktemp("webhook")) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield server
        server.shutdown()


@pytest.fixture(scope="module")
def cluster(receiver: Receiver) -> Iterator[Cluster]:
    with dev_cluster(config=receiver.config) as cluster:
        yield cluster


def test_an_alert_is_retried_until_it_is_delivered_and_then_resolves(cluster: Cluster, receiver: Receiver) -> None:
    receiver.is_overloaded = True
    cluster.ctl("ha", "disarm", "--yes")
    refused = wait_for("an attempt", lambda: [it for it in receiver.refused if it["kind"] == "ha-disarmed"])[0]
    receiver.is_overloaded = False
    firing = receiver.expect("ha-disarmed", "firing")
    assert firing == refused
    status = cluster.ctl("status")
    assert (firing["cluster"], firing["cluster_id"], firing["count"]) == (status["name"], status["cluster_id"], 1)
    assert firing["messages"] == [alert["text"] for alert in status["alerts"] if alert["kind"] == "ha-disarmed"]
    assert scrape(cluster.node(firing["node"]).metrics_url)["clusterd_webhook_failures_total"] >= 1

    cluster.ctl("ha", "arm")
    assert receiver.expect("ha-disarmed", "resolved")["started_at"] == firing["started_at"]


def test_a_new_leader_reports_the_old_one_and_an_isolated_node_reports_itself(
    cluster: Cluster, receiver: Receiver
) -> None:
    old_leader = cluster.ctl("status")["leader"]
    cluster.kill(old_leader)
    lost = receiver.expect("node-lost", "firing")
    assert lost["messages"] == [f"node {old_leader} is lost"]

    # The survivor is the leader, which Raft does not tell that it has lost its followers.
    survivor = cluster.node(lost["node"])
    (follower,) = {node.name for node in cluster.nodes} - {old_leader, survivor.name}
    cluster.kill(follower)
    assert receiver.expect(f"no-quorum/{survivor.name}", "firing")["node"] == survivor.name
    assert [status_of(survivor.metrics_url.replace("/metrics", path)) for path in ("/livez", "/readyz")] == [200, 503]
    samples = scrape(survivor.metrics_url)
    assert samples['clusterd_alerts{kind="no-quorum"}'] == 1
    for name in ["quorum", "tolerates_node_loss", "raft_is_leader", f'node_up{{node="{survivor.name}"}}']:
        assert samples[f"clusterd_{name}"] == 0
    assert not [series for series in samples if series.startswith("clusterd_node_state")]

    # The old leader's log is behind, so the survivor leads again. It is the only node that remembers the alert.
    cluster.start(old_leader)
    receiver.expect(f"no-quorum/{survivor.name}", "resolved")
    cluster.start(follower)
    receiver.expect("node-lost", "resolved")
