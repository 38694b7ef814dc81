"""The nginx and HAProxy configurations in docs/how-to/reverse-proxy.md work as written."""

import json
import random
import socket
import ssl
import uuid
from collections.abc import Iterator
from contextlib import ExitStack

import grpc
import pytest
import requests
from websocket import ABNF

from harness.cluster import VOLUME, Cluster, dev_cluster
from harness.grpc_client import Stubs
from harness.programs import run_program
from harness.proxies import PROXY_ADDRESS, Proxy, running_proxy
from harness.rest import Rest, error_of, new_client_address, small_spec
from harness.streams import event_stream, from_now, next_frame, read_until, web_socket
from harness.waiting import TIMEOUT_S, wait_for

PROGRAMS = ["haproxy", "nginx"]
ANN = {"user": "ann", "password": "a password for the proxy"}
CLIENT_FAILURES_MAX = 10
CLAIMED_ADDRESS = "127.9.9.9"


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    # The manual's nginx configuration verifies all nodes against the second name.
    with dev_cluster(config='tls-names = ["n1.example.com", "baton.example.com"]') as cluster:
        admin = cluster.rest()
        admin.call("PATCH", "/v1/settings", {"trusted_proxies": PROXY_ADDRESS})
        admin.post("/v1/users", {"name": "ann", "role": "admin", "password": ANN["password"]})
        admin.create_vm("web", start=True)
        yield cluster


@pytest.fixture(scope="module")
def proxies(cluster: Cluster) -> Iterator[dict[str, Proxy]]:
    with ExitStack() as stack:
        yield {program: stack.enter_context(running_proxy(program, cluster)) for program in PROGRAMS}


@pytest.fixture(params=PROGRAMS)
def proxy(request: pytest.FixtureRequest, proxies: dict[str, Proxy]) -> Proxy:
    return proxies[request.param]


def signed_in(proxy: Proxy) -> Rest:
    browser = proxy.client()
    browser.post("/v1/session", ANN)
    return browser


def new_name() -> str:
    return f"vm-{uuid.uuid4().hex[:8]}"


def creator_address(admin: Rest, vm: str) -> str:
    (record,) = [it for it in admin.get("/v1/audit", object=f"vm/{vm}")["records"] if it["method"] == "VmCreate"]
    return str(record["from"].rpartition(":")[0])


def test_a_browser_signs_in_and_is_audited_with_its_own_address(proxy: Proxy, admin: Rest) -> None:
    browser, name = signed_in(proxy), new_name()
    browser.session.headers.update({"X-Forwarded-For": CLAIMED_ADDRESS, "X-Forwarded-Host": "other.invalid"})
    browser.create_vm(name)
    assert creator_address(admin, name) == browser.source
    assert browser.request("POST", "/v1/ha/arm", headers={"Origin": "https://other.invalid"}).status_code == 403
    assert browser.request("DELETE", "/v1/session").status_code == 204


def test_one_clients_failures_do_not_block_another(proxy: Proxy) -> None:
    guesser = proxy.client()
    for _ in range(CLIENT_FAILURES_MAX):
        guess = {"user": new_name(), "password": "a wrong password"}
        assert error_of(guesser.request("POST", "/v1/session", json=guess)) == (401, "E-SIGNIN")
    assert error_of(guesser.request("POST", "/v1/session", json=ANN)) == (429, "E-THROTTLED")
    assert signed_in(proxy).get("/v1/session")["user"] == "ann"


def test_an_event_arrives_while_its_stream_is_open(proxy: Proxy, admin: Rest) -> None:
    browser, name = signed_in(proxy), new_name()
    with event_stream(browser, "/v1/events/watch", params=from_now(browser)) as events:
        admin.create_vm(name)
        read_until(events, lambda event: name in json.dumps(event.data))


def test_a_large_upload_passes(proxy: Proxy) -> None:
    contents = random.Random(1).randbytes(3 << 20)
    image = signed_in(proxy).call("PUT", f"/v1/images/{new_name()}", params={"volume": VOLUME}, data=contents)
    assert image["size_bytes"] == len(contents)


