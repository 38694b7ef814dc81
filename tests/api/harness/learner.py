"""Adds a learner to a cluster, which `clusterctl dev` cannot do."""

import os
import signal
import subprocess
import uuid
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import grpc

from harness.cluster import PROGRAMS, Cluster, Node
from harness.grpc_client import Stubs
from harness.waiting import TIMEOUT_S, wait_for

NAME = "learner"


@contextmanager
def running_learner(cluster: Cluster, stubs: Stubs) -> Iterator[None]:
    """Runs the node `NAME` beside the others, and adds it to `cluster.nodes`."""
    first = cluster.nodes[0]
    node = Node(NAME, f"{first.ip.rpartition('.')[0]}.99:{first.port}", cluster.directory / NAME)
    node.directory.mkdir()
    command = [str(PROGRAMS / "clusterd"), "--config", "/dev/null", "--data-dir", str(node.directory), "--name", NAME]
    command += ["--listen", node.address, "--advertise", node.address, "--migration-listen", node.ip]
    command += ["--memory-mib", "64", "--cpus", "1"]
    # Without KVM, a node offers the user-mode test guest, as those of `clusterctl dev` do.
    environment = {**os.environ, **({} if os.access("/dev/kvm", os.W_OK) else {"BATON_USER_MODE": "1"})}
    with subprocess.Popen(command, env=environment, stdin=subprocess.DEVNULL) as daemon:
        try:
            wait_for("the learner's socket", node.socket.exists)
            token = cluster.rest().post("/v1/join-tokens", {"name": NAME, "role": "learner"})["line"]
            request = stubs.admin.NodeJoinRequest(change=stubs.admin.Change(request_id=str(uuid.uuid4())), token=token)
            with grpc.insecure_channel(f"unix://{node.socket}") as channel:
                stubs.AdminStub(channel).NodeJoin(request, timeout=TIMEOUT_S, wait_for_ready=True)
            cluster.nodes.append(node)
            cluster.wait_until_healthy()
            yield
        finally:
            _kill_with_children(daemon.pid)


def _kill_with_children(pid: int) -> None:
    """The storage broker would outlive its daemon."""
    with suppress(ProcessLookupError):
        os.kill(pid, signal.SIGSTOP)
    children = []
    for stat in Path("/proc").glob("[0-9]*/stat"):
        with suppress(OSError):
            if stat.read_text().rpartition(")")[2].split()[1] == str(pid):
                children.append(int(stat.parent.name))
    for process in [*children, pid]:
        with suppress(ProcessLookupError):
            os.kill(process, signal.SIGKILL)
