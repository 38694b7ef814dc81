"""The inventory plugin, and the collection's documentation."""

import json
import ssl
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pytest

from harness.ansible import Ansible
from harness.certificates import self_signed
from harness.cluster import Cluster, dev_cluster
from harness.forwarder import serving
from harness.rest import Rest


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with dev_cluster(nodes=1) as cluster:
        admin = cluster.rest()
        admin.create_vm("web-1", tags=["shop", "front-end"], start=True)
        admin.create_vm("web-2", tags=["shop"])
        admin.create_vm("db", memory_mib=32)
        admin.create_vm("n1")
        admin.call("PATCH", "/v1/nodes/n1/labels", {"set": {"fault-domain": "a"}})
        yield cluster


def test_hosts_are_grouped_across_pages(cluster: Cluster, ansible: Ansible, admin: Rest) -> None:
    inventory = ansible.inventory(
        token=admin.create_token("viewer")["token"],
        page_size=1,
        compose={"memory_bytes": "baton_memory_mib * 1024 * 1024"},
        groups={"large": "baton_type == 'vm' and baton_memory_mib > 16"},
        keyed_groups=[{"key": "baton_labels['fault-domain']", "prefix": "rack"}],
    )
    assert {name: sorted(group["hosts"]) for name, group in inventory.items() if "hosts" in group} == {
        "baton_nodes": ["n1"],
        "baton_nodes_up": ["n1"],
        "baton_vms": ["db", "web-1", "web-2"],
        "baton_vms_running": ["web-1"],
        "baton_vms_stopped": ["db", "web-2"],
        "baton_on_n1": ["web-1"],
        "baton_tag_shop": ["web-1", "web-2"],
        "baton_tag_front_end": ["web-1"],
        "large": ["db"],
        "rack_a": ["n1"],
    }
    hosts = inventory["_meta"]["hostvars"]
    assert (hosts["n1"]["baton_type"], hosts["n1"]["ansible_host"]) == ("node", cluster.nodes[0].ip)
    assert (hosts["web-1"]["baton_node"], hosts["db"]["memory_bytes"]) == ("n1", 32 << 20)


def test_a_prefix_keeps_a_vm_with_the_name_of_a_node(ansible: Ansible) -> None:
    assert ansible.inventory(vm_prefix="vm-")["_meta"]["hostvars"]["vm-n1"]["baton_name"] == "n1"


def test_a_wrong_token_is_reported(ansible: Ansible) -> None:
    result = ansible.run("ansible-inventory", "-i", ansible.inventory_file(token="BT1.typo"), "--list", check=False)
    assert result.returncode != 0
    assert "E-TOKEN" in result.stderr


def test_only_valid_guest_addresses_are_used(ansible: Ansible, tmp_path: Path) -> None:
    # Only a QEMU guest with an agent reports addresses, so a small server stands in for the cluster.
    reported = {
        "dual": ["127.0.0.1", "fe80::1%eth0", "fd00::5", "172.17.0.1", "10.0.0.5"],
        "v6": ["::1", "::ffff:127.0.0.1", "fd00::6%{{ 1 + 1 }}"],
        "none": ["169.254.0.7", "-oOption=value", "{{ 1 + 1 }}"],
    }
    common = {"state": "running", "node": "n1", "vcpus": 1, "memory_mib": 16, "spec": {"tags": []}}
    vms = [{**common, "name": name, "addresses": addresses} for name, addresses in reported.items()]

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.send_response(200)
            self.end_headers()
            self.wfile.write(json.dumps({"nodes": [], "vms": vms, "next_page": ""}).encode())

    pem = tmp_path / "server.pem"
    pem.write_bytes(b"".join(self_signed("127.0.0.1")))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(pem)
    server = HTTPServer(("127.0.0.1", 0), Handler)
    server.socket = context.wrap_socket(server.socket, server_side=True)
    with serving(server) as port:
        networks = ["10.0.0.0/8", "0.0.0.0/0", "::/0"]
        inventory = ansible.inventory(urls=[f"https://127.0.0.1:{port}"], ca_path=str(pem), guest_networks=networks)
    hosts = inventory["_meta"]["hostvars"]
    assert [hosts[name].get("ansible_host") for name in reported] == ["10.0.0.5", "fd00::6", None]
    assert hosts["none"]["baton_addresses"] == ["169.254.0.7"]


def test_ansible_doc_describes_the_plugins(ansible: Ansible) -> None:
    modules = json.loads(ansible.run("ansible-doc", "--json", "baton.cluster.vm", "baton.cluster.drain").stdout)
    assert {"urls", "token", "wait", "spec"} <= modules["baton.cluster.vm"]["doc"]["options"].keys()
    assert {"urls", "token", "wait", "failback"} <= modules["baton.cluster.drain"]["doc"]["options"].keys()
    assert "guest_networks" in ansible.run("ansible-doc", "-t", "inventory", "baton.cluster.baton").stdout
