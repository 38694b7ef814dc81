"""The module baton.cluster.drain."""

from __future__ import annotations

DOCUMENTATION = r"""
module: drain
short_description: Drain a Baton node, or return it to service
description:
  - Migrates all VMs off a node for maintenance, or lets the node run VMs again.
  - A drain does not start if its plan shows that a VM cannot move, or that the node cannot be powered off safely.
  - If Ceph runs on the node, the task also waits until Ceph can spare it.
  - If a drain fails later, the node accepts no VMs until a task with O(state=active) runs.
author: The Baton developers
extends_documentation_fragment:
  - baton.cluster.connection
  - baton.cluster.connection.module
options:
  node:
    description: The node's name in the cluster.
    type: str
    required: true
  state:
    description:
      - V(drained) moves the node's VMs away.
      - V(active) ends a drain or a quarantine. With O(wait), it first waits until a rebooted node is back.
      - A node that was cordoned with C(clusterctl node cordon) stays out of service.
    type: str
    choices: [drained, active]
    default: drained
  with_storage:
    description: Also migrate disks that no other node can access.
    type: bool
    default: false
  deadline:
    description: Cancel unfinished migrations after this many seconds. Set a longer O(wait_timeout).
    type: int
  on_deadline:
    description: Whether the VMs that remain at O(deadline) stay, or shut down and start on other nodes.
    type: str
    choices: [stay, shutdown]
    default: stay
  require_safe_power_off:
    description: Fail if the cluster would lose its quorum without this node. Otherwise, only warn.
    type: bool
    default: true
  skip_storage_check:
    description: Only warn if the storage that the node serves cannot spare it. Otherwise, wait or fail.
    type: bool
    default: false
  wait_for_recovery:
    description: With O(state=active) and O(wait), first wait until Ceph has recovered from the node's absence.
    type: bool
    default: false
  failback:
    description: With O(state=active), migrate back the VMs that the drain moved away.
    type: bool
    default: false
"""

EXAMPLES = r"""
- name: Empty the node before a reboot
  baton.cluster.drain:
    node: n1
    reason: kernel update

- name: Return the node to service, with its VMs
  baton.cluster.drain:
    node: n1
    state: active
    failback: true
"""

RETURN = r"""
moves:
  description: The plan for each VM. A failback has no plan in check mode.
  returned: success
  type: list
  elements: dict
  sample: [{vm: web-1, how: live, to: n2}]
status:
  description: The drain as in C(GET /v1/nodes/NAME/drain).
  returned: success
  type: dict
code:
  description: The error code, such as E-DRAIN, or an empty string if there is none.
  returned: failure
  type: str
"""

from ..module_utils.client import BatonError, Json, object_path
from ..module_utils.task import Task, run_module

OPTIONS: Json = {
    "node": {"type": "str", "required": True},
    "state": {"type": "str", "choices": ["drained", "active"], "default": "drained"},
    "with_storage": {"type": "bool", "default": False},
    "deadline": {"type": "int"},
    "on_deadline": {"type": "str", "choices": ["stay", "shutdown"], "default": "stay"},
    "require_safe_power_off": {"type": "bool", "default": True},
    "skip_storage_check": {"type": "bool", "default": False},
    "wait_for_recovery": {"type": "bool", "default": False},
    "failback": {"type": "bool", "default": False},
}


