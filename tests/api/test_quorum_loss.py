"""A node without a quorum never passes its own state off as the cluster's."""

from collections.abc import Iterator

import grpc
import pytest
from grpc_health.v1.health_pb2 import HealthCheckRequest, HealthCheckResponse
from grpc_health.v1.health_pb2_grpc import HealthStub

from harness.cluster import Cluster, dev_cluster
from harness.grpc_client import Stubs, code_of, open_channel
from harness.rest import Rest, error_of, small_spec
from harness.streams import event_stream
from harness.waiting import wait_for


@pytest.fixture(scope="module")
def started() -> Iterator[tuple[Cluster, Rest]]:
    """A cluster with the VM `web`, of which only n1 is running, and a browser that signed in before the loss."""
    with dev_cluster() as cluster:
        cluster.rest().create_vm("web")
        browser = cluster.browser(cluster.rest().create_token("viewer", user="early")["token"])
        assert cluster.anonymous().request("GET", "/readyz").status_code == 200
        cluster.kill("n2")
        cluster.kill("n3")
        wait_for("n1 to notice the loss", lambda: cluster.anonymous().request("GET", "/readyz").status_code == 503)
        yield cluster, browser


@pytest.fixture(scope="module")
def cluster(started: tuple[Cluster, Rest]) -> Cluster:
    return started[0]


def test_the_node_is_alive_and_reports_that_it_has_no_quorum(cluster: Cluster, admin: Rest) -> None:
    assert cluster.anonymous().request("GET", "/livez").status_code == 200
    assert admin.get("/v1/cluster")["quorum"] is False


def test_a_rest_read_fails_unless_it_accepts_stale_data(admin: Rest) -> None:
    assert error_of(admin.request("GET", "/v1/vms")) == (503, "E-NOQUORUM")
    assert [vm["name"] for vm in admin.get("/v1/vms", stale_ok="true")["vms"]] == ["web"]


def test_a_rest_change_fails(admin: Rest) -> None:
    response = admin.request("POST", "/v1/vms", json={"name": "new", "spec": small_spec()})
    assert error_of(response) == (503, "E-NOQUORUM")


def test_a_grpc_read_fails_unless_it_accepts_stale_data(cluster: Cluster, stubs: Stubs) -> None:
    with open_channel(cluster, cluster.nodes[0].address, cluster.token) as channel:
        list_vms, request = stubs.AdminStub(channel).VmList, stubs.admin.VmListRequest(name="web")
        with pytest.raises(grpc.RpcError) as refusal:
            list_vms(request)
        assert code_of(refusal.value) == (grpc.StatusCode.UNAVAILABLE, "E-NOQUORUM")
        assert list_vms(request, metadata=[("baton-stale-ok", "1")]).vms[0].name == "web"


def test_the_grpc_health_check_fails(cluster: Cluster) -> None:
    with open_channel(cluster, cluster.nodes[0].address, None) as channel:
        check = HealthStub(channel).Check
        wait_for("NOT_SERVING", lambda: check(HealthCheckRequest()).status == HealthCheckResponse.NOT_SERVING)


def test_a_browser_can_sign_in_and_read_stale_data(cluster: Cluster) -> None:
    assert cluster.browser().get("/v1/vms/web", stale_ok="true")["name"] == "web"


def test_a_link_from_the_unix_socket_opens_a_read_only_session(cluster: Cluster) -> None:
    link = cluster.ctl("--server", str(cluster.node("n1").socket), "ui")["url"]
    browser = cluster.visitor()
    assert browser.post("/v1/session", {"code": link.partition("code=")[2]})["role"] == "viewer"
    assert browser.get("/v1/vms/web", stale_ok="true")["name"] == "web"
    assert error_of(browser.request("POST", "/v1/vms/web/stop")) == (403, "E-DENIED")
    assert browser.request("DELETE", "/v1/session").status_code == 204


def test_a_sign_out_applies_at_once_and_spreads_when_the_quorum_returns(started: tuple[Cluster, Rest]) -> None:
    # This must remain the module's last test.
    cluster, browser = started
    cookie = {"Cookie": "; ".join(f"{it.name}={it.value}" for it in browser.session.cookies)}

    def status_on(node: str) -> int:
        return cluster.anonymous(node).request("GET", "/v1/session", headers=cookie).status_code

    assert status_on("n1") == 200
    with event_stream(browser, "/v1/events/watch", params={"stale_ok": "true"}) as events:
        assert browser.request("DELETE", "/v1/session").status_code == 204
        *_, last = events
        assert (last.type, last.data["error"]["code"]) == ("failure", "E-TOKEN")
    assert status_on("n1") == 401

    cluster.start("n2")
    wait_for("n1 to be ready", lambda: cluster.anonymous().request("GET", "/readyz").status_code == 200)
    wait_for("a confirmed read", lambda: cluster.rest().request("GET", "/v1/vms/web").ok)
    wait_for("the session to end on n2", lambda: status_on("n2") == 401)
