"""The options `web`, `web-certificate` and `web-key` of clusterd.toml."""

import socket
import ssl
from pathlib import Path

import pytest
import requests

from harness.certificates import self_signed
from harness.cluster import PROGRAMS, Cluster, dev_cluster
from harness.forwarder import forwarded_port
from harness.grpc_client import Stubs, open_channel
from harness.programs import run_program
from harness.rest import Rest
from harness.waiting import wait_for


def served_certificate(port: int) -> str:
    context = ssl.create_default_context()
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    context.set_alpn_protocols(["h2", "http/1.1"])
    with (
        socket.create_connection(("127.0.0.1", port)) as tcp,
        context.wrap_socket(tcp, server_hostname="localhost") as tls,
    ):
        return ssl.DER_cert_to_PEM_cert(tls.getpeercert(binary_form=True) or b"")


def assert_cluster_works(cluster: Cluster, stubs: Stubs, vm: str) -> None:
    """clusterctl, other gRPC clients and the nodes must still get the cluster's certificate."""
    create = ["vm", "create", vm, "--self-check", "--no-start"]
    cluster.ctl("--server", cluster.node("n2").address, "--token", cluster.token, *create)
    with open_channel(cluster, cluster.node("n1").address, cluster.token) as channel:
        assert stubs.AdminStub(channel).VmList(stubs.admin.VmListRequest(name=vm)).vms


def test_an_own_certificate_is_served_and_reloaded(stubs: Stubs, tmp_path: Path) -> None:
    certificate, key = tmp_path / "web.crt", tmp_path / "web.key"

    def install(pair: tuple[bytes, bytes]) -> None:
        certificate.write_bytes(pair[0])
        key.write_bytes(pair[1])

    first, second = self_signed("localhost"), self_signed("localhost", use_rsa=True)
    install(first)
    config = f'web-certificate = "{certificate}"\nweb-key = "{key}"\n'
    with dev_cluster(nodes=2, config=config) as cluster, forwarded_port(cluster.node("n1")) as port:
        url = f"https://localhost:{port}"
        assert Rest(url, certificate, cluster.token).get("/v1/cluster")["quorum"]
        assert_cluster_works(cluster, stubs, "first")

        # A renewal writes one file after the other. Until both match, the old pair stays in use.
        certificate.write_bytes(second[0])
        assert served_certificate(port) == first[0].decode()
        install(second)
        wait_for("the new certificate", lambda: served_certificate(port) == second[0].decode())
        assert Rest(url, certificate, cluster.token).get("/v1/cluster")["quorum"]
        assert_cluster_works(cluster, stubs, "second")


def test_without_web_only_grpc_is_served() -> None:
    def is_served(client: Rest, path: str) -> bool:
        try:
            response = client.request("GET", path)
        except requests.ConnectionError:
            return False
        return response.ok and "grpc-status" not in response.headers

    with dev_cluster(nodes=1, config="web = false") as cluster:
        assert [path for path in ("/", "/v1/vms", "/v1/openapi.json") if is_served(cluster.rest(), path)] == []
        assert cluster.ctl("vm", "list") == []
        assert cluster.run("ui").returncode != 0


@pytest.mark.parametrize("config", ['web-certificate = "{0}/web.crt"', 'web-key = "{0}/web.key"'])
def test_a_certificate_and_its_key_are_required_together(tmp_path: Path, config: str) -> None:
    file = tmp_path / "clusterd.toml"
    file.write_text(config.format(tmp_path))
    result = run_program(
        str(PROGRAMS / "clusterd"), "check-config", environment={"BATON_CONFIG": str(file)}, check=False
    )
    assert result.returncode != 0
    assert "web-" in result.stderr
