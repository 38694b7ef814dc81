"""Every route of the OpenAPI document is checked against every role, and against tokens that are limited to tags."""

import time
from collections import defaultdict
from collections.abc import Iterator

import pytest
from websocket import WebSocketBadStatusException

from harness.access_rules import Route, protected_routes
from harness.cluster import VOLUME, Cluster, dev_cluster
from harness.rest import Json, Rest, small_spec
from harness.streams import close_code, web_socket
from harness.waiting import wait_for

ROLES = ["viewer", "operator", "admin"]
DISKS = [{"volume": VOLUME, "size_bytes": 1 << 20}]
FOREIGN_VM = "payroll"

# Valid requests, for routes at which an empty one would be refused before the VM is looked at.
BODIES: dict[str, Json] = {
    "VmCreate": {"name": "created", "spec": small_spec(tags=["shop"])},
    "VmApply": {"spec": small_spec(tags=["shop"], disks=DISKS), "dry_run": True},
    "VmSet": {"vm": {"priority": 1}},
    "VmClone": {"name": "clone"},
    "VmShutdown": {"timeout_s": 1},
    "VmMoveDisks": {"volume": VOLUME},
    "VmResize": {"size_bytes": 2 << 20},
    "VmBackupCreate": {"volume": VOLUME},
    "VmRestore": {"from": VOLUME, "name": "restored"},
    "BackupFilesOpen": {"from": VOLUME},
    "DirectorySet": {"directory": {}},
    "MailSet": {"mail": {}},
    "OidcSet": {"oidc": {}},
}
QUERIES: dict[str, Json] = {
    "ImageUpload": {"volume": "missing"},
    "VmBackupList": {"from": VOLUME},
    "MigrationList": {"all": "true"},
}


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with dev_cluster(nodes=2) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def routes(cluster: Cluster) -> list[Route]:
    routes = protected_routes(cluster.anonymous().get("/v1/openapi.json"))
    assert len(routes) > 100
    return routes


def send(client: Rest, route: Route, **objects: str) -> tuple[int, str]:
    """Returns the status and body. Path parameters that are not given name objects that do not exist."""
    path = route.path.format_map(defaultdict(lambda: "missing", {"disk": "0", **objects}))
    if path.endswith(("/console", "/screen")):
        try:
            with web_socket(client, path) as socket:
                return close_code(socket) % 1000, ""
        except WebSocketBadStatusException as refusal:
            return refusal.status_code, ""
    name = route.operation["operationId"]
    options: Json = {"params": {"object": f"vm/{objects.get('vm')}"} if name == "Why" else QUERIES.get(name)}
    if name == "ImageUpload":
        options["data"] = bytes(512)
    elif "requestBody" in route.operation:
        options["json"] = BODIES.get(name, {})
    with client.request(route.method, path, stream=True, **options) as response:
        is_stream = response.headers.get("Content-Type", "").startswith("text/event-stream")
        return response.status_code, "" if is_stream else response.text


def verdict(status: int) -> str:
    return {401: "unauthenticated", 403: "denied"}.get(status, "allowed" if status < 500 else f"status {status}")


def test_the_document_says_who_may_use_each_route(routes: list[Route]) -> None:
    documented = {str(it): (it.operation["x-role"], it.operation["x-tagged-tokens"]) for it in routes}
    assert documented == {str(it): (it.role, it.allows_tags) for it in routes}


@pytest.mark.parametrize("token", [None, "BT1.invalid"])
def test_every_route_needs_a_token(cluster: Cluster, routes: list[Route], token: str | None) -> None:
    client = cluster.rest(token=token) if token else cluster.anonymous()
    assert [str(route) for route in routes if send(client, route)[0] != 401] == []


@pytest.mark.parametrize("credential", ["token", "cookie"])
@pytest.mark.parametrize("role", ROLES)
def test_a_role_reaches_exactly_its_routes(
    cluster: Cluster, admin: Rest, routes: list[Route], role: str, credential: str
) -> None:
    token = admin.create_token(role)["token"]
    client = cluster.rest("n2", token) if credential == "token" else cluster.browser(token)
    expected = {str(it): "allowed" if ROLES.index(role) >= ROLES.index(it.role) else "denied" for it in routes}
    actual = {str(route): verdict(send(client, route)[0]) for route in routes}
    # One of the routes shuts the cluster down.
    admin.post("/v1/cluster/resume")
    assert actual == expected


