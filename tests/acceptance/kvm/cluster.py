"""Manages a two-node cluster on the KVM host. n1 has the only vote, so n2 can be isolated or powered off."""

import json
from typing import Any

from lab import DATA, DRIVER_ADDRESS, EXPORT, HOST_SCRIPT, Host, start_nfs_server
from shell import CommandError, check

NODES = ("n1", "n2")
VOLUME = "vol-a"
FREEZE_S = 8
LOST_S = 24
"""Leaves time to observe a frozen VM and to reconnect its node before a failover."""

_CLUSTERCTL = f"clusterctl --server {DATA}/n1/clusterd.sock --yes --timeout 3m"
LOGS = f"""
    dmesg | tail -n 50
    tail -vn 1000 /run/n?.log
    find {DATA} -name '*log' -type f -exec tail -vn 200 {{}} +
    {_CLUSTERCTL} events
"""
"""A script that prints the host's logs."""


class Cluster:
    def __init__(self, host: Host) -> None:
        self.host = host

    def create(self) -> None:
        for node in NODES:
            self.host.run(f"{HOST_SCRIPT} power_on {node}")
        sockets = f"find {DATA} -maxdepth 2 -name clusterd.sock"
        self.host.wait_for("the daemons", lambda: len(self.host.run(sockets).split()) == len(NODES))
        self.run("cluster init kvm")
        leases = f"heartbeat_ms=2000 freeze_ms={FREEZE_S}000 lost_ms={LOST_S}000"
        # The step `freeze` tests the pause of a guest that has no storage lease, on a node with one cluster network.
        self.run("cluster set cluster_fallbacks=false")
        self.run(f"cluster set {leases} downtime_max_ms=2000 balance_auto=false")
        token = self.host.run(f"{_CLUSTERCTL} node add n2 2>&1 | grep -o '<<<.*'")
        self.host.run(f"ip netns exec n2 {HOST_SCRIPT} daemon n2 join {token}")
        self._wait_for_nodes()
        start_nfs_server(int(self.host.run(f"{_CLUSTERCTL} volume uid 2>/dev/null")))
        volume = self.run(f"volume add {VOLUME} nfs://{DRIVER_ADDRESS}{EXPORT} --protected-cache")
        check(volume["fence_class"] == "gid-token", f"the volume does not fence: {volume}")

    def run(self, arguments: str) -> Any:
        """Shows and runs a `clusterctl` command, and returns its JSON output."""
        print(f"  clusterctl {arguments}")
        return self.query(arguments)

    def query(self, arguments: str) -> Any:
        """Like `run`, without showing the command."""
        try:
            output = self.host.run(f"{_CLUSTERCTL} -o json {arguments} 2>/run/stderr")
        except CommandError as error:
            raise CommandError(f"{error}\n{self.host.run('cat /run/stderr')}") from None
        return json.loads(output) if output else None

    def set_management_link(self, node: str, *, up: bool) -> None:
        self.host.run(f"ip link set {node}-management {'up' if up else 'down'}")

    def power_off(self, node: str) -> None:
        self.host.run(f"{HOST_SCRIPT} power_off {node}")

    def power_on(self, node: str) -> None:
        self.host.run(f"{HOST_SCRIPT} power_on {node}")
        self._wait_for_nodes()

    def _wait_for_nodes(self) -> None:
        def all_up() -> bool:
            return [node["state"] for node in self.query("node list")] == ["up"] * len(NODES)

        self.host.wait_for("both nodes", all_up)
