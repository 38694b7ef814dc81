"""The module baton.cluster.vm, and the connection options of all modules."""

import socket
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from harness.ansible import Ansible, outcomes
from harness.cluster import VOLUME, Cluster, dev_cluster
from harness.rest import Json, Rest, small_spec


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with dev_cluster(nodes=1) as cluster:
        yield cluster


def vm(name: str, **options: Any) -> Json:
    return {"baton.cluster.vm": {"name": name, **options}}


def with_disk(size: str, **fields: Any) -> Json:
    return small_spec(disks=[{"volume": VOLUME, "size_bytes": size}], **fields)


def test_each_state_is_reached_once(ansible: Ansible, admin: Rest) -> None:
    running = vm("web", state="running", spec=with_disk("1MiB"), reason="release 7")
    results = ansible.play(running, running, vm("web", state="stopped"), vm("web", state="stopped"), running)
    assert outcomes(results) == ["changed", "ok", "changed", "ok", "changed"]
    assert [result["vm"]["state"] for result in results] == ["running", "running", "stopped", "stopped", "running"]
    assert admin.get("/v1/audit", object="vm/web")["records"][0]["reason"] == "release 7"

    admin.post("/v1/vms/web/pause")
    admin.wait_for_vm("web", "paused")
    results = ansible.play(running, vm("web", state="absent", purge=True), vm("web", state="absent"))
    assert outcomes(results) == ["changed", "changed", "ok"]
    assert results[0]["vm"]["state"] == "running"
    assert admin.request("GET", "/v1/vms/web").status_code == 404


def test_a_change_has_a_diff_and_is_made_once(ansible: Ansible, admin: Rest) -> None:
    admin.create_vm("db", start=True, disks=[{"volume": VOLUME, "size_bytes": 1 << 20}])
    larger = vm("db", spec=with_disk("2MiB", memory_mib="32MiB", tags=["b", "a"]))
    first, second = results = ansible.play(larger, larger, flags=("--diff",))
    assert outcomes(results) == ["changed", "ok"]
    before, after = first["diff"]["before"]["spec"], first["diff"]["after"]["spec"]
    assert (before["memory_mib"], after["memory_mib"], after["disks"][0]["size_bytes"]) == (16, 32, 2 << 20)
    assert second["diff"]["before"] == second["diff"]["after"]
    assert second["restart_required"]
    assert (second["vm"]["state"], second["vm"]["spec"]["disks"][0]["size_bytes"]) == ("running", 2 << 20)
    admin.delete_vm("db")


def test_generated_values_do_not_count_as_changes(ansible: Ansible) -> None:
    boot = {"disk": {"firmware": "bios", "cloud_init": {"user_data": "#cloud-config\n"}}}
    task = vm("pc", spec=with_disk("1MiB", memory_mib=128, boot=boot, nics=[{"bridge": "lan"}]))
    assert outcomes(ansible.play(task, task)) == ["changed", "ok"]


def test_a_renamed_template_changes_nothing(ansible: Ansible) -> None:
    def task(**disk: Any) -> Json:
        disks = [{"volume": VOLUME, "size_bytes": "1MiB", **disk}]
        return vm("kept", spec=small_spec(memory_mib=128, boot={"disk": {"firmware": "bios"}}, disks=disks))

    assert outcomes(ansible.play(task(), task(image="renamed"))) == ["changed", "ok"]
    assert "the image of disks[0] is ignored" in " ".join(ansible.warnings.split())


def test_check_mode_predicts_and_changes_nothing(ansible: Ansible, admin: Rest) -> None:
    admin.create_vm("checked")
    before = admin.get("/v1/vms"), admin.get("/v1/audit", kind="change")
    results = ansible.play(
        vm("checked", spec=small_spec()),
        vm("checked", state="running", spec=small_spec(priority=1)),
        vm("checked", state="absent"),
        vm("new", spec=small_spec()),
        vm("new", spec=small_spec(vcpus=0)),
        flags=("--check", "--diff"),
    )
    assert outcomes(results)[:4] == ["ok", "changed", "changed", "changed"]
    assert results[4]["code"] == "E-SPEC"
    assert (results[1]["diff"]["after"]["state"], results[1]["diff"]["after"]["spec"]["priority"]) == ("running", 1)
    assert (admin.get("/v1/vms"), admin.get("/v1/audit", kind="change")) == before


