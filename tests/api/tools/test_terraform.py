"""OpenTofu manages a cluster with the provider, installed as the manual says: `cargo xtask terraform`."""

import functools
import hashlib
import json
import os
import re
import shutil
import signal
import subprocess
import threading
import time
from collections.abc import Iterator
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import pytest

from harness.cluster import REPOSITORY, VOLUME, Cluster
from harness.programs import run_program
from harness.rest import Json, Rest
from harness.waiting import wait_for

MIB = 1 << 20
# Schedules use a time of day that is hours away, so that none runs during a test.
DISTANT_OFFSET = f"{(time.gmtime().tm_hour + 12) % 24 or 1}h"
MANUAL = (REPOSITORY / "docs/how-to/terraform.md").read_text()
EXAMPLE, GROWTH = re.findall(r"```hcl\n(.*?)```", MANUAL, re.DOTALL)
HEADER = EXAMPLE[: EXAMPLE.index("resource")]
SSH_KEY = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIOMqqnkVzrm0SdG6UOoqKLsabgH5C9okWi0dh2l9GKJl ann"
# cli; hlt; jmp to the hlt
IDLE_BOOT_SECTOR = b"\xfa\xf4\xeb\xfd".ljust(510, b"\0") + b"\x55\xaa"
# This guest cannot shut down.
SMALL_GUEST = 'firmware = "bios"\nshutdown_timeout = "1s"\n'
PURGE = 'on_destroy = "purge"\n'
DETACH = "detach_disks = true\n"
IMAGE = f'resource "baton_image" "base" {{\nname = "base"\nvolume = "{VOLUME}"\nfile = "debian.qcow2"\n}}\n'


class Tofu:
    """A working directory, which is also the user's home."""

    def __init__(self, cluster: Cluster, directory: Path) -> None:
        self.directory = directory
        self.environment = {
            "HOME": str(directory),
            "BATON_URLS": ",".join(node.url for node in cluster.nodes),
            "BATON_TOKEN": cluster.token,
            "BATON_CA_PATH": str(cluster.ca_file),
        }
        (directory / "bin").mkdir()
        shutil.copy(os.environ["BATON_PROVIDER"], directory / "bin")
        install = next(it for it in re.findall(r"```sh\n(.*?)```", MANUAL, re.DOTALL) if "plugins=" in it)
        run_program("bash", "-ec", f"cd\n{install}", environment=self.environment)
        (directory / ".ssh").mkdir()
        (directory / ".ssh/id_ed25519.pub").write_text(SSH_KEY + "\n")
        (directory / "disk.raw").write_bytes(IDLE_BOOT_SECTOR.ljust(MIB, b"\0"))
        run_program("qemu-img", "convert", "-O", "qcow2", directory / "disk.raw", directory / "debian.qcow2")
        self.write("")
        self.run("init")

    def write(self, resources: str) -> None:
        (self.directory / "main.tf").write_text(HEADER + resources)

    def run(self, command: str, *arguments: str, check: bool = True) -> subprocess.CompletedProcess[str]:
        arguments = (f"-chdir={self.directory}", command, "-no-color", *arguments)
        return run_program("tofu", *arguments, environment=self.environment, check=check)

    def plan(self) -> dict[str, str]:
        """Returns the planned action for each resource that changes."""
        self.run("plan", "-out=plan")
        changes = json.loads(self.run("show", "-json", "plan").stdout).get("resource_changes", [])
        actions = {it["address"]: "+".join(it["change"]["actions"]) for it in changes}
        return {address: action for address, action in actions.items() if action != "no-op"}

    def apply(self, resources: str | None = None) -> str:
        """Applies a configuration, checks that nothing is left to do, and returns the output."""
        if resources is not None:
            self.write(resources)
        output = self.run("apply", "-auto-approve").stdout
        assert self.plan() == {}, self.run("plan").stdout
        return " ".join(output.split())

    def refusal(self, resources: str) -> str:
        self.write(resources)
        result = self.run("apply", "-auto-approve", check=False)
        assert result.returncode == 1, result.stdout
        return " ".join(result.stderr.split())

    def forget_all(self) -> None:
        (self.directory / "terraform.tfstate").unlink()