class DrainTask:
    def __init__(self, task: Task) -> None:
        self.task = task
        self.node: str = task.options["node"]
        self.node_path = object_path("nodes", self.node)
        self.drain_path = f"{self.node_path}/drain"
        self.waits: bool = task.options["wait"] and not task.check_mode

    def reconcile(self) -> None:
        status = self.task.client.get(self.drain_path)
        self.task.result.update(moves=[], status=status)
        if self.task.options["state"] == "drained":
            self.drain(status)
        else:
            self.activate(status)

    def drain(self, status: Json) -> None:
        if status["state"] not in ("draining", "drained"):
            self.start_drain(status)
            if self.task.check_mode:
                return
        until_done = until_ended if self.task.options["skip_storage_check"] else until_spared
        status = self.task.poll(self.drain_path, until_done if self.waits else lambda _: None)
        self.task.result["status"] = status
        if status["state"] == "draining":
            return
        if status["state"] == "not-draining":
            raise BatonError(f"the drain of {self.node} was cancelled", "E-CANCELLED")
        if status["state"] == "incomplete":
            remaining = [*map(describe, status["stuck"]), *status["waiting"]]
            raise BatonError(f"VMs remain on {self.node}: {'; '.join(remaining)}", "E-DRAIN")
        self.check_power_off(status)
        if status["stranded"]:
            self.task.warn(f"stopped VMs have disks that only {self.node} can access: {', '.join(status['stranded'])}")

    def start_drain(self, status: Json) -> None:
        options = self.task.options
        request = {
            "with_storage": options["with_storage"],
            "deadline_s": options["deadline"] or 0,
            "shutdown_at_deadline": options["on_deadline"] == "shutdown",
        }
        if request["shutdown_at_deadline"] and not request["deadline_s"]:
            raise BatonError("`on_deadline: shutdown` requires `deadline`")
        if not options["require_safe_power_off"]:
            request["allow_quorum_loss"] = True
        plan = self.task.client.change("POST", self.drain_path, {**request, "dry_run": True})
        self.task.result["moves"] = plan["moves"]
        if plan["cannot_move"] and not request["shutdown_at_deadline"]:
            stuck = "; ".join(describe(move) for move in plan["moves"] if move["how"] == "none")
            raise BatonError(f"{self.node} was not drained, because VMs cannot move: {stuck}", "E-DRAIN")
        self.check_power_off(plan)
        for warning in plan["warnings"]:
            self.task.warn(warning)
        if not self.task.check_mode:
            self.task.result["moves"] = self.task.client.change("POST", self.drain_path, request)["moves"]
        self.report_change("active" if status["state"] == "not-draining" else status["state"])

    def check_power_off(self, reply: Json) -> None:
        storage = storage_of(reply)
        problem = reply["power_off"]
        if not problem:
            return
        message = f"{self.node} is not safe to power off: {problem}"
        if storage["needs_action"] and not self.task.options["skip_storage_check"]:
            raise BatonError(message, "E-DRAIN")
        if problem != storage["problem"] and self.task.options["require_safe_power_off"]:
            raise BatonError(message, "E-QUORUM")
        self.task.warn(message)

    def activate(self, status: Json) -> None:
        node = self.task.poll(self.node_path, until_back if self.waits else lambda _: None)
        if node["state"] == "leaving":
            raise BatonError(f"{self.node} is being removed; to cancel: clusterctl uncordon {self.node}", "E-LEAVING")
        if self.waits and self.task.options["wait_for_recovery"]:
            self.task.poll(self.drain_path, lambda status: storage_of(status)["recovery"] or None)
        if node.get("cordoned"):
            self.task.warn(f"{self.node} stays cordoned; to return it to service: clusterctl uncordon {self.node}")
        elif status["state"] != "not-draining" or node["state"] == "quarantined":
            if not self.task.check_mode:
                request = {"failback": self.task.options["failback"]}
                reply = self.task.client.change("POST", f"{self.node_path}/uncordon", request)
                self.task.result["moves"] = reply["failback"]
            self.report_change(node["state"])
        returning = set()
        for move in self.task.result["moves"]:
            if move["how"] == "none":
                self.task.warn(f"a VM does not return to {self.node}: {describe(move)}")
            elif self.waits:
                returning.add(move["vm"])

        def until_returned(status: Json) -> str | None:
            away = sorted(returning.intersection(status["returning"]))
            return f"VMs have not returned to {self.node}: {', '.join(away)}" if away else None

        self.task.result["status"] = self.task.poll(self.drain_path, until_returned)

    def report_change(self, state_before: str) -> None:
        moves = self.task.result["moves"]
        before = {move["vm"]: self.node if self.task.options["state"] == "drained" else "elsewhere" for move in moves}
        after = {move["vm"]: before[move["vm"]] if move["how"] == "none" else move["to"] for move in moves}
        self.task.result["changed"] = True
        self.task.result["diff"] = {
            "before": {"state": state_before, "vms": before},
            "after": {"state": self.task.options["state"], "vms": after},
        }


def describe(move: Json) -> str:
    return f"{move['vm']} ({move['why']})"


def until_ended(status: Json) -> str | None:
    if status["state"] != "draining":
        return None
    return f"{status['gone']} of {status['machines']} VMs have left {status['node']}; the drain continues"


def storage_of(reply: Json) -> Json:
    return reply.get("storage") or {"problem": "", "needs_action": False, "recovery": ""}


def until_spared(status: Json) -> str | None:
    storage = storage_of(status)
    if status["state"] == "drained" and storage["problem"] and not storage["needs_action"]:
        return str(storage["problem"])
    return until_ended(status)


def until_back(node: Json) -> str | None:
    # A failback can only be planned once the node renews its lease again.
    is_back = node["state"] not in ("joining", "suspect", "lost") and node["lease_slack_ms"] > 0
    return None if is_back else f"{node['name']} is {node['state']} and does not renew its lease"


if __name__ == "__main__":
    run_module(OPTIONS, lambda task: DrainTask(task).reconcile())