def test_disks_are_detached_only_on_request(ansible: Ansible, admin: Rest) -> None:
    path = admin.create_vm("data", disks=[{"volume": VOLUME, "size_bytes": 1 << 20}])["spec"]["disks"][0]["path"]
    kept, refused, detached = ansible.play(
        vm("data", spec=small_spec()), vm("data", spec={"disks": []}), vm("data", spec={"disks": []}, detach_disks=True)
    )
    assert not kept["changed"]
    assert (refused["failed"], refused["changed"]) == (True, False)
    assert f"{VOLUME}:{path}" in refused["msg"]
    assert (detached["changed"], detached["vm"]["spec"]["disks"]) == (True, [])


def test_a_guests_secrets_are_not_logged(ansible: Ansible, tmp_path: Path) -> None:
    def task(name: str, cloud_init: Json) -> Json:
        boot = {"disk": {"firmware": "bios", "cloud_init": cloud_init}}
        return vm(name, spec=with_disk("1MiB", memory_mib=128, boot=boot))

    # Python imports this module at startup, so that the system log goes to a file.
    log = tmp_path / "syslog"
    (tmp_path / "sitecustomize.py").write_text(
        f"import syslog\nsyslog.syslog = lambda *arguments: print(arguments, file=open({str(log)!r}, 'a'))\n"
    )
    ansible.environment["PYTHONPATH"] = str(tmp_path)
    results = ansible.play(
        task("login", {"options": {"password": "planted-1"}}),
        task("login", {"options": {"password": "planted-2"}}),
        task("script", {"user_data": "#cloud-config\nruncmd: ['planted-3']\n"}),
        vm("script", state="stopped"),
        flags=("-vvv", "--diff"),
    )
    assert outcomes(results) == ["changed", "changed", "changed", "ok"]
    assert "Invoked" in log.read_text()
    for text in (log.read_text(), ansible.output, ansible.warnings, str(results)):
        assert "planted" not in text
        assert "$6$" not in text


def test_failures_are_explained(ansible: Ansible, admin: Rest) -> None:
    missing, size, denied, timed_out = outcomes(
        ansible.play(
            vm("missing", state="running"),
            vm("sized", spec=small_spec(memory_mib="lots")),
            vm("denied", spec=small_spec(), token=admin.create_token("viewer")["token"]),
            vm("huge", spec=small_spec(memory_mib="64GiB"), state="running", wait_timeout=1),
        )
    )
    assert "`spec` is required" in missing
    assert "memory_mib: expected a size" in size
    assert denied.startswith("E-DENIED")
    assert timed_out.startswith(("E-ROOM", "E-TIMEOUT"))


def test_an_unreachable_node_is_skipped_and_the_token_is_not_logged(cluster: Cluster, ansible: Ansible) -> None:
    # A port that is bound but does not listen refuses connections.
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        urls = [f"https://127.0.0.1:{closed.getsockname()[1]}", cluster.nodes[0].url]
        task = vm("failover", spec=small_spec(), urls=urls, token=cluster.token)
        assert outcomes(ansible.play(task, flags=("-vvv",))) == ["changed"]
    assert cluster.token not in ansible.output


def test_certificates_are_verified_by_default(cluster: Cluster, ansible: Ansible) -> None:
    del ansible.environment["BATON_CA_PATH"]
    absent = {"name": "missing", "state": "absent"}
    plain = [cluster.nodes[0].url.replace("https:", "http:")]
    results = outcomes(ansible.play(vm(**absent), vm(**absent, validate_certs=False), vm(**absent, urls=plain)))
    assert "CERTIFICATE_VERIFY_FAILED" in results[0]
    assert results[1] == "ok"
    assert "https://" in results[2]
