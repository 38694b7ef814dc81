"""The REST API has what declarative tools need: lookups, filters, preconditions, and settings that read back."""

from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from harness.cluster import VOLUME, Cluster
from harness.rest import Json, Rest, error_of, small_spec

MIB = 1 << 20
CREATE_ONLY = {"If-None-Match": "*"}
SSH_KEY = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIOMqqnkVzrm0SdG6UOoqKLsabgH5C9okWi0dh2l9GKJl ann"


def disk(**fields: Any) -> Json:
    return {"volume": VOLUME, "size_bytes": MIB, **fields}


def qemu_spec(*disks: Json, **boot: Any) -> Json:
    return {"vcpus": 1, "memory_mib": 64, "boot": {"disk": boot}, "disks": list(disks)}


def etag(admin: Rest, path: str) -> dict[str, str]:
    return {"If-Match": admin.request("GET", path).headers["ETag"]}


@pytest.mark.parametrize(
    ("path", "body"),
    [
        ("/v1/networks/lan", {"bridge": "br0"}),
        ("/v1/rules/apart", {"kind": "anti-affinity", "tags": ["web"]}),
        ("/v1/schedules/daily", {"tags": ["none"], "volume": VOLUME, "every_s": 86400, "retention": {"last": 1}}),
        ("/v1/snapshot-schedules/hourly", {"tags": ["none"], "every_s": 3600, "retention": {"last": 1}}),
        ("/v1/vms/once", {"spec": small_spec()}),
    ],
)
def test_only_one_of_concurrent_creations_succeeds(cluster: Cluster, admin: Rest, path: str, body: Json) -> None:
    assert error_of(admin.request("GET", path)) == (404, "E-NOTFOUND")

    def create(node: str) -> int:
        return cluster.rest(node).request("PUT", path, json=body, headers=CREATE_ONLY).status_code

    with ThreadPoolExecutor() as pool:
        assert sorted(pool.map(create, ["n1", "n2", "n3"] * 2)) == [200] + [412] * 5
    assert admin.get(path)["name"] == path.rpartition("/")[2]
    admin.call("PUT", path, body)


def test_only_one_of_concurrent_updates_succeeds(cluster: Cluster, admin: Rest) -> None:
    admin.create_vm("raced")
    condition = etag(admin, "/v1/vms/raced")

    def update(priority: int) -> int:
        body = {"spec": small_spec(priority=priority)}
        client = cluster.rest(f"n{priority % 3 + 1}")
        return client.request("PUT", "/v1/vms/raced", json=body, headers=condition).status_code

    with ThreadPoolExecutor() as pool:
        assert sorted(pool.map(update, range(6))) == [200] + [412] * 5


def test_the_etag_serves_as_defined(admin: Rest) -> None:
    spec = admin.create_vm("tagged")["spec"]
    defined = int(etag(admin, "/v1/vms/tagged")["If-Match"].strip('"'))
    admin.call("PATCH", "/v1/vms/tagged", {"spec": {**spec, "priority": 1}, "defined": defined})
    assert admin.get("/v1/vms/tagged")["priority"] == 1


def test_a_conditional_delete_spares_a_changed_vm_and_a_namesake(admin: Rest) -> None:
    path = "/v1/vms/namesake"
    admin.create_vm("namesake")
    first = etag(admin, path)
    admin.call("DELETE", path, headers=first)
    admin.create_vm("namesake")
    assert error_of(admin.request("DELETE", path, headers=first)) == (412, "E-STALE")
    second = etag(admin, path)
    admin.call("PATCH", path, {"vm": {"priority": 1}})
    assert error_of(admin.request("DELETE", path, headers=second)) == (412, "E-STALE")
    admin.call("DELETE", path, headers=etag(admin, path), params={"purge": True})
    assert admin.request("GET", path).status_code == 404


def test_vms_are_found_by_uuid_and_tag_within_the_callers_scope(cluster: Cluster, admin: Rest) -> None:
    uuid = admin.create_vm("shop-db", tags=["shop", "db"])["spec"]["uuid"]
    admin.create_vm("shop-web", tags=["shop"])

    def names(client: Rest, **query: Any) -> list[str]:
        return [vm["name"] for vm in client.get("/v1/vms", **query)["vms"]]

    assert names(admin, tags="shop") == ["shop-db", "shop-web"]
    assert names(admin, tags=["shop", "db"]) == names(admin, uuid=uuid) == ["shop-db"]
    assert error_of(admin.request("GET", "/v1/vms?uuid=7")) == (400, "E-INVALID")
    admin.call("PUT", f"/v1/vms/{uuid}", {"spec": small_spec(tags=["shop"], priority=3)})
    assert admin.get(f"/v1/vms/{uuid.upper()}", fields="name,priority") == {"name": "shop-db", "priority": 3}

    other = cluster.rest(token=admin.create_token("operator", tags=["lab"])["token"])
    assert names(other, uuid=uuid) == names(other, tags="shop") == []
    for method, path, body in [
        ("GET", "", None),
        ("GET", "/disks", None),
        ("PUT", "", {"spec": small_spec(tags=["lab"])}),
        ("PUT", "/disks/disk-0", disk()),
    ]:
        assert error_of(other.request(method, f"/v1/vms/{uuid}{path}", json=body)) == (403, "E-DENIED")