@pytest.fixture
def tofu(cluster: Cluster, admin: Rest, tmp_path: Path) -> Iterator[Tofu]:
    tofu = Tofu(cluster, tmp_path)
    yield tofu
    tofu.apply("")
    for collection in ("vms", "images", "rules", "schedules"):
        assert admin.get(f"/v1/{collection}")[collection] == []


def vm(body: str = "", name: str = "db", running: bool = False) -> str:
    size = f'vcpus = 1\nmemory = "64MiB"\nrunning = {str(running).lower()}'
    return f'resource "baton_vm" "db" {{\nname = "{name}"\n{size}\n{SMALL_GUEST}{body}\n}}\n'


def disk(slot: int, body: str = 'size = "1MiB"') -> str:
    return f'disk {{\nslot = {slot}\nvolume = "{VOLUME}"\n{body}\n}}\n'


def files(admin: Rest, name: str = "db") -> dict[int, str]:
    return {it["spec"]["slot"]: it["spec"]["path"] for it in admin.get(f"/v1/vms/{name}/disks")["disks"]}


def test_the_provider_is_static() -> None:
    assert "INTERP" not in run_program("readelf", "--program-headers", os.environ["BATON_PROVIDER"]).stdout


def test_the_manuals_ten_clones_start_and_one_grows_while_it_runs(tofu: Tofu, admin: Rest) -> None:
    def small(example: str) -> str:
        example = example.replace('offset     = "2h"', f'offset = "{DISTANT_OFFSET}"')
        example = example.removeprefix(HEADER).replace("baton_network.lan.name", '"nat"')
        example = example.replace('"1GiB"', '"128MiB"').replace('"2GiB"', '"256MiB"').replace('"8GiB"', '"512MiB"')
        return example.replace("  count ", SMALL_GUEST + "  count ")

    tofu.apply(small(EXAMPLE))
    before = admin.get("/v1/vms", tags="web")["vms"]
    assert [it["state"] for it in before] == ["running"] * 10
    assert len({it["spec"]["uuid"] for it in before}) == len({it["spec"]["nics"][0]["mac"] for it in before}) == 10
    first = admin.get("/v1/vms/web-0")
    assert first["image_disks"]["disks"][0]["state"] == "linked"
    assert first["cloud_init"]["options"]["ssh_keys"] == [SSH_KEY]

    grown = re.sub(r"  vcpus .*\n", "", re.sub(r"  memory .*\n", "", EXAMPLE, count=1), count=1)
    grown = grown.replace("  max_vcpus", GROWTH + "  max_vcpus").replace('"20GiB"', 'count.index == 0 ? "30G" : "20G"')
    tofu.write(small(grown))
    assert tofu.plan() == {"baton_vm.web[0]": "update"}
    assert "Warning" not in tofu.apply()
    after = admin.get("/v1/vms/web-0")
    assert (after["vcpus"], after["memory_mib"], after["disks"][0]["size_bytes"]) == (2, 256, 30 << 30)
    assert (after["started"], after["next"], after["wish_waits"]) == (first["started"], None, False)

    admin.post("/v1/vms/web-0/migrate")
    wait_for("the migration", lambda: admin.get("/v1/vms/web-0")["node"] != after["node"])
    assert tofu.plan() == {}

    tofu.forget_all()
    imports = {f"baton_vm.web[{n}]": f"web-{n}" for n in range(10)}
    imports |= {"baton_image.debian": "debian", "baton_network.lan": "lan", "baton_rule.spread": "spread-web"}
    imports |= {"baton_backup_schedule.nightly": "nightly"}
    blocks = "".join(f'import {{\nto = {address}\nid = "{name}"\n}}\n' for address, name in imports.items())
    tofu.write(re.sub(r"  (file|on_destroy) .*\n", "", small(grown)) + blocks)
    assert tofu.plan() == {}
    tofu.apply(small(grown) + blocks)
    assert admin.get("/v1/vms/web-0")["defined"] == after["defined"]