def create_vm_with_history(admin: Rest, name: str, tag: str) -> dict[str, str]:
    """Creates a running VM, and returns the path parameters of it, its migration, an operation and a backup."""
    admin.create_vm(name, tags=[tag], disks=DISKS, start=True)
    migration = admin.post(f"/v1/vms/{name}/migrate")["migration"]["id"]
    assert admin.get(f"/v1/operations/{migration}/wait", timeout_s=80)["state"] == "succeeded"
    operation = admin.post(f"/v1/vms/{name}/backups", {"volume": VOLUME})["id"]
    backup = admin.get(f"/v1/operations/{operation}/wait", timeout_s=80)
    assert backup["state"] == "succeeded"
    return {"vm": name, "migration": migration, "id": operation, "backup": backup["backup"]}


@pytest.mark.parametrize("role", ["viewer", "operator"])
def test_a_token_with_tags_reaches_its_own_vm_but_not_the_cluster(
    cluster: Cluster, admin: Rest, routes: list[Route], role: str
) -> None:
    client = cluster.rest(token=admin.create_token(role, tags=["shop"])["token"])
    admin.call("PUT", "/v1/teams/shop", {"volumes": [VOLUME]})
    own = create_vm_with_history(admin, role, "shop")
    actual, expected = {}, {}
    for number, route in enumerate(routes):
        objects = {**own, "node": "n1", "volume": VOLUME}
        # Requests delete and start VMs, and the console of a running VM stays open, so each route gets a new one.
        if "{vm}" in route.path:
            objects["vm"] = admin.create_vm(f"{role}-{number}", tags=["shop"], disks=DISKS)["name"]
        actual[str(route)] = verdict(send(client, route, **objects)[0])
        is_allowed = route.allows_tags and ROLES.index(role) >= ROLES.index(route.role)
        expected[str(route)] = "allowed" if is_allowed else "denied"
    assert actual == expected


def test_a_token_with_tags_neither_sees_nor_changes_another_vm(
    cluster: Cluster, admin: Rest, routes: list[Route]
) -> None:
    # This must remain the module's last test.
    foreign = create_vm_with_history(admin, FOREIGN_VM, "finance")
    admin.call("PUT", "/v1/rules/keep", {"kind": "preferred-owners", "vms": [FOREIGN_VM], "nodes": ["n1", "n2"]})
    schedule = {"vms": [FOREIGN_VM], "volume": VOLUME, "every_s": 366 * 86400, "retention": {"last": 1}}
    # Its time of day is twelve hours away, so that no backup starts.
    admin.call("PUT", "/v1/schedules/yearly", {**schedule, "offset_s": (int(time.time()) + 43200) % 86400})
    # A drain that cannot finish names the VM in its status.
    node = admin.get(f"/v1/vms/{FOREIGN_VM}")["node"]
    admin.call("PUT", "/v1/rules/pin", {"kind": "possible-owners", "vms": [FOREIGN_VM], "nodes": [node]})
    admin.post(f"/v1/nodes/{node}/drain", {"allow_quorum_loss": True})
    wait_for("the drain to report the VM", lambda: admin.get(f"/v1/nodes/{node}/drain")["stuck"])
    changes = admin.get("/v1/audit", object=f"vm/{FOREIGN_VM}", kind="change")

    client = cluster.rest(token=admin.create_token("operator", tags=["shop"])["token"])
    reached = []
    for route in routes:
        status, body = send(client, route, **foreign, node=node, volume=VOLUME)
        names_the_vm = route.path == "/v1/why" or any(f"{{{name}}}" in route.path for name in foreign)
        # These need a session, which `BackupFilesOpen` refuses.
        lacks_session = route.operation["operationId"] in ("BackupFilesList", "BackupFilesRead") and "E-STALE" in body
        if not (status in (403, 404) or lacks_session) if names_the_vm else FOREIGN_VM in body:
            reached.append(f"{route}: {status} {body}")
    assert not reached, "\n".join(reached)
    assert admin.get("/v1/audit", object=f"vm/{FOREIGN_VM}", kind="change") == changes