def test_the_image_and_cloud_init_options_read_back(admin: Rest) -> None:
    admin.call("PUT", "/v1/images/base", params={"volume": VOLUME}, data=b"x" * MIB)
    assert admin.get("/v1/images/base")["size_bytes"] == MIB
    options = {"ssh_keys": [SSH_KEY], "user": "ann"}
    path, spec = "/v1/vms/filled", qemu_spec(disk(image="base"), disk(), cloud_init={"options": options})
    admin.call("PUT", path, {"spec": spec})
    vm = admin.get(path)
    assert [it["image"] for it in vm["disks"]] == ["base", ""]
    assert vm["cloud_init"]["options"].items() >= options.items()
    for unchanged in (spec, vm["spec"]):
        assert admin.call("PUT", path, {"spec": unchanged})["operation"] is None
    for at, disks in enumerate(([disk(image="other"), disk()], [disk(image="base"), disk(image="base")])):
        reply = admin.request("PUT", path, json={"spec": {**spec, "disks": disks}})
        assert (reply.status_code, reply.json()["operation"]) == (200, None)
        assert f"the image of disks[{at}] is ignored" in reply.headers["Baton-Warning"]
    assert [it["image"] for it in admin.get(path)["disks"]] == ["base", ""]


def test_disks_keep_their_names_and_files(admin: Rest) -> None:
    path = "/v1/vms/parts/disks"

    def files() -> dict[str, str]:
        return {it["name"]: it["spec"]["path"] for it in admin.get(path)["disks"]}

    boot, logs, data = disk(), disk(slot=1, serial="LOGS"), disk(slot=2, serial="DATA")
    admin.call("PUT", "/v1/vms/parts", {"spec": qemu_spec(boot, logs, data, firmware="uefi")})
    before = files()
    admin.call("PUT", "/v1/vms/parts", {"spec": qemu_spec(boot, data, firmware="uefi"), "detach_disks": True})
    assert files() == {name: before[name] for name in ("disk-0", "DATA")}

    outdated = etag(admin, f"{path}/DATA")
    admin.call("PUT", f"{path}/disk-5", disk(), headers=CREATE_ONLY)
    admin.call("PUT", f"{path}/DATA", disk(size_bytes=2 * MIB))
    grown = admin.get(f"{path}/DATA")["spec"]
    assert (grown["path"], grown["slot"], grown["size_bytes"]) == (before["DATA"], 2, 2 * MIB)
    for method, name, body, headers, expected in [
        ("PUT", "DATA", disk(), {}, (400, "E-INVALID")),
        ("PUT", "DATA", disk(path="other.raw"), {}, (400, "E-INVALID")),
        ("PUT", "disk-2", disk(), {}, (400, "E-INVALID")),
        ("PUT", "disk-5", disk(), CREATE_ONLY, (412, "E-EXISTS")),
        ("DELETE", "DATA", None, outdated, (412, "E-STALE")),
        ("DELETE", "LOGS", None, {}, (404, "E-NOTFOUND")),
    ]:
        assert error_of(admin.request(method, f"{path}/{name}", json=body, headers=headers)) == expected
    admin.call("DELETE", f"{path}/DATA")
    assert list(files()) == ["disk-0", "disk-5"]
    admin.call("PUT", f"{path}/LOGS", {"volume": VOLUME, "path": before["LOGS"], "existing": True})
    assert files()["LOGS"] == before["LOGS"]


def test_clusterctl_prints_the_same_json_without_some_unset_members(cluster: Cluster, admin: Rest) -> None:
    def without_unset(value: Any) -> Any:
        if isinstance(value, dict):
            return {key: without_unset(it) for key, it in value.items() if it not in (None, False, [])}
        return [without_unset(it) for it in value] if isinstance(value, list) else value

    spec = admin.post("/v1/vms", {"name": "printed", "spec": qemu_spec(disk())})["spec"]
    printed = cluster.ctl("vm", "show", "printed")["spec"]
    assert without_unset(printed) == without_unset(spec)
    assert admin.call("PUT", "/v1/vms/printed", {"spec": printed})["operation"] is None