def test_drift_is_detected_and_reverted(tofu: Tofu, admin: Rest) -> None:
    others = f"""
        resource "baton_network" "lan" {{
          name = "lan"
          bridge = "br0"
          node_bridges = {{ n2 = "br1" }}
        }}
        resource "baton_rule" "home" {{
          name = "home"
          kind = "preferred-owners"
          vms = [baton_vm.db.id]
          nodes = ["n1"]
        }}
        resource "baton_backup_schedule" "daily" {{
          name = "daily"
          vms = [baton_vm.db.id]
          volume = "{VOLUME}"
          every = "24h"
          offset = "{DISTANT_OFFSET}"
          keep_last = 3
          verify_every = "1w"
        }}
        resource "baton_snapshot_schedule" "daily" {{
          name = "daily"
          tags = ["db"]
          every = "1d"
          offset = "{DISTANT_OFFSET}"
          keep_last = 2
        }}"""
    tofu.apply(vm(disk(0)) + others)
    schedule = admin.get("/v1/schedules/daily")["spec"]
    admin.call("PATCH", "/v1/vms/db", {"vm": {"vcpus": 2, "downtime_max_ms": 77}, "rename": "other"})
    admin.call("PUT", "/v1/networks/lan", {"bridge": "br0", "vlan": 7})
    admin.call("DELETE", "/v1/rules/home")
    admin.call("PUT", "/v1/schedules/daily", {**schedule, "vms": ["other"], "every_s": 2 * 86400})
    assert tofu.plan() == {
        "baton_vm.db": "update",
        "baton_network.lan": "update",
        "baton_rule.home": "create",
        "baton_backup_schedule.daily": "update",
    }
    tofu.apply()
    spec = admin.get("/v1/vms/db")["spec"]
    assert (spec["vcpus"], spec["downtime_max_ms"]) == (1, 77)
    assert admin.get("/v1/schedules/daily")["spec"] == schedule
    assert admin.get("/v1/networks/lan")["vlan"] is None

    admin.call("DELETE", "/v1/vms/db")
    assert tofu.plan()["baton_vm.db"] == "create"
    tofu.apply()
    assert admin.get("/v1/rules/home")["vms"] == ["db"]


def test_every_setting_can_be_set_imported_and_removed(tofu: Tofu, admin: Rest) -> None:
    settings = """
        tags = ["b", "a"]
        notes = "two\\nlines"
        priority = 0
        failover = false
        on_crash = "stop"
        start_order = 3
        network_boot = "last"
        max_vcpus = 4
        max_memory = "1088"
        sockets = 2
        cores = 2
        threads = 1
        cpu_weight = 50
        nic {
          network = "nat"
          mac = "52:54:00:AB:CD:01"
          mtu = 1400
          rate = "100Mbit/s"
          link_down = true
        }
        cloud_init {
          user = "ann"
          password = "$6$salt$IxDD3jeSOb5eB1CX5LBsqZFVkJdido3OUILO5Ifz5iwMuTS4XMS130MTSuDDl3aCI6WouIL9AjRbLCelDCy.g."
          addresses = ["10.0.0.5/24"]
          generation = 2
        }"""
    limits = 'size = "1MiB"\nserial = "DATA"\nread_only = true\niops = 500\nread_rate = "5MB/s"'
    tofu.apply(vm(disk(0) + disk(4) + 'nic { network = "nat" }'))
    plain = admin.get("/v1/vms/db")["spec"]
    tofu.apply(vm(disk(0) + disk(4, limits) + settings))
    spec = admin.get("/v1/vms/db")["spec"]
    assert (spec["nics"][0]["rate_bytes_s"], spec["disks"][1]["limits"]["iops"]) == (12_500_000, 500)
    tofu.forget_all()
    written = (tofu.directory / "main.tf").read_text()
    tofu.write('import {\nto = baton_vm.db\nid = "db"\nprovider = baton\n}')
    tofu.run("plan", "-generate-config-out=imported.tf")
    assert "max_memory" in (tofu.directory / "imported.tf").read_text()
    (tofu.directory / "imported.tf").unlink()
    tofu.write(written.removeprefix(HEADER))
    tofu.run("import", "baton_vm.db", spec["uuid"])
    assert tofu.plan() == {}
    tofu.apply(vm(disk(0) + disk(4) + 'cloud_init { password = "plain" }'))
    tofu.apply(vm(disk(0) + disk(4) + 'cloud_init { user_data = "#cloud-config\\nruncmd: []" }'))
    tofu.apply(vm(disk(0) + disk(4)))
    assert admin.get("/v1/vms/db")["spec"] == {**plain, "nics": []}


