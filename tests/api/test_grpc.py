"""Python's grpcio and grpcurl work with their default settings."""

import json
import uuid
from collections.abc import Iterator

import grpc
import pytest
from grpc_health.v1.health_pb2 import HealthCheckRequest, HealthCheckResponse
from grpc_health.v1.health_pb2_grpc import HealthStub
from grpc_reflection.v1alpha.proto_reflection_descriptor_database import ProtoReflectionDescriptorDatabase

from harness.cluster import VOLUME, Cluster, dev_cluster
from harness.forwarder import forwarded_port
from harness.grpc_client import PROTO_DIRECTORY, Stubs, code_of, open_channel
from harness.programs import run_program
from harness.rest import Rest

PUBLIC_SERVICES = {
    f"baton.admin.v1.{name}"
    for name in (
        "Accounts",
        "Admin",
        "Authentication",
        "Fills",
        "BackupKeys",
        "BackupFiles",
        "Disks",
        "History",
        "Mail",
        "Monitoring",
        "Operations",
        "Quotas",
        "Remotes",
        "Replicas",
        "Sessions",
        "Templates",
    )
}


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with dev_cluster(nodes=1, config='tls-names = ["localhost"]') as cluster:
        yield cluster


@pytest.fixture
def channel(cluster: Cluster) -> Iterator[grpc.Channel]:
    with open_channel(cluster, cluster.nodes[0].address, cluster.token) as channel:
        yield channel


def test_a_node_is_verified_by_its_ip_address(channel: grpc.Channel, stubs: Stubs) -> None:
    status = stubs.AdminStub(channel).ClusterStatus(stubs.admin.ClusterStatusRequest())
    assert (status.node, status.quorum) == ("n1", True)


def test_a_node_is_verified_by_a_dns_name_but_not_by_another_address(cluster: Cluster, stubs: Stubs) -> None:
    request = stubs.admin.ClusterStatusRequest()
    with forwarded_port(cluster.nodes[0]) as port:
        with open_channel(cluster, f"localhost:{port}", cluster.token) as channel:
            assert stubs.AdminStub(channel).ClusterStatus(request).node == "n1"
        with (
            open_channel(cluster, f"127.0.0.1:{port}", cluster.token) as channel,
            pytest.raises(grpc.RpcError, match=r"(?i)verification|peer name"),
        ):
            stubs.AdminStub(channel).ClusterStatus(request)


def test_the_unix_socket_needs_no_options(cluster: Cluster, stubs: Stubs) -> None:
    with grpc.insecure_channel(f"unix://{cluster.nodes[0].socket}") as channel:
        assert [node.name for node in stubs.AdminStub(channel).NodeList(stubs.admin.NodeListRequest()).nodes] == ["n1"]


@pytest.mark.parametrize("token", [None, "BT1.invalid"])
def test_a_call_needs_a_valid_token(cluster: Cluster, stubs: Stubs, token: str | None) -> None:
    with open_channel(cluster, cluster.nodes[0].address, token) as channel, pytest.raises(grpc.RpcError) as refusal:
        stubs.AdminStub(channel).VmList(stubs.admin.VmListRequest())
    assert code_of(refusal.value) == (grpc.StatusCode.UNAUTHENTICATED, "E-TOKEN")


def test_a_vm_is_created_cloned_and_watched(channel: grpc.Channel, stubs: Stubs, admin: Rest) -> None:
    messages, operations = stubs.admin, stubs.OperationsStub(channel)
    spec = messages.VmSpec(vcpus=1, memory_mib=16, self_check=messages.SelfCheckBoot(working_set_mib=1))
    spec.disks.add(volume=VOLUME, size_bytes=1 << 20)
    change = messages.Change(request_id=str(uuid.uuid4()))
    stubs.AdminStub(channel).VmCreate(messages.VmCreateRequest(change=change, name="original", spec=spec, start=True))
    admin.wait_for_vm("original", "running")

    change = messages.Change(request_id=str(uuid.uuid4()))
    started = operations.VmClone(stubs.operations.VmCloneRequest(change=change, vm="original", name="copy"))
    *_, ended = operations.OperationWatch(stubs.operations.OperationWatchRequest(id=started.id))
    assert ended.state == "succeeded"
    assert admin.get("/v1/vms/copy")["memory_mib"] == 16
    admin.delete_vm("original")


def test_an_error_has_a_status_and_a_code(channel: grpc.Channel, stubs: Stubs) -> None:
    with pytest.raises(grpc.RpcError) as refusal:
        stubs.AdminStub(channel).VmList(stubs.admin.VmListRequest(name="missing"))
    assert code_of(refusal.value) == (grpc.StatusCode.NOT_FOUND, "E-NOTFOUND")


def test_the_health_check_needs_no_token(cluster: Cluster) -> None:
    with open_channel(cluster, cluster.nodes[0].address, None) as channel:
        assert HealthStub(channel).Check(HealthCheckRequest()).status == HealthCheckResponse.SERVING


def test_reflection_describes_the_public_services(channel: grpc.Channel) -> None:
    database = ProtoReflectionDescriptorDatabase(channel)
    assert {name for name in database.get_services() if name.startswith("baton.")} == PUBLIC_SERVICES
    file = database.FindFileContainingSymbol("baton.admin.v1.Admin")
    assert "VmList" in [method.name for method in file.service[0].method]


def grpcurl(cluster: Cluster, *arguments: str) -> str:
    options = ["-cacert", str(cluster.ca_file), "-H", f"authorization: Bearer {cluster.token}"]
    return run_program("grpcurl", *options, *arguments).stdout


def test_grpcurl_works_with_reflection(cluster: Cluster) -> None:
    address = cluster.nodes[0].address
    assert set(grpcurl(cluster, address, "list").split()) >= PUBLIC_SERVICES | {"grpc.health.v1.Health"}
    assert "rpc VmClone" in grpcurl(cluster, address, "describe", "baton.admin.v1.Operations")
    reply = grpcurl(cluster, "-d", '{"object": "node/n1"}', address, "baton.admin.v1.Admin/Why")
    assert json.loads(reply)["object"] == "node/n1"
    assert json.loads(grpcurl(cluster, address, "grpc.health.v1.Health/Check")) == {"status": "SERVING"}


def test_grpcurl_works_with_the_proto_files(cluster: Cluster) -> None:
    files = ["-import-path", str(PROTO_DIRECTORY), "-proto", "admin.proto"]
    reply = grpcurl(cluster, *files, cluster.nodes[0].address, "baton.admin.v1.Admin/NodeList")
    assert json.loads(reply)["nodes"][0]["state"] == "NODE_STATE_UP"


def test_grpcurl_works_on_the_unix_socket(cluster: Cluster) -> None:
    reply = run_program("grpcurl", "-plaintext", f"unix://{cluster.nodes[0].socket}", "baton.admin.v1.Admin/NodeList")
    assert json.loads(reply.stdout)["nodes"][0]["name"] == "n1"
