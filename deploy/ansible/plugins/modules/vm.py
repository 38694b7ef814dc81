"""The module baton.cluster.vm."""

from __future__ import annotations

DOCUMENTATION = r"""
module: vm
short_description: Create, change, start, stop and delete Baton VMs
description:
  - Brings a VM to the given specification and power state.
  - The module never restarts a VM. Changes that cannot apply while it runs wait for its next start.
author: The Baton developers
extends_documentation_fragment:
  - baton.cluster.connection
  - baton.cluster.connection.module
options:
  name:
    description: The VM's name.
    type: str
    required: true
  state:
    description:
      - V(present) leaves the power state as it is. A new VM is not started.
      - V(running) also starts a stopped or held VM, and resumes a paused one.
      - V(stopped) also shuts the guest down, and powers it off after its shutdown timeout.
      - V(absent) stops the VM in the same way, waits regardless of O(wait), and deletes the VM and its disks.
    type: str
    choices: [present, running, stopped, absent]
    default: present
  spec:
    description:
      - The specification, as for C(clusterctl vm apply). An omitted field keeps its value, and an empty one clears it.
      - Passwords, cloud-init data and kernel command lines are not logged, and are null in the result and the diff.
      - Disks without a C(path) and NICs without a C(mac) match existing ones by serial, slot, network or order.
      - Sizes, rates and durations accept units, such as C(4GiB). C(os_defaults) is not supported.
      - Required to create a VM. Without it, only the power state changes.
    type: dict
  detach_disks:
    description: Allow the list of disks in O(spec) to omit disks that the VM has. Their files are kept.
    type: bool
    default: false
  force:
    description: Power the VM off without shutting the guest down. Applies to V(stopped) and V(absent).
    type: bool
    default: false
  keep_disks:
    description: Keep the disk files when the VM is deleted.
    type: bool
    default: false
  purge:
    description: Delete the disks permanently instead of moving them to the trash.
    type: bool
    default: false
"""

EXAMPLES = r"""
- name: Run a web server
  baton.cluster.vm:
    name: web-1
    state: running
    spec:
      vcpus: 2
      memory_mib: 4GiB
      boot: {disk: {firmware: uefi}}
      disks: [{volume: vol-a, size_bytes: 20GiB, image: debian}]
      nics: [{bridge: prod}]
      tags: [shop]

- name: Delete a VM and its disks
  baton.cluster.vm:
    name: web-1
    state: absent
"""

RETURN = r"""
vm:
  description: The VM as in C(GET /v1/vms/NAME), or null if it does not exist. In check mode, the unchanged VM.
  returned: success
  type: dict
restart_required:
  description: Whether the VM has changes that wait for its next start.
  returned: success
  type: bool
code:
  description: The error code, such as E-ROOM, or an empty string if there is none.
  returned: failure
  type: str
"""

from ..module_utils import spec as specs
from ..module_utils.client import BatonError, Json, object_path
from ..module_utils.task import Task, run_module

OPTIONS: Json = {
    "name": {"type": "str", "required": True},
    "state": {"type": "str", "choices": ["present", "running", "stopped", "absent"], "default": "present"},
    "spec": {"type": "dict"},
    "detach_disks": {"type": "bool", "default": False},
    "force": {"type": "bool", "default": False},
    "keep_disks": {"type": "bool", "default": False},
    "purge": {"type": "bool", "default": False},
}