def test_secrets_reach_the_cluster_but_not_the_state(tofu: Tofu, admin: Rest) -> None:
    def apply(body: str) -> Json:
        tofu.apply(vm(disk(0) + f"cloud_init {{\n{body}\n}}"))
        state = (tofu.directory / "terraform.tfstate").read_text()
        assert "planted" not in state
        assert "$6$" not in state
        data: Json = admin.get("/v1/vms/db")["cloud_init"]
        return data

    first = apply('password = "planted-1"')["options"]["password"]
    assert apply('password = "planted-2"\ngeneration = 1')["options"]["password"] not in (first, None)
    data = apply('user_data = "#cloud-config\\nruncmd: [planted]"')
    assert ("planted" in data["user_data"], data["options"]["password"]) == (True, None)
    assert "planted" not in str(apply(f'ssh_keys = ["{SSH_KEY}"]'))


def test_a_lower_retention_needs_prune(tofu: Tofu, admin: Rest) -> None:
    def schedule(body: str) -> str:
        return f'resource "baton_snapshot_schedule" "it" {{\nname = "it"\ntags = ["db"]\nevery = "1d"\n{body}\n}}'

    tofu.apply(schedule("keep_last = 2\nkeep_daily = 7"))
    assert "E-CONSENT" in tofu.refusal(schedule("keep_last = 2"))
    tofu.apply(schedule("keep_last = 2\nprune = true"))
    assert admin.get("/v1/snapshot-schedules/it")["spec"]["retention"]["daily"] == 0


def test_no_update_loses_a_disk_unannounced(tofu: Tofu, admin: Rest) -> None:
    boot = disk(0, "image = baton_image.base.name")
    tofu.apply(IMAGE + vm(boot + disk(1) + disk(2)))
    before = files(admin)
    assert "would be detached" in tofu.refusal(IMAGE + vm(boot + disk(2)))
    assert f"{before[1]} is kept" in tofu.apply(IMAGE + vm(DETACH + boot + disk(2)))
    assert files(admin) == {0: before[0], 2: before[2]}
    devices = boot + disk(2) + disk(3, f'file = "{before[1]}"')
    tofu.apply(IMAGE + vm(devices))
    kept = {0: before[0], 2: before[2], 3: before[1]}
    assert "disks only grow" in tofu.refusal(IMAGE + vm(devices.replace("1MiB", "512KiB")))
    assert "move the VM's storage" in tofu.refusal(IMAGE + vm(devices.replace(VOLUME, "other")))
    assert files(admin) == kept

    copy = f'resource "baton_image" "copy" {{\nname = "copy"\nvolume = "{VOLUME}"\nvm = "db"\n}}\n'
    tofu.apply(IMAGE + copy + vm(devices))
    tofu.write(IMAGE + copy + vm(disk(0, "image = baton_image.copy.name\nlinked = true")))
    assert tofu.plan() == {"baton_vm.db": "delete+create"}
    assert "all of its current disks go to the trash" in tofu.apply()
    assert {it["path"] for it in admin.get("/v1/trash")["files"]} & set(kept.values()) == {kept[0], kept[2]}
    # In the trash, only a linked disk keeps its image from being deleted.
    assert "trash" in tofu.refusal("")
    assert [it["name"] for it in admin.get("/v1/images")["images"]] == ["copy"]
    admin.post("/v1/trash/empty", {"volume": VOLUME})


