"""The module baton.cluster.drain, and the rolling maintenance playbook."""

import json
from collections.abc import Iterator
from typing import Any

import pytest

from harness.ansible import Ansible, outcomes
from harness.cluster import PROGRAMS, Cluster, dev_cluster
from harness.rest import Json, Rest
from harness.streams import from_now
from harness.waiting import wait_for


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    """Each test leaves all nodes up, and the VM `web` on n1."""
    with dev_cluster() as cluster:
        admin = cluster.rest()
        admin.create_vm("web")
        admin.post("/v1/vms/web/start", {"node": "n1"})
        admin.wait_for_vm("web", "running")
        yield cluster


def drain(node: str, **options: Any) -> Json:
    return {"baton.cluster.drain": {"node": node, **options}}


def node_states(client: Rest) -> list[str]:
    return [node["state"] for node in client.get("/v1/nodes")["nodes"]]


def test_a_node_is_drained_and_returned_once(ansible: Ansible, admin: Rest) -> None:
    active = drain("n1", state="active", failback=True)
    predicted, unchanged = results = ansible.play(drain("n1"), active, flags=("--check", "--diff"))
    assert outcomes(results) == ["changed", "ok"]
    assert predicted["diff"]["before"] == {"state": "active", "vms": {"web": "n1"}}
    assert predicted["diff"]["after"]["vms"]["web"] in ("n2", "n3")
    assert unchanged["status"]["state"] == "not-draining"

    assert outcomes(ansible.play(drain("n1"), drain("n1"), {**active, "check_mode": True})) == [
        "changed",
        "ok",
        "changed",
    ]
    assert node_states(admin) == ["drained", "up", "up"]
    assert admin.get("/v1/vms/web")["node"] != "n1"

    assert outcomes(ansible.play(active, active)) == ["changed", "ok"]
    assert admin.get("/v1/vms/web")["node"] == "n1"


def test_a_file_server_in_use_needs_its_own_override(ansible: Ansible, admin: Rest) -> None:
    admin.create_vm("db", start=True, disks=[{"volume": "vol-a", "size_bytes": 8 << 20}])
    admin.call("PATCH", "/v1/volumes/vol-a", {"served_by": ["n3"]})
    tasks = drain("n3", require_safe_power_off=False), drain("n3", skip_storage_check=True)
    refused, accepted = ansible.play(*tasks, flags=("--check",))
    admin.call("PATCH", "/v1/volumes/vol-a", {"external": True})
    admin.delete_vm("db")
    assert (refused["failed"], refused["code"]) == (True, "E-DRAIN")
    assert "it serves volume vol-a" in refused["msg"]
    assert outcomes([accepted]) == ["changed"]


def test_maintenance_leaves_a_cordon(ansible: Ansible, admin: Rest) -> None:
    admin.call("POST", "/v1/nodes/n3/cordon", {})
    assert outcomes(ansible.play(drain("n3"), drain("n3", state="active"))) == ["changed", "ok"]
    assert admin.get("/v1/nodes/n3")["cordoned"]
    admin.call("POST", "/v1/nodes/n3/uncordon", {})


def test_a_vm_that_cannot_move_prevents_the_drain(ansible: Ansible, admin: Rest) -> None:
    node = admin.create_vm("pinned", start=True, scheduling={"drain": "stay"})["node"]
    (result,) = ansible.play(drain(node))
    assert (result["failed"], result["changed"], result["code"]) == (True, False, "E-DRAIN")
    assert "pinned" in result["msg"]
    assert node_states(admin) == ["up"] * 3
    admin.delete_vm("pinned")


def test_a_vm_that_remains_fails_the_task(ansible: Ansible, admin: Rest) -> None:
    # At this bandwidth, the migration cannot finish before the deadline.
    admin.create_slow_vm("slow", "n2")
    admin.call("PATCH", "/v1/settings", {"migration_bandwidth_mib_s": 1})
    failed, restored = ansible.play(drain("n2", deadline=1), drain("n2", state="active"))
    admin.call("PATCH", "/v1/settings", {"migration_bandwidth_mib_s": 0})
    assert (failed["failed"], failed["changed"], failed["code"]) == (True, True, "E-DRAIN")
    assert "VMs remain on n2: slow" in failed["msg"]
    assert outcomes([restored]) == ["changed"]
    admin.delete_vm("slow")


def test_the_playbook_restarts_every_node_while_the_vm_runs(cluster: Cluster, ansible: Ansible, admin: Rest) -> None:
    log = ansible.directory / "log"
    folder = cluster.nodes[0].directory.parent
    # Killing and starting a node stands in for the reboot.
    script = f"""set -e
        {PROGRAMS}/clusterctl --server {folder}/$NODE/clusterd.sock -o json node list > {log}.$NODE
        {PROGRAMS}/clusterctl dev kill $NODE --dir {folder}
        {PROGRAMS}/clusterctl dev start $NODE --dir {folder}"""
    task = {"ansible.builtin.shell": script, "environment": {"NODE": "{{ baton_name }}"}, "delegate_to": "localhost"}
    tasks = ansible.write("tasks.yml", [task])
    start = from_now(admin)

    options = ["-i", str(ansible.inventory_file()), "-e", f"maintenance_tasks={tasks}"]
    ansible.run("ansible-playbook", *options, "baton.cluster.rolling_maintenance")

    for node in cluster.nodes:
        during = json.loads(log.with_suffix(f".{node.name}").read_text())
        assert [(it["name"], it["vms"]) for it in during if it["state"] == "drained"] == [(node.name, 0)]
    assert node_states(admin) == ["up"] * 3
    web = admin.get("/v1/vms/web")
    assert (web["node"], web["cause"]) == ("n1", "live migration")
    kinds = {event["kind"] for event in admin.get("/v1/events", object="vm/web", **start)["events"]}
    assert not kinds & {"vm.placed", "vm.stopped"}


def test_a_node_that_the_quorum_needs_is_not_drained(cluster: Cluster, ansible: Ansible) -> None:
    # This must remain the module's last test. The first URL is that of the failed node.
    cluster.kill("n1")
    survivor = cluster.rest("n2")
    wait_for("n1 to be lost", lambda: survivor.get("/v1/nodes/n1", stale_ok="true")["state"] == "lost")
    refused, accepted = ansible.play(drain("n3"), drain("n3", require_safe_power_off=False))
    assert (refused["failed"], refused["changed"], refused["code"]) == (True, False, "E-QUORUM")
    assert "n3 is not safe to power off" in refused["msg"]
    assert outcomes([accepted]) == ["changed"]