def test_grpc_is_audited_with_the_clients_address(proxy: Proxy, cluster: Cluster, admin: Rest, stubs: Stubs) -> None:
    messages, name = stubs.admin, new_name()
    spec = messages.VmSpec(vcpus=1, memory_mib=16, self_check=messages.SelfCheckBoot(working_set_mib=1))
    request = messages.VmCreateRequest(change=messages.Change(request_id=name), name=name, spec=spec)
    # grpcio cannot choose its source address.
    message, source = request.SerializeToString(), new_client_address()
    (cluster.directory / "request").write_bytes(b"\0" + len(message).to_bytes(4) + message)
    options = ["--disable", "--silent", "--http2", "--interface", source, "--cacert", str(proxy.certificate)]
    options += ["--oauth2-bearer", cluster.token, "-H", "content-type: application/grpc", "-H", "te: trailers"]
    options += ["--data-binary", f"@{cluster.directory}/request", "--output", str(cluster.directory / "reply")]
    run_program("curl", *options, f"https://{proxy.address}/baton.admin.v1.Admin/VmCreate")
    assert creator_address(admin, name) == source

    with grpc.secure_channel(proxy.address, grpc.ssl_channel_credentials(proxy.certificate.read_bytes())) as channel:
        metadata = [("authorization", f"Bearer {cluster.token}")]
        assert stubs.AdminStub(channel).VmList(messages.VmListRequest(name=name), metadata=metadata).vms


def test_idle_consoles_and_event_streams_are_kept_alive(proxies: dict[str, Proxy]) -> None:
    # The streams of both proxies are open together, so that the test waits only once.
    with ExitStack() as stack:
        consoles, streams = [], []
        for browser in map(signed_in, proxies.values()):
            consoles.append(stack.enter_context(web_socket(browser, "/v1/vms/web/console")))
            streams.append(stack.enter_context(browser.request("GET", "/v1/events/watch", stream=True)))
        for console, stream in zip(consoles, streams, strict=True):
            next_frame(console, ABNF.OPCODE_PING)
            assert b":" in stream.iter_lines(chunk_size=None)


def test_forwarded_headers_count_only_from_a_trusted_proxy(cluster: Cluster, admin: Rest) -> None:
    node = cluster.node("n1")
    forwarded = {"X-Forwarded-For": f"127.8.8.8, {CLAIMED_ADDRESS}", "X-Forwarded-Host": "baton.invalid:8443"}
    for source, is_trusted in [(PROXY_ADDRESS, True), (new_client_address(), False)]:
        client, name = Rest(node.url, cluster.ca_file, None, source), new_name()
        client.session.headers.update(forwarded)
        response = client.request("POST", "/v1/session", json=ANN, headers={"Origin": "https://baton.invalid:8443"})
        assert response.status_code == (200 if is_trusted else 403)
        bearer = {"Authorization": f"Bearer {cluster.token}"}
        client.post("/v1/vms", {"name": name, "spec": small_spec()}, headers=bearer)
        assert creator_address(admin, name) == (CLAIMED_ADDRESS if is_trusted else source)


def test_rest_is_served_to_a_proxy_that_offers_only_http2(cluster: Cluster) -> None:
    def frame(kind: int, flags: int, stream: int, payload: bytes) -> bytes:
        return len(payload).to_bytes(3) + bytes([kind, flags]) + stream.to_bytes(4) + payload

    # Stock clients also offer HTTP/1.1. These bytes are HPACK for POST and https, then a literal path and authority.
    node, path = cluster.node("n1"), b"/v1/vms/web/stop"
    headers = b"\x83\x87\x04" + bytes([len(path)]) + path + b"\x01\x02n1"
    context = ssl.create_default_context(cafile=cluster.ca_file)
    context.set_alpn_protocols(["h2"])
    with (
        socket.create_connection((node.ip, node.port), TIMEOUT_S) as tcp,
        context.wrap_socket(tcp, server_hostname=node.ip) as tls,
    ):
        tls.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + frame(4, 0, 0, b"") + frame(1, 5, 1, headers))
        received = b""
        while b'"code":"E-TOKEN"' not in received:
            data = tls.recv(1 << 16)
            assert data, f"the connection closed without a REST error, after {received!r}"
            received += data


@pytest.mark.parametrize("program", PROGRAMS)
def test_a_session_survives_the_loss_of_its_node(cluster: Cluster, proxies: dict[str, Proxy], program: str) -> None:
    # This must remain the module's last test.
    browser, name = signed_in(proxies[program]), new_name()
    lost = browser.get("/v1/cluster")["node"]
    body, retry = {"name": name, "spec": small_spec()}, {"Idempotency-Key": name}

    def creates() -> bool:
        try:
            return browser.request("POST", "/v1/vms", json=body, headers=retry).ok
        except requests.ConnectionError:
            # If a reused connection to the node fails, HAProxy closes the client's, and a browser then resends.
            return False

    cluster.kill(lost)
    try:
        wait_for("a change through another node", creates)
        assert browser.get("/v1/cluster")["node"] != lost
        assert browser.get("/v1/session")["user"] == "ann"
    finally:
        cluster.start(lost)
    cluster.wait_until_healthy()