class VmTask:
    def __init__(self, task: Task) -> None:
        self.task = task
        self.name: str = task.options["name"]
        self.state: str = task.options["state"]
        self.path = object_path("vms", self.name)
        self.vm = self.find()
        # The state for the diff, which each step updates.
        self.after = summary(self.vm)
        task.result["diff"] = {"before": summary(self.vm), "after": self.after}

    def reconcile(self) -> None:
        if self.state == "absent":
            self.delete()
        elif self.vm is None:
            self.create()
        else:
            self.update(self.vm)
            self.set_power(self.vm)
        if not self.task.check_mode:
            self.vm = self.settle()
        self.task.result.update(vm=self.vm, restart_required=bool(self.vm and self.vm["next"]))

    def find(self) -> Json | None:
        try:
            return self.task.client.get(self.path)
        except BatonError as error:
            if error.code != "E-NOTFOUND":
                raise
            return None

    def create(self) -> None:
        if self.task.options["spec"] is None:
            raise BatonError(f"{self.name} does not exist, and `spec` is required to create it", "E-NOTFOUND")
        spec = specs.for_request(self.task.options["spec"])
        start = self.state == "running"
        self.apply({"spec": spec, "start": start, "dry_run": self.task.check_mode}, None)
        self.after.update(state="running" if start else "stopped", spec=spec)

    def update(self, vm: Json) -> None:
        if self.task.options["spec"] is None:
            return
        body = {"spec": specs.for_request(self.task.options["spec"]), "detach_disks": self.task.options["detach_disks"]}
        plan = self.task.client.change("PUT", self.path, {**body, "dry_run": True}, revision=vm["defined"])
        before, after = specs.configured(plan["before"]), specs.planned(plan)
        if before == after:
            return
        if not self.task.check_mode:
            self.apply(body, vm["defined"])
        self.task.result["changed"] = True
        self.after["spec"] = after

    def apply(self, body: Json, revision: int | None) -> None:
        operation = self.task.client.change("PUT", self.path, body, revision=revision)["operation"]
        self.task.result["changed"] = True
        if operation is None or not self.task.options["wait"]:
            return
        operation = self.task.poll(
            object_path("operations", operation["id"]),
            lambda it: f"{it['id']} is still {it['state']}" if it["state"] in ("queued", "running") else None,
        )
        if operation["state"] != "succeeded":
            raise BatonError(operation["error"], operation["error_code"])

    def set_power(self, vm: Json) -> None:
        if self.state == "stopped":
            self.stop(vm)
        elif self.state == "running" and power_state(vm) != "running":
            self.send("POST", "/resume" if power_state(vm) == "paused" else "/start", {})
            self.after["state"] = "running"

    def stop(self, vm: Json) -> None:
        force = self.task.options["force"]
        if vm["desired"] != "stopped" or (force and vm["state"] == "stopping"):
            self.send("POST", "/stop", {"force": force})
            self.after["state"] = "stopped"

    def delete(self) -> None:
        if self.vm is None:
            return
        self.stop(self.vm)
        if not self.task.check_mode:
            self.task.poll(self.path, until_stopped)
        fate = {name: str(self.task.options[name]).lower() for name in ("keep_disks", "purge")}
        self.send("DELETE", "", None, **fate)
        self.after.clear()
        self.after.update(summary(None))

    def send(self, method: str, suffix: str, body: Json | None, **query: str) -> None:
        if not self.task.check_mode:
            self.task.client.change(method, self.path + suffix, body, revision=None, **query)
        self.task.result["changed"] = True

    def settle(self) -> Json | None:
        if self.task.options["wait"] and self.state in ("running", "stopped"):
            return self.task.poll(self.path, until_running if self.state == "running" else until_stopped)
        return self.find()


def power_state(vm: Json) -> str:
    """Returns the requested state, unless the VM will not reach it without another request."""
    if vm["desired"] == "running" and (vm["held"] or vm["state"] == "paused"):
        return "held" if vm["held"] else "paused"
    return str(vm["desired"])


def summary(vm: Json | None) -> Json:
    return {"state": "absent"} if vm is None else {"state": power_state(vm), "spec": specs.configured(vm)}


def until_running(vm: Json) -> str | None:
    if vm["held"]:
        raise BatonError(f"{vm['name']} is held: {vm['held']}", "E-HELD")
    return None if vm["state"] in ("running", "migrating") else unfinished(vm)


def until_stopped(vm: Json) -> str | None:
    return None if vm["state"] == "stopped" else unfinished(vm)


def unfinished(vm: Json) -> str:
    return f"{vm['name']} is {vm['state']}; see: clusterctl why vm/{vm['name']}"


if __name__ == "__main__":
    run_module(OPTIONS, lambda task: VmTask(task).reconcile())