@pytest.mark.parametrize("has_snapshot", [False, True])
def test_a_forced_replacement_keeps_an_attached_file(tofu: Tofu, admin: Rest, has_snapshot: bool) -> None:
    tofu.apply(vm(PURGE + disk(0) + disk(1)))
    before = files(admin)
    tofu.apply(vm(PURGE + DETACH + disk(0)))
    devices = disk(0) + disk(1, f'file = "{before[1]}"')
    tofu.apply(vm(PURGE + devices))
    if has_snapshot:
        admin.call("PUT", "/v1/vms/db/snapshots/before")
    tofu.run("taint", "baton_vm.db")
    output = tofu.apply(vm('on_destroy = "keep"\n' + devices))
    assert "are kept as files" in output
    assert ("with its other disks" in output) == has_snapshot
    assert files(admin)[0] != before[0]
    assert files(admin)[1] == before[1]


def test_a_replacement_needs_an_applied_keep_for_its_own_disk(tofu: Tofu, admin: Rest) -> None:
    tofu.apply(vm(PURGE + disk(0) + disk(1)))
    own = files(admin)[1]
    keeping = vm('on_destroy = "keep"\n' + disk(0) + disk(1, f'file = "{own}"'))
    tofu.run("taint", "baton_vm.db")
    assert "would be deleted" in tofu.refusal(keeping)
    tofu.run("untaint", "baton_vm.db")
    refused = tofu.run("plan", "-refresh=false", "-replace=baton_vm.db", check=False)
    assert "would be deleted" in " ".join(refused.stderr.split())
    tofu.apply(keeping)
    tofu.run("apply", "-auto-approve", "-replace=baton_vm.db")
    assert files(admin)[1] == own


def test_a_running_vm_restarts_only_when_allowed(tofu: Tofu, admin: Rest) -> None:
    def started() -> Any:
        return admin.get("/v1/vms/db")["started"]

    def config(body: str) -> str:
        return IMAGE + vm(disk(0, "image = baton_image.base.name") + disk(1) + PURGE + body, running=True)

    tofu.apply(config("").replace(disk(1), ""))
    first = started()
    assert "Warning" not in tofu.apply(config('nic { network = "nat" }'))
    limited = config('protected = true\nnic {\nnetwork = "nat"\nrate = "1MiB/s"\n}')
    assert "Warning" not in tofu.apply(limited.replace('size = "1MiB"', 'size = "2MiB"\niops = 100'))
    assert all(it["attached"] for it in admin.get("/v1/vms/db/disks")["disks"])
    assert "is protected" in tofu.refusal(IMAGE)
    larger = config('nic { network = "nat" }').replace("64MiB", "96MiB").replace('"1MiB"', '"2MiB"')
    assert "wait for its next start" in tofu.apply(larger)
    assert started() == first
    tofu.apply(larger.replace(PURGE, PURGE + "allow_restart = true\n"))
    assert started() != first
    assert admin.get("/v1/vms/db")["memory_mib"] == 96
    admin.post("/v1/vms/db/stop", {"force": True})
    tofu.apply()
    assert admin.get("/v1/vms/db")["state"] == "running"


