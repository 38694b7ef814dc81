"""Paging, field selection, errors, and the agreement of REST with `clusterctl -o json`."""

from collections.abc import Iterator
from typing import Any

import pytest

from harness.cluster import VOLUME, Cluster, dev_cluster
from harness.rest import Rest, error_of
from harness.waiting import wait_for

VM_NAMES = [f"vm-{number}" for number in range(5)]

# Measurements, which differ between two reads.
VOLATILE_KEYS = {"cpu_load", "expires_in_ms", "free_bytes", "lease_slack_ms"}


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with dev_cluster(nodes=1) as cluster:
        admin = cluster.rest()
        for name in VM_NAMES:
            admin.create_vm(name, tags=["shop"], disks=[{"volume": VOLUME, "size_bytes": 1 << 20}])
        admin.call("PUT", "/v1/rules/apart", {"kind": "anti-affinity", "vms": VM_NAMES[:2], "soft": True})
        yield cluster


def test_pages_list_every_vm_once(admin: Rest) -> None:
    pages = [admin.get("/v1/vms", page_size=2)]
    while pages[-1]["next_page"]:
        pages.append(admin.get("/v1/vms", page_size=2, page_token=pages[-1]["next_page"]))
    assert [[vm["name"] for vm in page["vms"]] for page in pages] == [VM_NAMES[:2], VM_NAMES[2:4], VM_NAMES[4:]]


def test_a_page_token_stays_valid_when_its_vm_is_deleted(admin: Rest) -> None:
    for name in ("x-1", "x-2"):
        admin.create_vm(name)
    first = admin.get("/v1/vms", page_size=len(VM_NAMES) + 1)
    admin.delete_vm("x-1")
    assert [vm["name"] for vm in admin.get("/v1/vms", page_token=first["next_page"])["vms"]] == ["x-2"]
    admin.delete_vm("x-2")


def test_fields_selects_parts_of_the_reply(admin: Rest) -> None:
    page = admin.get("/v1/vms", page_size=1, fields="vms.name,vms.spec.tags")
    assert page == {"vms": [{"name": "vm-0", "spec": {"tags": ["shop"]}}]}


@pytest.mark.parametrize(
    ("method", "path", "status"),
    [
        ("GET", "/v1/vms/missing", 404),
        ("GET", "/v1/nodes/missing", 404),
        ("GET", "/v1/missing", 404),
        ("GET", "/v1/vms?page_sise=1", 400),
        ("GET", "/v1/vms?page_size=many", 400),
        ("GET", "/v1/vms?page_size=-1", 400),
        ("GET", "/v1/vms?fields=vms.missing", 400),
        ("GET", "/v1/vms/%FF", 400),
        ("DELETE", "/v1/cluster", 405),
    ],
)
def test_errors_are_json(admin: Rest, method: str, path: str, status: int) -> None:
    actual, code = error_of(admin.request(method, path))
    assert actual == status
    assert code.startswith("E-")


def comparable(value: Any) -> Any:
    """Removes measurements, unset fields (`clusterctl` omits some) and its advice."""
    if isinstance(value, str):
        return value.partition(": clusterctl ")[0]
    if isinstance(value, list):
        return [comparable(item) for item in value]
    if not isinstance(value, dict):
        return value
    return {key: comparable(item) for key, item in value.items() if item and key not in VOLATILE_KEYS}


@pytest.mark.parametrize(
    ("path", "key", "command"),
    [
        ("/v1/vms", "vms", "vm list"),
        ("/v1/vms/vm-0", None, "vm show vm-0"),
        ("/v1/nodes", "nodes", "node list"),
        ("/v1/volumes", "volumes", "volume list"),
        ("/v1/leases", "leases", "lease list"),
        ("/v1/rules", "rules", "rule list"),
        ("/v1/tokens", "tokens", "token list"),
        ("/v1/audit", "records", "audit"),
        ("/v1/ca", None, "cluster ca show"),
        ("/v1/ha", None, "ha status"),
    ],
)
def test_json_agrees_with_clusterctl(cluster: Cluster, admin: Rest, path: str, key: str | None, command: str) -> None:
    def read_while_unchanged() -> tuple[Any, Any] | None:
        before, printed, after = admin.get(path), cluster.ctl(*command.split()), admin.get(path)
        return (after[key] if key else after, printed) if comparable(before) == comparable(after) else None

    actual, printed = wait_for("a stable reply", read_while_unchanged)
    assert actual
    assert comparable(actual) == comparable(printed)
