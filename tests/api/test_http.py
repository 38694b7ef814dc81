"""The HTTPS server: curl, certificates, security headers and size limits."""

import json
import re
import socket
import ssl
from collections.abc import Iterator

import pytest

from harness.cluster import Cluster, dev_cluster
from harness.programs import run_program
from harness.rest import Rest, error_of, small_spec

JSON_BYTES_MAX = 1 << 20
JSON_TYPE = {"Content-Type": "application/json"}


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with dev_cluster(nodes=1) as cluster:
        yield cluster


def curl(cluster: Cluster, *arguments: str) -> str:
    options = ["--disable", "--silent", "--show-error", "--fail-with-body", "--cacert", str(cluster.ca_file)]
    return run_program("curl", *options, "--oauth2-bearer", cluster.token, *arguments).stdout


@pytest.mark.parametrize("version", ["1.1", "2"])
def test_curl_creates_a_vm(cluster: Cluster, version: str) -> None:
    name = f"http-{version[0]}"
    body = json.dumps({"name": name, "spec": small_spec()})
    options = [f"--http{version}", "--write-out", r"\n%{http_version} %{http_code}", "--json", body]
    reply, _, status = curl(cluster, *options, f"{cluster.nodes[0].url}/v1/vms").rpartition("\n")
    assert (json.loads(reply)["name"], status) == (name, f"{version} 201")


def test_curl_posts_without_a_body(cluster: Cluster) -> None:
    assert "log_index" in json.loads(curl(cluster, "-X", "POST", f"{cluster.nodes[0].url}/v1/ha/arm"))


def test_curl_verifies_the_node_name(cluster: Cluster) -> None:
    node = cluster.nodes[0]
    reply = curl(cluster, "--resolve", f"n1:{node.port}:{node.ip}", f"https://n1:{node.port}/v1/cluster")
    assert json.loads(reply)["node"] == "n1"


def handshake(cluster: Cluster, context: ssl.SSLContext) -> str | None:
    node = cluster.nodes[0]
    with (
        socket.create_connection((node.ip, node.port)) as tcp,
        context.wrap_socket(tcp, server_hostname=node.ip) as tls,
    ):
        return tls.version()


def test_the_chain_passes_strict_verification(cluster: Cluster) -> None:
    # This is the default from Python 3.13 on.
    context = ssl.create_default_context(cafile=cluster.ca_file)
    context.verify_flags |= ssl.VERIFY_X509_STRICT
    assert handshake(cluster, context) == "TLSv1.3"


def test_older_tls_versions_are_refused(cluster: Cluster) -> None:
    context = ssl.create_default_context(cafile=cluster.ca_file)
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    with pytest.raises((ssl.SSLError, ConnectionError)):
        handshake(cluster, context)


def test_the_root_certificate_is_public(cluster: Cluster) -> None:
    assert cluster.anonymous().request("GET", "/ca.crt").text == cluster.ca_file.read_text()


def test_a_request_without_a_token_names_the_scheme(cluster: Cluster) -> None:
    response = cluster.anonymous().request("GET", "/v1/vms")
    assert error_of(response) == (401, "E-TOKEN")
    assert response.headers["WWW-Authenticate"].startswith("Bearer")


@pytest.mark.parametrize("path", ["/", "/v1/vms", "/v1/vms/missing", "/v1/openapi.json", "/missing"])
def test_every_response_has_security_headers(admin: Rest, path: str) -> None:
    headers = admin.request("GET", path).headers
    assert headers["X-Content-Type-Options"] == "nosniff"
    assert headers["Referrer-Policy"] in ("no-referrer", "same-origin")
    policy = headers["Content-Security-Policy"]
    assert "default-src 'none'" in policy
    assert "frame-ancestors 'none'" in policy
    assert not re.search(r"unsafe-|\*|https?:", policy)


def test_api_replies_are_not_cached(admin: Rest) -> None:
    assert "no-store" in admin.request("GET", "/v1/tokens").headers["Cache-Control"]


def test_each_page_load_has_a_new_nonce(admin: Rest) -> None:
    pages = [admin.request("GET", "/") for _ in range(2)]
    nonces = [re.findall(r"'nonce-([^']+)'", page.headers["Content-Security-Policy"])[0] for page in pages]
    assert nonces[0] != nonces[1]
    assert "__CSP_NONCE__" not in pages[0].text


def test_a_json_body_is_limited(cluster: Cluster) -> None:
    def post(size_bytes: int) -> str:
        # curl stops sending when a refusal arrives, whereas Python's HTTP client would report a broken connection.
        body = cluster.directory / "body.json"
        body.write_bytes(b"{}".ljust(size_bytes))
        options = ["--disable", "--silent", "--cacert", str(cluster.ca_file), "--oauth2-bearer", cluster.token]
        options += ["--json", f"@{body}", "--output", str(cluster.directory / "reply"), "--write-out", "%{http_code}"]
        return run_program("curl", *options, f"{cluster.nodes[0].url}/v1/ha/arm", check=False).stdout

    assert (post(JSON_BYTES_MAX), post(JSON_BYTES_MAX + 1)) == ("200", "413")


def test_a_chunked_body_is_limited(admin: Rest) -> None:
    response = admin.request("POST", "/v1/ha/arm", data=iter([b"{}".ljust(JSON_BYTES_MAX), b" "]), headers=JSON_TYPE)
    assert error_of(response)[0] == 413


@pytest.mark.parametrize("body", [b"{", b"[]", b"\xff", b"[" * 10_000], ids=["cut", "array", "binary", "nested"])
def test_malformed_json_is_refused(admin: Rest, body: bytes) -> None:
    assert error_of(admin.request("POST", "/v1/ha/arm", data=body, headers=JSON_TYPE))[0] == 400


def test_the_token_and_role_are_checked_before_the_body(cluster: Cluster, admin: Rest) -> None:
    viewer = admin.create_token("viewer", user="reader")["token"]
    for token, expected in [("invalid", (401, "E-TOKEN")), (viewer, (403, "E-DENIED"))]:
        response = cluster.rest(token=token).request("POST", "/v1/vms", data=b"{", headers=JSON_TYPE)
        assert error_of(response) == expected


def test_a_refused_body_does_not_break_the_connection(cluster: Cluster) -> None:
    client = cluster.anonymous()
    statuses = {
        client.request("POST", "/v1/vms", data=b"{}".ljust(size), headers=JSON_TYPE).status_code
        for size in [2, 500_000] * 20
    }
    assert statuses == {401}


def test_a_form_is_refused(admin: Rest) -> None:
    assert error_of(admin.request("POST", "/v1/ha/arm", data={"a": "b"}))[0] == 415