def test_the_cluster_downloads_an_image(tofu: Tofu, admin: Rest) -> None:
    handler = functools.partial(SimpleHTTPRequestHandler, directory=str(tofu.directory))
    digest = hashlib.sha256((tofu.directory / "debian.qcow2").read_bytes()).hexdigest()
    with ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        source = f'url = "http://127.0.0.1:{server.server_port}/debian.qcow2"\nchecksum = "sha256:{digest}"'
        downloaded = IMAGE.replace('file = "debian.qcow2"', source)
        assert "checksum" in tofu.refusal(downloaded.replace(digest, "0" * 64)).partition("Error")[2]
        tofu.apply(downloaded)
        server.shutdown()
    assert admin.get("/v1/images/base")["size_bytes"] == MIB
    tofu.write(IMAGE)
    assert tofu.plan() == {"baton_image.base": "delete+create"}


def test_an_interrupted_apply_records_its_vm(tofu: Tofu, admin: Rest) -> None:
    # This guest has no agent, so the apply waits.
    config = vm(disk(0) + "wait_for_address = true", running=True)
    tofu.write(config.replace('firmware = "bios"', ""))
    command = ["tofu", f"-chdir={tofu.directory}", "apply", "-auto-approve"]
    with subprocess.Popen(command, env={**os.environ, **tofu.environment}, process_group=0) as applying:
        try:
            wait_for("the VM", lambda: [it for it in admin.get("/v1/vms")["vms"] if it["state"] == "running"])
        finally:
            os.killpg(applying.pid, signal.SIGINT)
    assert admin.get("/v1/vms/db")["spec"]["boot"]["disk"]["firmware"] == "uefi"
    assert tofu.plan() == {"baton_vm.db": "delete+create"}


def test_bad_input_is_refused_and_changes_nothing(tofu: Tofu, admin: Rest) -> None:
    existing: Json = admin.create_vm("db")
    admin.call("PUT", "/v1/networks/taken", {"bridge": "br0"})
    for resources, expected in [
        (vm(disk(0)), "db already exists; import it"),
        ('resource "baton_network" "it" {\nname = "taken"\nbridge = "br1"\n}', "taken already exists"),
        (vm(disk(0, 'size = "big"'), name="new"), "size: `big` is not a size"),
        (vm(disk(0, 'image = "missing"'), name="new"), "there is no image"),
        (vm(disk(0), name="../nodes"), "E-NAME"),
        (IMAGE.replace("debian.qcow2", "missing.raw"), "cannot read missing.raw"),
        (vm() + 'import {\nto = baton_vm.db\nid = "db"\n}', "does not boot through firmware"),
        ('provider "baton" { token = "BT1.wrong" }\n' + vm(disk(0), name="new"), "E-TOKEN"),
        ('provider "baton" { ca_path = "" }\n' + vm(disk(0), name="new"), "certificate"),
        ('provider "baton" { urls = ["http://localhost"] }\n' + vm(disk(0), name="new"), "expected URLs such as"),
    ]:
        assert expected in tofu.refusal(resources)
    assert [it["spec"] for it in admin.get("/v1/vms")["vms"]] == [existing["spec"]]
    assert admin.get("/v1/networks/taken")["bridge"] == "br0"
    admin.delete_vm("db")


def test_a_limited_token_works_while_the_first_node_is_down(tofu: Tofu, cluster: Cluster, admin: Rest) -> None:
    admin.call("PUT", "/v1/teams/shop", {"volumes": [VOLUME]})
    tofu.environment["BATON_TOKEN"] = admin.create_token("operator", tags=["shop"])["token"]
    cluster.kill("n1", daemon_only=True)
    try:
        tofu.apply(vm('tags = ["shop"]\n' + disk(0)))
        cluster.rest("n2").call("DELETE", "/v1/vms/db")
        assert tofu.plan() == {"baton_vm.db": "create"}
    finally:
        cluster.start("n1")
        cluster.wait_until_healthy()
